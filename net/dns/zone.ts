// Uses the state of a container's networks to compute the DNS names that the container can resolve.
//
//   web            the service's VIPs, or in dnsrr mode the addresses of its serving tasks
//   tasks.web      the addresses of the service's serving tasks
//   all.web        also includes starting tasks, because database members must find each other before they serve
//   fe             an alias of the service on that network, which works in all of these forms
//   web.1.<id>     one task, even if it is not serving; container names work in the same way
//   web.1          the task of a slot, even if it is not serving; aliases work too
//   member1        the tasks with this hostname, even if they are not serving
//   shop-web-1     the task of a slot in the stack "shop", named like a container of Docker Compose
//   database       the target of a link in the label skep.links of the querying task's service
//   web.uber-net   any of these names followed by a network name, for containers on several networks
//   5.1.0.10.in-addr.arpa    web.1.<id>.uber-net
//
// With the label skep.dns=all, "web" and "tasks.web" resolve like "all.web". The VIP is not used in
// that case, because it reaches only healthy tasks. If several tasks have the same slot name or
// hostname, the name resolves to the serving ones, or to all of them if none is serving.
//
// In a Compose project, "web" resolves like "tasks.web", and like "all.web" while no task is serving.
// A client that resolves the name only once then gets an address that is about to work.
//
// Inside a task of "web", that name leads to the task itself while the task is not serving, and
// always if the service has no other replica. Health checks and listening sockets can use the name.
//
// A name that exists on several of the container's networks resolves to the addresses on all of
// them, but only to those of the container's own stack if that stack has the name. `lookups` ranks
// the kinds of names. Unknown names are forwarded to other resolvers. Reverse lookups of the
// networks' own addresses are not forwarded, because those addresses are private.
//
// A local network hides the shared networks' answers for its services, even if this node has no task
// of such a service. Only a name with a network suffix or a task ID then leads to another node.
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
  /** The ID of the querying container's endpoints. */
  readonly askerId: string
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
  /** The addresses of the querying task. They come first in the response. */
  readonly ownIps?: readonly Ip[]
  readonly service?: OverlayService | undefined
  /** Set if the addresses are on a local network. */
  readonly isLocal?: boolean
}

/**
 * Answers one question with at most `recordsMax` records. The list starts at a random record, unless
 * the name leads to the querying task. This spreads the load, because many clients use only the
 * first address. Only the types A, AAAA, PTR and ANY have records.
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
  const targets = findTargets(view, name, question.type)
  if (targets.length === 0) return { type: 'foreign' }
  const isAsked = (ip: Ip): boolean => isOfType(ip, question.type)
  const own = targets.flatMap(({ ownIps = [] }) => ownIps.filter(isAsked))
  const others = rotated(distinct(targets.flatMap(({ ips }) => ips.filter(isAsked))), how)
  const ips = own.length === 0 ? others : distinct([...own, ...others]).slice(0, how.recordsMax)
  const records = ips.map((ip) => addressRecord(question.name, ip))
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

/** A name to look up on one network. */
interface Search {
  readonly view: ZoneView
  readonly network: NetworkState
  readonly name: string
  /** The type of the requested records. */
  readonly type: number
}

/**
 * The kinds of names, in order of precedence. A hostname therefore cannot take over the name of a
 * service. Names that a single node can choose come last.
 */
const lookups: readonly ((search: Search) => readonly Target[])[] = [
  (search) => [...serviceTargets(search), ...containerTargets(search, { isTask: true })],
  (search) => slotTargets(search, '.', servicesByName),
  (search) => hostnameTargets(search, { isNamedByNode: false }),
  (search) => slotTargets(search, '-', servicesByComposeName),
  (search) => containerTargets(search, { isTask: false }),
  (search) => hostnameTargets(search, { isNamedByNode: true }),
]

function findTargets(view: ZoneView, asked: string, type: number): readonly Target[] {
  const name = linkedName(view, asked) ?? asked
  const plain = view.networks.map((network) => ({ view, network, name, type }))
  const suffixed = view.networks.flatMap((network) => {
    const suffix = `.${foldName(network.network.name)}`
    return name.endsWith(suffix) ? { view, network, name: name.slice(0, -suffix.length), type } : []
  })
  for (const lookup of lookups) {
    for (const searches of [plain, suffixed]) {
      const found = searches.flatMap((search) => {
        const targets = lookup(search)
        if (search.network.network.isLocal)
          return targets.map((each) => ({ ...each, isLocal: true }))
        return searches === plain ? targets.filter((each) => !isHidden(view, each)) : targets
      })
      if (found.length > 0)
        return preferring(preferOwnStack(view, found), ({ isLocal = false }) => isLocal)
    }
  }
  return []
}

