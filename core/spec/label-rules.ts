// Validates the values of the labels that have no file of their own for this. label-table.ts assigns
// these functions to labels. Each returns or throws the reason why a value is invalid.

import { limits } from '../base/limits.ts'
import { sanitizeText } from '../base/text.ts'
import { dependenciesOf, dependsOnLabel } from '../object/dependency.ts'
import { hostLabel } from '../object/domains/host-labels.ts'
import { hostAccessOf } from '../object/host-access.ts'
import { isJob, type ServiceSpec } from '../object/service.ts'
import { copiesLabel } from '../object/volume/storage-labels.ts'
import { cleanPath } from '../object/volume/task-storage.ts'
import { pinnedTargets } from '../object/volume/volume.ts'
import { portsOf } from './bound-ports.ts'
import { cronFault } from './storage-rules.ts'

type Fault = (value: string) => string | undefined

export function oneOf(...words: readonly string[]): Fault {
  return (value) =>
    words.includes(value) ? undefined : `"${value}" is neither ${words.join(' nor ')}`
}

/** Validates a comma-separated list with a parser that throws `invalid-argument`. */
export function eachItem(parse: (item: string) => unknown): Fault {
  return (value) => {
    for (const item of value.split(',')) parse(item.trim())
    return undefined
  }
}

export const booleanFault: Fault = oneOf('true', 'false')

export function clusterNameFault(value: string): string | undefined {
  return sanitizeText(value, limits.nameCharactersMax).trim() === value
    ? undefined
    : `a name must be one line of at most ${limits.nameCharactersMax} characters, without leading or trailing spaces`
}

export function encryptionFault(value: string): string | undefined {
  return value === 'age' ? undefined : `"${value}" is not supported; the only format is age`
}

export function scheduleFault(value: string, { mode }: ServiceSpec): string | undefined {
  return isJob(mode)
    ? cronFault(value)
    : 'only jobs can have a schedule: create the service with --mode replicated-job or global-job'
}

export function hostAccessFault(value: string, _: ServiceSpec, label: string): undefined {
  hostAccessOf({ [label]: value })
}

export function rebalanceFault(value: string, { mode }: ServiceSpec): string | undefined {
  return (
    booleanFault(value) ??
    (mode.type === 'replicated' ? undefined : 'only replicated services can be rebalanced')
  )
}

export function dependsOnFault(value: string, { name }: ServiceSpec): string | undefined {
  const isOwn = dependenciesOf({ [dependsOnLabel]: value }).some(({ service }) => service === name)
  return isOwn ? `service ${name} cannot wait for itself` : undefined
}

export function ingressObstacle(spec: ServiceSpec): string | undefined {
  const hasDomain =
    Boolean(spec.labels[hostLabel]) ||
    Object.keys(spec.labels).some((label) => /^(traefik|caddy)/i.test(label))
  return hasDomain || portsOf(spec).length > 0
    ? undefined
    : `it applies to published ports and domains, so publish a port or set ${hostLabel}`
}

export function intervalObstacle({ labels }: ServiceSpec): string | undefined {
  return Number(labels[copiesLabel]) > 1
    ? undefined
    : `it applies to copies, so also set ${copiesLabel}=2`
}

export function pinFault(value: string, { task }: ServiceSpec): string | undefined {
  if (booleanFault(value) === undefined) return undefined
  const targets = (task.container.mounts ?? [])
    .filter(({ type }) => type === 'bind')
    .map(({ target }) => cleanPath(target))
  if (value.startsWith('/') && pinnedTargets(value).every((each) => targets.includes(each)))
    return undefined
  const known = targets.length === 0 ? 'the service has none' : targets.join(', ')
  return `"${value}" must be true, false, or a comma-separated list of the container paths of bind mounts (${known})`
}
