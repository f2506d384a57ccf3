// Validates the secrets, configs and networks that a service spec refers to. The checks run in the
// same order as in Swarm, and produce Swarm's messages. The caller supplies the lookup functions.
// Ports are checked in core/allocate.

import type { ConfigId, NetworkId, SecretId } from '../base/id.ts'
import type { Annotations } from '../object/meta.ts'
import { isNodeNetwork, type Network } from '../object/network.ts'
import type { ServiceSpec } from '../object/service.ts'
import { portsOf } from './bound-ports.ts'
import { invalid, type Problem, throwFirst } from './problem.ts'

type Problems = Generator<Problem, void, undefined>
type Named = { readonly spec: Pick<Annotations, 'name'> }

/** Functions that look up the objects that a spec can refer to. */
export interface Referred {
  readonly secret: (id: SecretId) => Named | undefined
  readonly config: (id: ConfigId) => Named | undefined
  readonly network: (id: NetworkId) => Network | undefined
}

/**
 * Throws an error for the first invalid reference. The error lists all invalid references in
 * `detail.problems`.
 */
export function validateReferences(spec: ServiceSpec, referred: Referred): void {
  throwFirst(findProblems(spec, referred))
}

function* findProblems(spec: ServiceSpec, referred: Referred): Problems {
  yield* checkNetworks(spec, referred)
  const { secrets = [], configs = [] } = spec.task.container
  const path = 'Spec.TaskTemplate.ContainerSpec'
  const lostSecrets = secrets
    .filter(({ secretId, secretName }) => referred.secret(secretId)?.spec.name !== secretName)
    .map(({ secretName }) => secretName)
  if (lostSecrets.length > 0) yield invalid(`${path}.Secrets`, notFound('secret', lostSecrets))
  const lostConfigs = configs
    .filter(({ configId, configName }) => referred.config(configId)?.spec.name !== configName)
    .map(({ configName }) => configName)
  if (lostConfigs.length > 0) yield invalid(`${path}.Configs`, notFound('config', lostConfigs))
}

function notFound(word: string, names: readonly string[]): string {
  return `${word}${names.length === 1 ? '' : 's'} not found: ${names.join(', ')}`
}

/** A container can use either a node-local network or cluster networks, but not both. */
function* checkNodeNetwork(spec: ServiceSpec): Problems {
  const { task } = spec
  const own = task.networks.find(({ target }) => isNodeNetwork(target))
  if (own === undefined) return
  if (task.networks.length > 1) {
    yield invalid(
      'Spec.TaskTemplate.Networks',
      `network ${own.target} cannot be combined with other networks, but ${task.networks.length} networks are listed`,
    )
  }
  const port = own.target === 'bridge' ? undefined : portsOf(spec)[0]
  if (port === undefined) return
  const remedy =
    own.target === 'host'
      ? "the container uses the node's ports directly"
      : 'the container is unreachable'
  yield invalid(
    'Spec.EndpointSpec.Ports',
    `port ${port.targetPort} cannot be published with network ${own.target}, because ${remedy}: remove --publish`,
  )
}

function* checkNetworks(spec: ServiceSpec, referred: Referred): Problems {
  const { networks } = spec.task
  yield* checkNodeNetwork(spec)
  for (const [index, { target }] of networks.entries()) {
    if (isNodeNetwork(target)) continue
    const network = referred.network(target)
    if (network === undefined) {
      const path = `Spec.TaskTemplate.Networks[${index}]`
      yield { code: 'not-found', path, message: `network ${target} not found` }
      continue
    }
    if (!network.spec.ingress) continue
    yield invalid(
      `Spec.TaskTemplate.Networks[${index}]`,
      `Service cannot be explicitly attached to the ingress network "${network.spec.name}"`,
    )
  }
}
