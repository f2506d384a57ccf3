// Uses the state of a container's networks to compute the DNS names that the container can resolve.
//
//   web            the service's VIPs, or in dnsrr mode the addresses of its serving tasks
//   tasks.web      the addresses of the service's serving tasks
//   all.web        also includes starting tasks, because database members must find each other before they serve
//   fe             an alias of the service on that network, which works in all of these forms
//   web.1.<id>     one task, even if it is not serving; container names work in the same way
//   web.uber-net   any of these names followed by a network name, for containers on several networks
//   5.1.0.10.in-addr.arpa    web.1.<id>.uber-net
//
// With the label skep.dns=all, "web" and "tasks.web" resolve like "all.web". The VIP is not used in
// that case, because it reaches only healthy tasks.
//
// A name that exists on several of the container's networks resolves to the addresses on all of
// them. A standalone container (docker run) can choose any name, so a service or task with the same
// name takes precedence. Unknown names are forwarded to other resolvers. Reverse lookups of the
// networks' own addresses are not forwarded, because those addresses are private.
//
// Each index of a network is built on first use, and is cached until its input changes.

import {
  type Cidr,
  containsIp,
  formatIp,
  type Ip,
  parseCidr,
  parseIp,
} from '../../core/base/address.ts'
import type { ServiceId } from '../../core/base/id.ts'
import { memoized } from '../../core/base/maps.ts'
import { below, type Random } from '../../core/base/random.ts'
import type {
  NetworkState,
  OverlayEndpoint,
  OverlayNetwork,
  OverlayService,
} from '../../core/dispatch/overlay.ts'
import {
  classInternet,
  encodeAddress,
  encodeName,
  foldName,
  isDnsName,
  parseReverseName,
  type Question,
  type ResourceRecord,
  recordTypes,
} from './message.ts'

/** The TTL is one second, so that clients notice any change within a second. */
export const ttlS = 1

/**
 * The networks of the querying container, and whether the virtual IPs (VIPs) of services work in
 * that container.
 */
export interface ZoneView {
  readonly networks: readonly NetworkState[]
  /**
   * If false, the container has no NAT rules for virtual IPs, so service names resolve to the
   * addresses of tasks.
   */
  readonly hasVips: boolean
}

export type ZoneAnswer =
  /** The name exists. The list of records is empty if the name has none of the requested type. */
  | {
      readonly type: 'known'
      readonly records: readonly ResourceRecord[]
      /**
       * True if one of the addresses is a virtual IP. Such an address works only after the
       * container's NAT rules for virtual IPs are installed.
       */
      readonly isVip: boolean
    }
  /** The name belongs to this zone but does not exist. */
  | { readonly type: 'unknown' }
  /** The name is outside this zone, so other resolvers may know it. */
  | { readonly type: 'foreign' }

interface Target {
  readonly ips: readonly Ip[]
  readonly isVip: boolean
  /** True for a container that is not a task of a service. */
  readonly isStandalone?: boolean
}

/**
 * Answers one question with at most `recordsMax` records. The list starts at a random record. This
 * spreads the load, because many clients use only the first address. Only the types A, AAAA, PTR
 * and ANY have records.
 */
export function answerQuestion(
  view: ZoneView,
  question: Question,
  how: { readonly random: Random; readonly recordsMax: number },
): ZoneAnswer {
  if (question.class !== classInternet) return { type: 'foreign' }
  const name = foldName(question.name)
  const address = parseReverseName(name)
  if (address !== undefined) return answerReverse(view, question, address)
  const targets = findTargets(view, name)
  if (targets.length === 0) return { type: 'foreign' }
  const ips = targets.flatMap(({ ips }) => ips.filter((ip) => isOfType(ip, question.type)))
  const records = rotated(distinct(ips), how).map((ip) => addressRecord(question.name, ip))
  return { type: 'known', records, isVip: targets.some(({ isVip }) => isVip) }
}

function isOfType(ip: Ip, type: number): boolean {
  if (type === recordTypes.any) return true
  return type === (ip.version === 4 ? recordTypes.a : recordTypes.aaaa)
}

function distinct(ips: readonly Ip[]): readonly Ip[] {
  if (ips.length < 2) return ips
  return [...new Map(ips.map((ip) => [ip.value, ip])).values()]
}

function rotated<T>(
  items: readonly T[],
  how: { readonly random: Random; readonly recordsMax: number },
): T[] {
  if (items.length <= 1) return [...items]
  const start = below(how.random, items.length)
  return [...items.slice(start), ...items.slice(0, start)].slice(0, how.recordsMax)
}

function addressRecord(name: string, ip: Ip): ResourceRecord {
  const type = ip.version === 4 ? recordTypes.a : recordTypes.aaaa
  return { name, type, class: classInternet, ttlS, data: encodeAddress(ip) }
}

function findTargets({ networks, hasVips }: ZoneView, name: string): readonly Target[] {
  const found = networks.flatMap((network) => targetsIn(network, name, hasVips))
  const own = ofServices(found)
  if (own.length > 0) return own
  const suffixed = networks.flatMap((network) => {
    const suffix = `.${foldName(network.network.name)}`
    return name.endsWith(suffix) ? targetsIn(network, name.slice(0, -suffix.length), hasVips) : []
  })
  const ownSuffixed = ofServices(suffixed)
  if (ownSuffixed.length > 0) return ownSuffixed
  return found.length > 0 ? found : suffixed
}

