// Allocates unique network addresses to tasks, services and attached containers. The set of used
// addresses is derived from the stored objects, so any leader can compute it. Each network
// remembers the address that was allocated last, so that a released address is not reused while
// other addresses are free.
//
//   10.0.1.0/24   .1 gateway   .2 VIP   .3 task   .4 task   .5 ...
//                                                      ^ allocated last: the search continues after it
//
// An address stays allocated until no container can be using it. A task on an unreachable node
// keeps its address in every task state, because its container may still be running. Tasks on a
// removed node release their addresses, because the other nodes no longer accept traffic from that
// node. A replacement inherits the addresses of its slot (slot-addresses.ts), which stay allocated
// while the replacement waits for a node.
//
// On a local network, every node uses the whole subnet for its own containers, so the number of nodes
// does not matter. A virtual IP is the same on all nodes, and must be free on all of them. Containers
// therefore take the lowest free address, which keeps the rest of the subnet unused everywhere.

import {
  type Cidr,
  containsIp,
  firstIp,
  formatIp,
  type Ip,
  lastIp,
  parseCidr,
  parseIp,
} from '../base/address.ts'
import { defined } from '../base/defined.ts'
import type { NetworkId, NodeId, ServiceId, TaskId } from '../base/id.ts'
import { fixedAddressesOf, reservedForLabel } from '../object/fixed-address.ts'
import { isLanNetwork, visiblePools } from '../object/lan.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import {
  formatFullNetwork,
  type IpamConfig,
  isNodeNetwork,
  type Network,
  type NetworkAttachment,
} from '../object/network.ts'
import { isLocalNetwork } from '../object/node-scope.ts'
import type { Service } from '../object/service.ts'
import { isEnded, isWanted, slotKey, type Task } from '../object/task.ts'
import type { Draft } from '../store/draft.ts'
import type { View } from '../store/view.ts'
import { addressesOn, compareUse, lastAddressed, mayShareAddress } from './slot-addresses.ts'

/** Reports whether a container of the task may still be using the task's addresses. */
export function holdsAddresses(view: View, task: Task): boolean {
  const { state } = task.status
  if (task.nodeId === undefined) return !isEnded(state)
  const node = view.get('node', task.nodeId)
  if (node === undefined) return false
  // In the state `shutdown`, the node has confirmed that the container stopped and will not restart
  // it.
  return !isEnded(state) || (state !== 'shutdown' && node.status.state !== 'ready')
}

/**
 * Returns the tasks whose addresses are reserved for an unscheduled task of the same slot. `tasks`
 * are the tasks of one service.
 */
export function tasksToInheritFrom(tasks: readonly Task[]): readonly Task[] {
  const waiting = new Set(
    tasks.filter((task) => task.status.state === 'pending' && isWanted(task)).map(slotKey),
  )
  if (waiting.size === 0) return []
  const slots = groupBySlot(tasks.filter((task) => waiting.has(slotKey(task))))
  return [...slots.values()].flatMap((slot) => lastAddressed(slot) ?? [])
}

function groupBySlot(tasks: readonly Task[]): ReadonlyMap<string, readonly Task[]> {
  return Map.groupBy(tasks, slotKey)
}

/**
 * Maps each allocated address of a network, in CIDR notation, to the task that used it last. The
 * value is undefined for an address that does not belong to a task.
 */
type AddressUsers = Map<string, Task | undefined>

/**
 * Allocates IP addresses within one draft (a set of uncommitted changes to the store). Do not use
 * this object after the draft has been proposed to Raft or discarded.
 */
export interface AddressBook {
  /**
   * Allocates one address from each subnet, in CIDR notation with IPv4 first. Returns an error
   * message on failure.
   */
  readonly take: (networkId: NetworkId, options?: TakeOptions) => readonly string[] | string
  /**
   * Returns the task's addresses on all of its networks, which are inherited from its slot or newly
   * allocated. Returns an error message on failure.
   */
  readonly attach: (task: PlacedTask) => readonly NetworkAttachment[] | string
}

type PlacedTask = Task & { readonly nodeId: NodeId }

