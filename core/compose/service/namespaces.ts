// Translates the keys with which a service shares namespaces with its node or with another service.
//
//   network_mode: host, none, bridge        the node's network of that name
//   network_mode: service:X, container:X    the network `none`, and the label skep.network-of
//   pid, ipc, uts, cgroup, userns_mode      the label skep.namespaces
//
// `docker stack` ignores all of these keys, so they have no effect under Swarm's rules.

import { memoized } from '../../base/maps.ts'
import { namespacesLabel, networkOfLabel } from '../../object/host-access.ts'
import type { PerNodeNetwork } from '../../object/network.ts'
import { scopedName } from '../../object/stack-names.ts'
import type { ComposeFile, ComposeService } from '../compose-file.ts'
import { errorAt, type Finding, formatPlace } from '../place.ts'
import { isOnlyOnLans } from './lan.ts'

/** For each key, its name in the label, the values that the label holds, and the default values. */
const namespaceKeys = {
  pid: { name: 'pid', modes: ['host'], defaults: [] },
  // Only a container that joins the namespace could tell `shareable` from `private`.
  ipc: { name: 'ipc', modes: ['host'], defaults: ['private', 'shareable'] },
  uts: { name: 'uts', modes: ['host'], defaults: [] },
  cgroup: { name: 'cgroup', modes: ['host', 'private'], defaults: [] },
  userns_mode: { name: 'user', modes: ['host'], defaults: [] },
} as const
type NamespaceKey = keyof typeof namespaceKeys
const allKeys: readonly NamespaceKey[] = ['pid', 'ipc', 'uts', 'cgroup', 'userns_mode']

/** The keys that Docker rejects for a container that joins the network of another container. */
const ownerKeys = ['ports', 'hostname', 'dns', 'extra_hosts', 'links'] as const

/**
 * Returns the node's network that replaces the service's networks, or undefined if the service has
 * no `network_mode`. `namespaceLabels` rejects invalid modes.
 */
export function modeNetworkOf(file: ComposeFile, key: string): PerNodeNetwork | undefined {
  const mode = modeOf(file, key)
  if (mode === '') return undefined
  if (mode === 'bridge' || mode === 'default') return 'bridge'
  return mode === 'host' ? 'host' : 'none'
}

/** Reports whether the service's `ports` have an effect. As in Docker, some modes discard them. */
export function canPublishPorts(file: ComposeFile, key: string): boolean {
  return (modeNetworkOf(file, key) ?? 'bridge') === 'bridge' && !isOnlyOnLans(file, key)
}

/** Returns the service's namespace labels. Throws `invalid-argument` with the path of a bad value. */
export function namespaceLabels(
  key: string,
  { stack, file }: { readonly stack: string; readonly file: ComposeFile },
): Readonly<Record<string, string>> {
  if (file.rules !== 'compose') return {}
  const service = file.services[key] ?? {}
  checkNetworkMode(file, key)
  const owner = rootOwnerOf(file, key)
  const modes = allKeys.flatMap((name) => labelItem(service, { key, name }) ?? [])
  return {
    ...(owner === undefined ? {} : { [networkOfLabel]: scopedName(stack, owner) }),
    ...(modes.length === 0 ? {} : { [namespacesLabel]: modes.join(',') }),
  }
}

/** Returns warnings about the namespace keys and ports that have no effect. */
export function namespaceWarnings(file: ComposeFile): readonly Finding[] {
  return Object.entries(file.services).flatMap(([key, service]) => {
    const warning = (name: string, text: string): Finding => {
      const place = ['services', key, name]
      return { place, message: `${formatPlace(place)}: ${text}` }
    }
    if (file.rules !== 'compose') {
      const text = `this key is ignored under Swarm's rules, as in docker stack; to apply it, deploy with --rules compose`
      const names = ['network_mode' as const, ...allKeys].filter((name) => isSet(service[name]))
      return names.map((name) => warning(name, text))
    }
    const mode = modeOf(file, key)
    if (!isSet(service.ports) || (mode !== 'host' && mode !== 'none')) return []
    const why =
      mode === 'host'
        ? 'the program listens on the ports of its node directly'
        : 'the container has no network'
    return [warning('ports', `published ports are discarded with network_mode ${mode}: ${why}`)]
  })
}

/**
 * Reorders the keys so that a new service is created after the services that join its network. The
 * scheduler can then choose a node that suits all of them, before a volume ties it to one node.
 */