function ofServices(targets: readonly Target[]): readonly Target[] {
  return targets.filter(({ isStandalone }) => isStandalone !== true)
}

const tasksPrefix = 'tasks.'
const allPrefix = 'all.'

function targetsIn(network: NetworkState, name: string, hasVips: boolean): Target[] {
  const services = servicesByName(network.services)
  const allOf = ({ id }: OverlayService): Target => ({
    ips: addressesOf(network.endpoints).present.get(id) ?? [],
    isVip: false,
  })
  const tasksOf = (service: OverlayService): Target =>
    service.isNamingAll === true
      ? allOf(service)
      : { ips: addressesOf(network.endpoints).serving.get(service.id) ?? [], isVip: false }
  const byVip = (service: OverlayService): Target =>
    hasVips && service.vips.length > 0 && service.isNamingAll !== true
      ? { ips: parseIps(service.vips), isVip: true }
      : tasksOf(service)
  const alone = endpointsByName(network.endpoints).get(name) ?? []
  return [
    ...(services.get(name) ?? []).map(byVip),
    ...alone.map(({ addresses, serviceId }) => ({
      ips: parseIps(addresses),
      isVip: false,
      isStandalone: serviceId === undefined,
    })),
    ...(name.startsWith(allPrefix)
      ? (services.get(name.slice(allPrefix.length)) ?? []).map(allOf)
      : []),
    ...(name.startsWith(tasksPrefix)
      ? (services.get(name.slice(tasksPrefix.length)) ?? []).map(tasksOf)
      : []),
  ]
}

function answerReverse(view: ZoneView, question: Question, address: Ip): ZoneAnswer {
  const isOurs = view.networks.some((network) =>
    subnetsOf(network.network).some((subnet) => containsIp(subnet, address)),
  )
  if (!isOurs) return { type: 'foreign' }
  const key = formatIp(address)
  const names = view.networks.flatMap((network) => reverseNames(network).get(key) ?? [])
  if (names.length === 0) return { type: 'unknown' }
  const isAsked = question.type === recordTypes.ptr || question.type === recordTypes.any
  const records = names.map((name) => ({
    name: question.name,
    type: recordTypes.ptr,
    class: classInternet,
    ttlS,
    data: encodeName(name),
  }))
  return { type: 'known', records: isAsked ? records : [], isVip: false }
}

// Lookup indexes. All names in these indexes are in lower case.

/** Maps each service name and alias to its services. */
const servicesByName = memoized((services: NetworkState['services']) =>
  byNames(services.values(), namesOfService),
)
const namesOfService = memoized(({ name, aliases }: OverlayService) =>
  foldedNames([name, ...aliases]),
)

/** Maps each endpoint name to its endpoints. */
const endpointsByName = memoized((endpoints: NetworkState['endpoints']) =>
  byNames(endpoints.values(), namesOfEndpoint),
)
const namesOfEndpoint = memoized(({ names }: OverlayEndpoint) => foldedNames(names))

function byNames<Item>(
  items: Iterable<Item>,
  namesOf: (item: Item) => Iterable<string>,
): ReadonlyMap<string, readonly Item[]> {
  const named = new Map<string, Item[]>()
  for (const item of items) for (const name of namesOf(item)) append(named, name, item)
  return named
}

/**
 * For each service, lists the addresses of its serving tasks and the addresses of all of its tasks.
 */
const addressesOf = memoized((endpoints: NetworkState['endpoints']) => {
  const [serving, present] = [new Map<ServiceId, Ip[]>(), new Map<ServiceId, Ip[]>()]
  for (const { serviceId, addresses, isServing } of endpoints.values()) {
    if (serviceId === undefined) continue
    for (const ip of parseIps(addresses)) {
      append(present, serviceId, ip)
      if (isServing) append(serving, serviceId, ip)
    }
  }
  return { serving, present }
})

const subnetsOf = memoized(({ subnets }: OverlayNetwork): readonly Cidr[] =>
  subnets.flatMap(({ subnet }) => parseCidr(subnet) ?? []),
)

/**
 * Maps each IP address, as `formatIp` writes it, to the result of a reverse lookup. The result is
 * the name of the endpoint or service, followed by the name of the network.
 */
const reverseNames = memoized(({ network, endpoints, services }: NetworkState) => {
  const reverse = new Map<string, string>()
  const add = (addresses: readonly string[], name: string | undefined): void => {
    const full = `${name ?? ''}.${network.name}`
    if (name === undefined || !isDnsName(full)) return
    for (const ip of parseIps(addresses)) reverse.set(formatIp(ip), full)
  }
  for (const { vips, name } of services.values()) add(vips, name)
  for (const { addresses, names } of endpoints.values()) add(addresses, names[0])
  return reverse
})

function foldedNames(names: readonly string[]): ReadonlySet<string> {
  return new Set(names.map(foldName))
}

function append<Key, Item>(map: Map<Key, Item[]>, key: Key, item: Item): void {
  const items = map.get(key)
  if (items === undefined) map.set(key, [item])
  else items.push(item)
}

const parseIps = memoized((texts: readonly string[]): readonly Ip[] =>
  texts.flatMap((text) => parseIp(text) ?? []),
)