export interface TakeOptions {
  /** The node of the container. It is absent for a virtual IP. */
  readonly nodeId?: NodeId
  /** Further addresses that count as taken, in CIDR notation. */
  readonly avoided?: readonly string[]
  /** The specific addresses that the user requested, without prefix lengths. */
  readonly wanted?: readonly string[]
  /** True if the requested addresses are reserved for the caller, and therefore count as free. */
  readonly isOwner?: boolean
}

export function createAddressBook(draft: Draft): AddressBook {
  const takenOn = createUserCache(draft)
  const slots = new Map<ServiceId, ReadonlyMap<string, readonly Task[]>>()
  const exhausted = new Map<AddressUsers, string>()

  const take: AddressBook['take'] = (networkId, options = {}) => {
    const { nodeId, wanted = [], avoided = [], isOwner = false } = options
    const network = draft.get('network', networkId)
    if (network === undefined) return `network ${networkId} no longer exists`
    const users = takenOn(network, nodeId)
    const known = exhausted.get(users)
    if (known !== undefined && wanted.length === 0) return known
    const isPerNode = nodeId !== undefined && isLocalNetwork(network.spec)
    const lastGiven = isPerNode ? undefined : network.lastGiven
    const given: string[] = []
    const stray = wanted.find((text) => !isOnNetwork(network, text))
    if (stray !== undefined)
      return `no subnet of network ${network.spec.name} contains the address ${stray}`
    for (const [at, config] of network.ipam.entries()) {
      const subnet = parseCidr(config.subnet ?? '')
      if (subnet === undefined) continue
      const asked = wanted.find((text) => contains(subnet, text))
      const result =
        asked === undefined
          ? next({ subnet, config, users, avoided, last: lastGiven?.[at] })
          : takeRequested({ subnet, asked, users: isOwner ? new Map() : users })
      if (result === undefined) {
        const why = exhaustedText(network, subnet, config)
        exhausted.set(users, why)
        return why
      }
      if (result.type === 'refused') return result.why
      given.push(result.address)
    }
    for (const address of given) users.set(address, undefined)
    if (!isPerNode) draft.put<Network>({ ...network, lastGiven: given })
    return given
  }

  /** Returns the other tasks of the slot, as they are in the draft now. */
  const othersInSlot = (task: Task): readonly Task[] => {
    const found = slots.get(task.serviceId) ?? groupBySlot(draft.tasksOfService(task.serviceId))
    slots.set(task.serviceId, found)
    return (found.get(slotKey(task)) ?? []).flatMap(({ id }) =>
      id === task.id ? [] : (draft.get('task', id) ?? []),
    )
  }

  const inherit = (task: Task, networkId: NetworkId): readonly string[] | undefined => {
    const others = othersInSlot(task)
    const predecessor = lastAddressed(others)
    const addresses = predecessor === undefined ? [] : addressesOn(predecessor, networkId)
    const [first] = addresses
    const network = draft.get('network', networkId)
    if (first === undefined || network === undefined) return undefined
    const users = takenOn(network, task.nodeId)
    const isOfSlot = (address: string): boolean =>
      !users.has(address) || others.some(({ id }) => id === users.get(address)?.id)
    const isInTheWay = (other: Task): boolean =>
      addressesOn(other, networkId).includes(first) &&
      holdsAddresses(draft, other) &&
      !mayShareAddress(draft, task, other)
    if (!addresses.every(isOfSlot) || others.some(isInTheWay)) return undefined
    for (const address of addresses) users.set(address, predecessor)
    return addresses
  }

  /** Returns the task's addresses on one network, or an error message. */
  const addressesFor = (task: PlacedTask, networkId: NetworkId): readonly string[] | string => {
    const { nodeId } = task
    const network = draft.get('network', networkId)
    const fixedOf = (of: Task | undefined): readonly string[] =>
      fixedAddressesOf(of?.serviceLabels ?? {}).filter(
        (text) => network && isOnNetwork(network, text),
      )
    const wanted = fixedOf(task)
    if (network === undefined || wanted.length === 0) {
      // A fixed address is not passed on after the label was removed, so that it becomes free.
      const wasFixed = fixedOf(lastAddressed(othersInSlot(task))).length > 0
      // Tasks of one slot that have the same address may not run together, even on different nodes.
      const avoided = othersInSlot(task)
        .filter((other) => holdsAddresses(draft, other))
        .flatMap((other) => addressesOn(other, networkId))
      return (
        (wasFixed ? undefined : inherit(task, networkId)) ?? take(networkId, { nodeId, avoided })
      )
    }
    const inherited = inherit(task, networkId) ?? []
    if (wanted.every((address) => hasAddress(inherited, address))) return inherited
    // The owner of shared addresses is decided by the first address (slot-addresses.ts).
    const isPredecessor = (other: Task): boolean =>
      othersInSlot(task).some(({ id }) => id === other.id) &&
      wanted.some((address) => hasAddress(addressesOn(other, networkId).slice(0, 1), address)) &&
      mayShareAddress(draft, task, other)
    for (const address of wanted) {
      const user = findAddressUser(draft, network, { address, except: task.serviceId })
      const isHeld = !findHolders(draft, networkId, address).every(isPredecessor)
      if (user === undefined && !isHeld) continue
      return `the fixed address ${address} is still in use by ${user ?? 'an earlier task'}`
    }
    return take(networkId, { nodeId, wanted, isOwner: true })
  }

  const attach: AddressBook['attach'] = (task) => {
    const attachments: NetworkAttachment[] = []
    for (const { target, aliases = [] } of task.spec.networks) {
      if (isNodeNetwork(target)) continue
      const addresses = addressesFor(task, target)
      if (typeof addresses === 'string') return addresses
      const vni = draft.get('network', target)?.vni
      attachments.push({
        networkId: target,
        addresses,
        aliases,
        ...defined({ vni }),
      })
    }
    return attachments
  }
  return { take, attach }
}