export function withOwnersLast(
  keys: readonly string[],
  file: ComposeFile,
  isNew: (key: string) => boolean,
): readonly string[] {
  const owners = new Set(keys.flatMap((key) => ownerOf(file, key) ?? []).filter(isNew))
  return [...keys.filter((key) => !owners.has(key)), ...keys.filter((key) => owners.has(key))]
}

function modeOf(file: ComposeFile, key: string): string {
  return file.rules === 'compose' ? (file.services[key]?.network_mode ?? '') : ''
}

function checkNetworkMode(file: ComposeFile, key: string): void {
  const mode = modeOf(file, key)
  if (mode === '') return
  const service = file.services[key] ?? {}
  const place = ['services', key, 'network_mode']
  if (isSet(service.networks)) {
    throw errorAt(place, 'cannot be combined with networks; remove one of the two keys')
  }
  if (['host', 'none', 'bridge', 'default'].includes(mode)) return
  const owner = ownerOf(file, key)
  if (owner === undefined) throw errorAt(place, explainUnknown(mode))
  const awaited = file.services[owner]?.depends_on ?? []
  if (Array.isArray(awaited) ? awaited.includes(key) : Object.hasOwn(awaited, key)) {
    const text = `circular dependency, because ${key} can start only after ${owner}; remove ${key} from the depends_on of ${owner}`
    throw errorAt(place, text)
  }
  const conflict = ownerKeys.find((name) => isSet(service[name]))
  if (conflict === undefined) return
  throw errorAt(
    ['services', key, conflict],
    `cannot be combined with network_mode ${mode}, because the network belongs to service ${owner}; move the setting to that service`,
  )
}

function explainUnknown(mode: string): string {
  const name = JSON.stringify(mode.slice(mode.indexOf(':') + 1))
  if (mode.startsWith('service:')) {
    return `there is no service ${name} in the file; add the service, or enable its profile`
  }
  if (mode.startsWith('container:')) {
    return `no service in the file has the container_name ${name}; add that container to the file as a service, and write service:NAME`
  }
  return `unsupported mode ${JSON.stringify(mode)}: use host, none, bridge or service:NAME, or list the network in "networks"`
}

const keysByContainerName = memoized(
  ({ services }: ComposeFile) =>
    new Map(Object.entries(services).map(([key, service]) => [service.container_name, key])),
)

/** Returns the key of the service that `network_mode` names, if the file has that service. */
export function ownerOf(file: ComposeFile, key: string): string | undefined {
  const [, kind, name = ''] = /^(service|container):(.+)$/.exec(modeOf(file, key)) ?? []
  if (kind === 'container') return keysByContainerName(file).get(name)
  return kind === 'service' && Object.hasOwn(file.services, name) ? name : undefined
}

/** The longest chain of services in which each joins the network of the next. */
const chainLengthMax = 16

/** Follows a chain of `network_mode` keys to the service that has the network. */
function rootOwnerOf(file: ComposeFile, key: string): string | undefined {
  const chain = [key]
  for (let at = ownerOf(file, key); at !== undefined; at = ownerOf(file, at)) {
    const isCircular = chain.includes(at)
    chain.push(at)
    if (!isCircular && chain.length <= chainLengthMax) continue
    const fault = isCircular ? 'is circular' : `has more than ${chainLengthMax} services`
    throw errorAt(
      ['services', key, 'network_mode'],
      `the chain ${chain.join(' -> ')} ${fault}; name a service that has a network of its own`,
    )
  }
  return chain.slice(1).at(-1)
}

function labelItem(
  service: ComposeService,
  { key, name }: { readonly key: string; readonly name: NamespaceKey },
): string | undefined {
  const value = service[name]
  const { name: namespace, modes, defaults } = namespaceKeys[name]
  if (!isSet(value) || defaults.some((each) => each === value)) return undefined
  if (modes.some((each) => each === value)) return `${namespace}:${value}`
  const hint = /^(service|container):/.test(String(value))
    ? `; to let two services see each other, set "${name}: host" on both and place them on one node`
    : ''
  throw errorAt(
    ['services', key, name],
    `unsupported value ${JSON.stringify(value)}: use ${[...modes, ...defaults].join(' or ')}, or remove the key${hint}`,
  )
}

function isSet(value: unknown): boolean {
  if (value === undefined || value === null || value === '') return false
  return typeof value !== 'object' || Object.keys(value).length > 0
}