/** Reports whether a target on a shared network belongs to a service that is also on a local one. */
function isHidden({ networks }: ZoneView, { service }: Target): boolean {
  return (
    service !== undefined &&
    networks.some(({ network, services }) => network.isLocal && services.has(service.id))
  )
}

/** Returns the name that an alias stands for in the links of the querying task's service. */
function linkedName({ networks, askerId }: ZoneView, name: string): string | undefined {
  for (const { endpoints, services } of networks) {
    const serviceId = endpoints.get(askerId)?.serviceId
    const links = serviceId === undefined ? undefined : services.get(serviceId)?.links
    const link = links?.find(({ alias }) => foldName(alias) === name)
    if (link !== undefined) return foldName(link.name)
  }
  return undefined
}

function preferOwnStack(view: ZoneView, targets: readonly Target[]): readonly Target[] {
  if (targets.length < 2) return targets
  const [own] = view.networks.flatMap(
    (network) => ownerOf(network, network.endpoints.get(view.askerId))?.stack ?? [],
  )
  return own === undefined ? targets : preferring(targets, ({ service }) => service?.stack === own)
}

function ownerOf(
  { services }: NetworkState,
  endpoint?: OverlayEndpoint,
): OverlayService | undefined {
  return endpoint?.serviceId === undefined ? undefined : services.get(endpoint.serviceId)
}

/** Returns the preferred items, or all items if none is preferred. */
function preferring<T>(items: readonly T[], isPreferred: (item: T) => boolean): readonly T[] {
  const preferred = items.filter(isPreferred)
  return preferred.length > 0 ? preferred : items
}

const tasksPrefix = 'tasks.'
const allPrefix = 'all.'

function serviceTargets({ view, network, name }: Search): readonly Target[] {
  const named = (prefix: string): readonly OverlayService[] =>
    name.startsWith(prefix)
      ? (servicesByName(network.services).get(name.slice(prefix.length)) ?? [])
      : []
  const allOf = (service: OverlayService): Target => ({
    ips: addressesOf(network.endpoints).present.get(service.id) ?? [],
    isVip: false,
    service,
  })
  const tasksOf = (service: OverlayService): Target => {
    if (service.lanAddresses) return { ips: parseIps(service.lanAddresses), isVip: false, service }
    if (service.isNamingAll === true) return allOf(service)
    const ips = addressesOf(network.endpoints).serving.get(service.id) ?? []
    return { ips, isVip: false, service }
  }
  const serviceOf = (service: OverlayService): Target => {
    const { vips, isNamingAll } = service
    const ownIps = ownAddresses(network, service, view.askerId)
    // Without a VIP, tasks use the name to find each other, so it still lists the other tasks.
    if (vips.length === 0 || isNamingAll === true) return { ...tasksOf(service), ownIps }
    if (service.isNamingTasks === true) {
      const target = [tasksOf(service), allOf(service)].find(({ ips }) => ips.length > 0)
      if (target !== undefined) return { ...target, ownIps }
    }
    if (ownIps.length > 0) return { ips: [], isVip: false, ownIps, service }
    return view.hasVips ? { ips: parseIps(vips), isVip: true, service } : tasksOf(service)
  }
  return [
    ...named('').map(serviceOf),
    ...named(allPrefix).map(allOf),
    ...named(tasksPrefix).map(tasksOf),
  ]
}

/** Returns the addresses of the querying task, if the service's name must lead to that task. */
function ownAddresses(
  { endpoints }: NetworkState,
  service: OverlayService,
  askerId: string,
): readonly Ip[] {
  const asker = endpoints.get(askerId)
  if (asker?.serviceId !== service.id) return []
  const isOnlyReplica = slotsByService(endpoints).get(service.id)?.size === 1
  return !asker.isServing || isOnlyReplica ? ipsOf(asker) : []
}