type Taken =
  | { readonly type: 'taken'; readonly address: string }
  | { readonly type: 'refused'; readonly why: string }

function takeRequested(options: {
  readonly subnet: Cidr
  readonly asked: string
  readonly users: AddressUsers
}): Taken {
  const { subnet, asked, users } = options
  const ip = parseIp(asked)
  const address = ip === undefined ? '' : `${formatIp(ip)}/${subnet.prefix}`
  const isFree = ip !== undefined && !users.has(address) && isHost(subnet, ip)
  if (isFree) return { type: 'taken', address }
  return { type: 'refused', why: 'Address already in use' }
}

/**
 * Returns the first free address after the last allocated one, wrapping around. Returns undefined
 * if none is free.
 */
function next(options: {
  readonly subnet: Cidr
  readonly config: IpamConfig
  readonly users: AddressUsers
  readonly avoided: readonly string[]
  readonly last: string | undefined
}): Taken | undefined {
  const { subnet, config, users, avoided, last } = options
  const { first, final } = boundsOf(subnet, config)
  if (first > final) return undefined
  const { version } = subnet.ip
  const before = last === undefined ? undefined : parseCidr(last)?.ip
  const isInside = before !== undefined && before.value >= first && before.value < final
  const start = isInside ? before.value + 1n : first
  // If n addresses are in use, checking n + 1 addresses is enough to find a free one.
  const tries = BigInt(users.size + avoided.length) + 1n
  const size = final - first + 1n
  for (let step = 0n; step < (tries < size ? tries : size); step++) {
    const value = first + ((start - first + step) % size)
    const address = `${formatIp({ version, value })}/${subnet.prefix}`
    if (!users.has(address) && !avoided.includes(address)) return { type: 'taken', address }
  }
  return undefined
}

/**
 * Returns the first and last allocatable address, within the IP range if one is set. Excludes the
 * network and broadcast addresses.
 */
export function boundsOf(subnet: Cidr, { range }: IpamConfig): { first: bigint; final: bigint } {
  const part = range === undefined ? subnet : (parseCidr(range) ?? subnet)
  const lowest = firstIp(subnet).value + 1n
  const highest = lastIp(subnet).value - (subnet.ip.version === 4 ? 1n : 0n)
  const [from, to] = [firstIp(part).value, lastIp(part).value]
  return { first: from > lowest ? from : lowest, final: to < highest ? to : highest }
}

/** Reports whether the address is neither the network address nor the broadcast address. */
export function isHost(subnet: Cidr, ip: Ip): boolean {
  const { first, final } = boundsOf(subnet, {})
  return ip.value >= first && ip.value <= final
}

