// Validates the `skep.host*` labels against the rest of a service's spec.
// core/object/host-labels.ts validates the syntax of each label.

import {
  hasHostLabel,
  hostLabel,
  hostOptionReaders,
  readHostTargets,
} from '../object/host-labels.ts'
import { nodeNetworkOf } from '../object/network.ts'
import { isJob, type ServiceSpec } from '../object/service.ts'
import { findHopeless, parseConstraints } from './constraint.ts'

/**
 * Returns a validator for each host label. A validator returns an error message or undefined, or
 * throws invalid-argument.
 */
export function hostRules(
  spec: ServiceSpec,
): Readonly<Record<string, (value: string) => string | undefined>> {
  const options = Object.entries(hostOptionReaders).map(([label, read]) => {
    const refuse = (value: string): string | undefined => {
      const { nodes = [] } = read(value)
      return refuseNodes(nodes) ?? refuseAlone(spec)
    }
    return [label, refuse] as const
  })
  return {
    [hostLabel]: (value) => {
      readHostTargets(value)
      return refuseService(spec)
    },
    ...Object.fromEntries(options),
  }
}

function refuseService({ mode, task }: ServiceSpec): string | undefined {
  if (isJob(mode))
    return 'a job ends, and a name needs tasks that stay: use mode replicated or global'
  const network = nodeNetworkOf(task.networks)
  if (network === 'bridge') return undefined
  const why = network === 'host' ? 'its ports are those of the node' : 'nothing reaches it'
  return `no name can lead to a container on network ${network}, ${why}: take the service off that network`
}

function refuseAlone({ labels }: ServiceSpec): string | undefined {
  if (hasHostLabel(labels)) return undefined
  return `it says nothing without a name: add ${hostLabel}=NAME, or remove this label too`
}

function refuseNodes(nodes: readonly string[]): string | undefined {
  const odd = nodes.find((text) => !/[=!]=/.test(text))
  if (odd !== undefined) return `"${odd}" is no constraint, as node.labels.site==berlin is one`
  return parseConstraints(nodes)
    .map(findHopeless)
    .find((why) => why !== undefined)
}