function containerTargets(
  { network, name }: Search,
  { isTask }: { readonly isTask: boolean },
): readonly Target[] {
  return (endpointsByName(network.endpoints).get(name) ?? [])
    .filter(({ serviceId }) => (serviceId !== undefined) === isTask)
    .map((endpoint) => ({ ips: ipsOf(endpoint), isVip: false }))
}

/** Finds a task by a name of its service in `index`, followed by the separator and its slot. */
function slotTargets(
  search: Search,
  separator: string,
  index: typeof servicesByName,
): readonly Target[] {
  const { network, name } = search
  const at = name.lastIndexOf(separator)
  const services = at < 0 ? [] : (index(network.services).get(name.slice(0, at)) ?? [])
  return services.flatMap(({ id }) =>
    taskTargets(
      search,
      slotsByService(network.endpoints)
        .get(id)
        ?.get(name.slice(at + 1)) ?? [],
    ),
  )
}

function hostnameTargets(
  search: Search,
  { isNamedByNode }: { readonly isNamedByNode: boolean },
): readonly Target[] {
  const { network, name, type } = search
  const tasks = (endpointsByHostname(network.endpoints).get(name) ?? []).filter(
    (task) => (task.isNamedByNode === true) === isNamedByNode,
  )
  // A hostname such as mail.example.com may also be a public name, whose other records must still
  // be found.
  const isAddress = type === recordTypes.a || type === recordTypes.aaaa || type === recordTypes.any
  if (name.includes('.') && !isAddress) return []
  const byService = Map.groupBy(tasks, ({ serviceId }) => serviceId)
  return [...byService.values()].flatMap((ofService) => taskTargets(search, ofService))
}

/**
 * Chooses among the tasks of one service that share a name. A task always finds itself. Other
 * containers get the serving tasks if there are any.
 */
function taskTargets({ view, network }: Search, tasks: readonly OverlayEndpoint[]): Target[] {
  const asker = tasks.find(({ id }) => id === view.askerId)
  if (asker !== undefined) {
    const ownIps = ipsOf(asker)
    return [{ ips: [], isVip: false, ownIps, service: ownerOf(network, asker) }]
  }
  return preferring(tasks, ({ isServing }) => isServing).map((task) => ({
    ips: ipsOf(task),
    isVip: false,
    service: ownerOf(network, task),
  }))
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

/** Maps STACK-ALIAS to its services. A service's key in its Compose file is one of its aliases. */
const servicesByComposeName = memoized((services: NetworkState['services']) =>
  byNames(services.values(), ({ stack, aliases }) =>
    stack === undefined ? [] : foldedNames(aliases.map((alias) => `${stack}-${alias}`)),
  ),
)

/** Maps each endpoint name to its endpoints. */
const endpointsByName = memoized((endpoints: NetworkState['endpoints']) =>
  byNames(endpoints.values(), namesOfEndpoint),
)
const namesOfEndpoint = memoized(({ names }: OverlayEndpoint) => foldedNames(names))

/** Maps each hostname to its tasks. */
const endpointsByHostname = memoized((endpoints: NetworkState['endpoints']) =>
  byNames(endpoints.values(), ({ hostname }) =>
    hostname === undefined ? [] : [foldName(hostname)],
  ),
)

/** For each service, maps each slot to its tasks. Older managers do not send the slots. */
const slotsByService = memoized((endpoints: NetworkState['endpoints']) => {
  const services = new Map<ServiceId, Map<string, OverlayEndpoint[]>>()
  for (const endpoint of endpoints.values()) {
    const { id, serviceId, slot = id } = endpoint
    if (serviceId === undefined) continue
    const slots = services.get(serviceId) ?? new Map<string, OverlayEndpoint[]>()
    services.set(serviceId, slots)
    append(slots, slot, endpoint)
  }
  return services
})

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
  for (const endpoint of endpoints.values()) {
    const { serviceId, isServing } = endpoint
    if (serviceId === undefined) continue
    for (const ip of ipsOf(endpoint)) {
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

function ipsOf({ lanAddresses, addresses }: OverlayEndpoint): readonly Ip[] {
  return parseIps(lanAddresses ?? addresses)
}

const parseIps = memoized((texts: readonly string[]): readonly Ip[] =>
  texts.flatMap((text) => parseIp(text) ?? []),
)