export function contains(subnet: Cidr, text: string): boolean {
  const ip = parseIp(text)
  return ip !== undefined && containsIp(subnet, ip)
}

export function isOnNetwork({ ipam }: Network, text: string): boolean {
  return ipam.some(({ subnet = '' }) => {
    const cidr = parseCidr(subnet)
    return cidr !== undefined && contains(cidr, text)
  })
}

/** Reports whether a list of addresses in CIDR notation has the address. */
function hasAddress(list: readonly string[], address: string): boolean {
  return list.some((each) => each.startsWith(`${address}/`))
}

function findHolders(view: View, id: NetworkId, address: string): readonly Task[] {
  return view
    .tasksOfNetwork(id)
    .filter((task) => hasAddress(addressesOn(task, id), address) && holdsAddresses(view, task))
}

/**
 * Describes what keeps a service from having `address` as its fixed address, or returns undefined if
 * nothing does. The service's own addresses and those of removed services are about to become free.
 */
export function findAddressUser(
  view: View,
  network: Network,
  { address, except }: { readonly address: string; readonly except: ServiceId | undefined },
): string | undefined {
  const isSame = (text = ''): boolean => {
    const ip = parseIp(text)
    return ip !== undefined && formatIp(ip) === address
  }
  const { id } = network
  for (const { gateway, reserved = {} } of visiblePools(network)) {
    if (isSame(gateway)) return 'the gateway'
    for (const [name, text] of Object.entries(reserved))
      if (isSame(text) && !name.startsWith(reservedForLabel)) return `the auxiliary address ${name}`
  }
  const holders = new Set(findHolders(view, id, address).map(({ serviceId }) => serviceId))
  for (const service of view.all('service')) {
    if (service.id === except) continue
    const vips = service.endpoint.virtualIps.filter(({ networkId }) => networkId === id)
    const isUser =
      holders.has(service.id) ||
      fixedAddressesOf(service.spec.labels).includes(address) ||
      vips.some((vip) => hasAddress([vip.address], address))
    if (isUser) return `service ${service.spec.name}`
  }
  const isAttached = view
    .all('attachment')
    .some(({ networkId, addresses }) => networkId === id && hasAddress(addresses, address))
  return isAttached ? 'a standalone container' : undefined
}

/**
 * Returns a function that reads the allocated addresses of a network once. For a local network, it
 * returns those of one node, or those of all nodes if no node is given.
 */
function createUserCache(
  view: View,
): (network: Network, nodeId: NodeId | undefined) => AddressUsers {
  const reservations = new Map<NetworkId, Reservations>()
  const taken = new Map<string, AddressUsers>()
  return (network, asked) => {
    const { id, spec } = network
    const nodeId = isLocalNetwork(spec) ? asked : undefined
    const key = `${id} ${nodeId}`
    const reserved = reservations.get(id) ?? readReservations(view, network)
    reservations.set(id, reserved)
    const users = taken.get(key) ?? readTaken(view, { id, nodeId }, reserved)
    taken.set(key, users)
    return users
  }
}

/** The reservations of a network, which are the same for all nodes. */
interface Reservations {
  /** The tasks whose addresses are kept for their replacements. */
  readonly predecessors: ReadonlySet<TaskId>
  /** The gateways, and the auxiliary and fixed addresses. */
  readonly kept: readonly string[]
  readonly virtualIps: readonly string[]
}

function readReservations(view: View, { id, ipam }: Network): Reservations {
  const [tasks, services] = [view.tasksOfNetwork(id), view.all('service')]
  const waiting = new Set(view.pendingTasks().map(({ serviceId }) => serviceId))
  const predecessors = [...new Set(tasks.map(({ serviceId }) => serviceId))]
    .filter((serviceId) => waiting.has(serviceId))
    .flatMap((serviceId) => tasksToInheritFrom(view.tasksOfService(serviceId)))
  const fixed = services.flatMap(({ spec }) => fixedAddressesOf(spec.labels))
  const kept = ipam.flatMap(({ subnet: text = '', gateway = '', reserved = {} }) => {
    const subnet = parseCidr(text)
    if (subnet === undefined) return []
    return [gateway, ...Object.values(reserved), ...fixed]
      .flatMap((each) => parseIp(each) ?? [])
      .filter((ip) => containsIp(subnet, ip))
      .map((ip) => `${formatIp(ip)}/${subnet.prefix}`)
  })
  const lingering = tasks.flatMap(({ linger }) => linger ?? [])
  const virtualIps = [...services.map(({ endpoint }) => endpoint), ...lingering]
    .flatMap((each) => each.virtualIps)
    .flatMap(({ networkId, address }) => (networkId === id ? [address] : []))
  return { predecessors: new Set(predecessors.map((task) => task.id)), kept, virtualIps }
}

