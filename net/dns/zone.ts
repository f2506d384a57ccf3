// Zone: what a container may know by name, out of the state of the networks that it is on. Pure.
//
//   web            VIPs of the service, or with dnsrr the addresses of its serving tasks
//   tasks.web      the addresses of its serving tasks
//   all.web        also of those that are still starting: members of a database must find each other first
//   fe             the same for an alias of the service on that network
//                  with the label skep.dns=all the first two mean what all.web does: a VIP leads to healthy ones only
//   web.1.<id>     that task alone, also while it does not serve; so with a container's names
//   web.uber-net   any of these with the network's name behind it, for who is on several
//   5.1.0.10.in-addr.arpa    web.1.<id>.uber-net
//
// A name on several networks of the container means all of them. But a standalone container (docker run), which
// may have any name, is never an answer beside a service or a task of that name. A name that none of the
// networks knows is foreign and goes to other resolvers, but for the reverse names of the networks' own
// addresses: these nobody else knows, or needs to see.
//
// Each index of a network is made when it is first needed, and kept while what it is made of stays the same.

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

/** Clients forget after a second, so that they are right a second after any change. */
export const ttlS = 1

/** Who asks: the networks of one container, and how services are answered there. */
export interface ZoneView {
  readonly networks: readonly NetworkState[]
  /** False: no map for VIPs stands there, and services are answered by their tasks. */
  readonly hasVips: boolean
}

export type ZoneAnswer =
  /** The name is known; no records: it has none of that type. */
  | {
      readonly type: 'known'
      readonly records: readonly ResourceRecord[]
      /** One of the addresses is a VIP, of use only once the container's map stands. */
      readonly isVip: boolean
    }
  /** It would be ours, and there is no such name. */
  | { readonly type: 'unknown' }
  /** Other resolvers may know. */
  | { readonly type: 'foreign' }

interface Target {
  readonly ips: readonly Ip[]
  readonly isVip: boolean
  /** Of a container that is no task. */
  readonly isStandalone?: boolean
}

/**
 * The answer to one question. At most `recordsMax` records, beginning with any of them, so that
 * clients that take the first are spread. Anything but A, AAAA, PTR and ANY has no records here.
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

// indexes; all names are folded

/** By name and by alias. */
const servicesByName = memoized((services: NetworkState['services']) =>
  byNames(services.values(), namesOfService),
)
const namesOfService = memoized(({ name, aliases }: OverlayService) =>
  foldedNames([name, ...aliases]),
)

/** By each name of their own. */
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

/** The addresses of each service's serving tasks, and of all that it has. */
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

/** Address as formatIp writes it -> name with the network's behind it. */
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