/** Returns every address that is in use, may be in use, or is reserved, on one node or on all nodes. */
function readTaken(
  view: View,
  { id, nodeId }: { readonly id: NetworkId; readonly nodeId: NodeId | undefined },
  { predecessors, kept, virtualIps }: Reservations,
): AddressUsers {
  const users: AddressUsers = new Map(kept.map((address) => [address, undefined]))
  for (const task of nodeId === undefined ? view.tasksOfNetwork(id) : view.tasksOfNode(nodeId)) {
    if (!holdsAddresses(view, task) && !predecessors.has(task.id)) continue
    for (const address of addressesOn(task, id)) {
      const other = users.get(address)
      if (other === undefined || compareUse(task, other) > 0) users.set(address, task)
    }
  }
  const attached = view
    .all('attachment')
    .filter((each) => each.networkId === id && (nodeId ?? each.nodeId) === each.nodeId)
    .flatMap(({ addresses }) => addresses)
  for (const address of [...virtualIps, ...attached]) users.set(address, undefined)
  return users
}

function exhaustedText({ spec }: Network, subnet: Cidr, config: IpamConfig): string {
  const { first, final } = boundsOf(subnet, config)
  const containers = isLocalNetwork(spec)
    ? "this node's containers"
    : 'containers, including those on nodes that are down'
  const remedy =
    spec.labels[namespaceLabel] === undefined
      ? 'move them to a network with a larger --subnet'
      : 'give the network a larger subnet under "ipam" in the Compose file'
  return formatFullNetwork(
    spec.name,
    `all ${final - first + 1n} addresses of ${config.range ?? config.subnet} are taken by the gateway, virtual IPs and ${containers}; remove services, or ${remedy}`,
  )
}

/**
 * Returns the virtual IPs (VIPs) of a service. The service keeps its VIP on each network that its
 * spec or its tasks still use. It gets a new VIP on each other network in its spec. A VIP that
 * cannot be allocated is omitted and retried later.
 */
export function allocateVips(
  draft: Draft,
  service: Pick<Service, 'id' | 'spec'> & { readonly had: Service['endpoint']['virtualIps'] },
): Service['endpoint']['virtualIps'] {
  const { id, spec, had } = service
  if ((spec.endpoint?.mode ?? 'vip') !== 'vip') return []
  // The name of a service with a fixed address resolves to that address.
  if (fixedAddressesOf(spec.labels).length > 0) return []
  const own = spec.task.networks
    .map(({ target }) => target)
    .filter((target) => !isNodeNetwork(target) && !isLanNetwork(draft.get('network', target)?.spec))
  const isUsed = (networkId: NetworkId): boolean =>
    draft
      .tasksOfService(id)
      .some((task) => !isEnded(task.status.state) && isOn(task.networks, networkId))
  const kept = had.filter(({ networkId }) => own.includes(networkId) || isUsed(networkId))
  const missing = own.filter((target) => !isOn(kept, target))
  if (missing.length === 0) return kept.length === had.length ? had : kept
  const book = createAddressBook(draft)
  const fresh = missing.flatMap((networkId) => {
    const addresses = book.take(networkId)
    if (typeof addresses === 'string') return []
    return addresses.map((address) => ({ networkId, address }))
  })
  // Swarm lists VIPs in the order of the networks in the spec.
  const all = [...kept, ...fresh]
  const inSpec = own.flatMap((target) => all.filter(({ networkId }) => networkId === target))
  return [...inSpec, ...all.filter(({ networkId }) => !own.includes(networkId))]
}

function isOn(list: readonly { readonly networkId: NetworkId }[], networkId: NetworkId): boolean {
  return list.some((each) => each.networkId === networkId)
}
