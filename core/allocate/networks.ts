// Allocates the subnets, gateways and virtual network identifier (VNI) of a new network. Subnets
// that the user specifies are checked against all other networks and the managers' routes. If the
// user specifies no subnet, a free subnet is taken from the cluster's address pools.
//
// A free subnet is kept away from everything that the nodes use (`ranks`), as far as the pool allows.
// A worker's reports never block an allocation, because workers are not trusted and could report a
// route to any address. core/store/collisions.ts handles the networks that do collide.
//
//   range     |-- other networks, surroundings of nodes --|  free  |-- ...
//                                                         ^ the first free subnet after the newest
//                                                           network, so that a released subnet is not
//                                                           reused soon

import {
  type Cidr,
  firstIp,
  formatCidr,
  formatIp,
  type Ip,
  ipBits,
  lastIp,
  offsetIp,
  overlaps,
  parseCidr,
  parseIp,
  sameIp,
  subnetOf,
} from '../base/address.ts'
import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import { isLanNetwork } from '../object/lan.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import {
  type IpamConfig,
  type Network,
  type NetworkSpec,
  vniMax,
  vniOption,
} from '../object/network.ts'
import { type Node, nodeName } from '../object/node.ts'
import { parseSubnets, subnetsOf } from '../object/node-routes.ts'
import { neighbourhoodOf, surroundingsOf } from '../object/surroundings.ts'
import { isEnded, type Task, taskName } from '../object/task.ts'
import { formatTaskWait } from '../object/task-wait.ts'
import type { View } from '../store/view.ts'
import { holdsAddresses } from './addresses.ts'
import { explicitPoolOf, prefix6, rangesOf } from './pools.ts'

/** The first VNI to allocate. Swarm uses 4096 for its ingress network, which Skep does not have. */
const vniFirst = 4_097

/** How important it is to avoid an obstacle. If no subnet is free, the highest rank is ignored. */
const ranks = {
  /** Other networks, and the main routes of managers. An overlap is refused. */
  firm: 0,
  /** Everything else that a manager uses. */
  manager: 1,
  /** A network that the same stack is replacing. A worker's subnets rank higher the more addresses they cover. */
  worker: 2,
} as const

/** A subnet that is already in use, with a description of its owner for error messages. */
interface Obstacle {
  readonly subnet: Cidr
  readonly text: string
  readonly rank: number
  /** The range around a node's address or route, which is avoided too if there is room. */
  readonly around?: Cidr
}

/**
 * Allocates the subnets and the VNI of a network. Throws `invalid-argument` if a requested value is
 * unavailable, and `resource-exhausted` if the pools have no free subnet.
 */
export function allocateNetwork(view: View, spec: NetworkSpec): Pick<Network, 'ipam' | 'vni'> {
  const obstacles = [...obstaclesOf(view, spec.labels[namespaceLabel]), ...obstaclesOfLan(spec)]
  // A macvlan network's own subnets are those of the LAN, and its node side needs only IPv4.
  const isLan = isLanNetwork(spec)
  const given = (isLan ? [] : spec.ipam.configs).flatMap((config) => {
    const subnet = parseCidr(config.subnet ?? '')
    return subnet === undefined ? [] : [{ config, subnet: subnetOf(subnet) }]
  })
  const firm = obstacles.filter(({ rank }) => rank === ranks.firm)
  for (const { subnet } of given) checkFree(spec, subnet, firm)
  const allRanks = [...new Set([ranks.firm, ...obstacles.map(({ rank }) => rank)])].sort(
    (a, b) => b - a,
  )
  const of = (version: Ip['version']): readonly IpamConfig[] => {
    const named = given.filter(({ subnet }) => subnet.ip.version === version)
    if (named.length > 0) return named.map(({ config, subnet }) => withGateway(subnet, config))
    if (version === 6 && (!spec.ipv6 || isLan)) return []
    for (const rankMax of allRanks) {
      const avoided = obstacles.filter(({ rank }) => rank <= rankMax)
      const widened = avoided.map((each) => ({ ...each, subnet: each.around ?? each.subnet }))
      const subnet = pick(view, version, widened) ?? pick(view, version, avoided)
      if (subnet !== undefined) return [withGateway(subnet, {})]
    }
    throw exhausted(view, version, firm)
  }
  return { ipam: [...of(4), ...of(6)], vni: allocateVni(view, spec) }
}

function obstaclesOf(view: View, stack: string | undefined): readonly Obstacle[] {
  return [
    ...view.all('network').flatMap((network) =>
      subnetsOf(network).map((subnet) => ({
        subnet,
        text: `${formatCidr(subnet)} of network ${network.spec.name}`,
        rank: ranks.firm,
      })),
    ),
    ...subnetsHeldByTasks(view).map(({ task, ...held }) => ({
      ...held,
      rank:
        stack !== undefined && task.serviceLabels[namespaceLabel] === stack
          ? ranks.worker
          : ranks.firm,
    })),
    ...view.all('network').flatMap(({ spec }) => obstaclesOfLan(spec)),
    ...view.all('node').flatMap(obstaclesOfNode),
  ]
}

function obstaclesOfLan(spec: NetworkSpec): readonly Obstacle[] {
  return (isLanNetwork(spec) ? parseSubnets(spec.ipam.configs) : []).map((subnet) => ({
    subnet,
    text: `${formatCidr(subnet)} of network ${spec.name}`,
    rank: ranks.firm,
  }))
}

function obstaclesOfNode(node: Node): readonly Obstacle[] {
  const all = surroundingsOf(node)
  const bitsOf = ({ ip, prefix }: Cidr): number => ipBits(ip.version) - prefix
  const bySize = Map.groupBy(all, ({ subnet }) => bitsOf(subnet))
  return all.map(({ type, subnet, text }) => {
    // Many small routes count like one wide route, so that no worker can displace the LAN of another.
    const asWorker =
      ranks.worker + bitsOf(subnet) + Math.floor(Math.log2(bySize.get(bitsOf(subnet))?.length ?? 1))
    const asManager = type === 'route' ? ranks.firm : ranks.manager
    return {
      subnet,
      text: `${text} of node ${nodeName(node)}`,
      rank: node.spec.role === 'worker' ? asWorker : asManager,
      around: neighbourhoodOf(subnet),
    }
  })
}

/**
 * Returns the subnets that tasks still use although the network has been removed. Such a subnet
 * stays reserved until its last task has stopped.
 */
function subnetsHeldByTasks(
  view: View,
): readonly (Omit<Obstacle, 'rank'> & { readonly task: Task })[] {
  return view.all('task').flatMap((task) =>
    task.networks
      .filter(({ networkId }) => view.get('network', networkId) === undefined)
      .filter(() => holdsAddresses(view, task))
      .flatMap(({ addresses }) => addresses.flatMap((address) => parseCidr(address) ?? []))
      .map((address) => ({
        task,
        subnet: subnetOf(address),
        text: `${formatCidr(subnetOf(address))} of a removed network, which task ${taskName(task)} still uses`,
      })),
  )
}

/**
 * Returns a function that says why a task must wait for the tasks of a replaced network. A node cannot
 * have two networks with the same subnet. The function is valid for one scheduler pass.
 */
export function subnetWaits(view: View): (task: Task) => string | undefined {
  let held: ReturnType<typeof subnetsHeldByTasks> | undefined
  return ({ spec }) => {
    const networks = spec.networks.flatMap(({ target }) => view.get('network', target) ?? [])
    const subnets = networks.filter((each) => each.spec.ipam.configs.length > 0).flatMap(subnetsOf)
    if (subnets.length === 0) return undefined
    held ??= subnetsHeldByTasks(view).filter(({ task }) => !isEnded(task.status.state))
    const other = held.find(({ subnet }) => subnets.some((each) => overlaps(each, subnet)))
    if (other === undefined) return undefined
    const reason = `still uses ${formatCidr(other.subnet)}`
    return formatTaskWait({ type: 'stop', task: taskName(other.task), reason })
  }
}

function checkFree(spec: NetworkSpec, subnet: Cidr, obstacles: readonly Obstacle[]): void {
  const other = obstacles.find((each) => overlaps(each.subnet, subnet))
  if (other === undefined) return
  throw new CodedError(
    'invalid-argument',
    `Pool overlaps with other one on this address space: ${formatCidr(subnet)} of network ${spec.name} overlaps ${other.text}; choose another --subnet`,
  )
}

/** Returns a free subnet from the cluster's pools, or undefined if there is none. */
function pick(
  view: View,
  version: Ip['version'],
  obstacles: readonly Obstacle[],
): Cidr | undefined {
  const prefix = prefixOf(view, version)
  const newest = newestNetwork(view)
  const last = newest && subnetsOf(newest).find(({ ip }) => ip.version === version)
  for (const pools of rangesOf(view.cluster(), version)) {
    const found = pickFrom(pools, { prefix, obstacles, last })
    if (found !== undefined) return found
  }
  return undefined
}

/** Returns the first free subnet after `last`, which is the subnet of the newest network. */
function pickFrom(
  pools: readonly Cidr[],
  options: {
    readonly prefix: number
    readonly obstacles: readonly Obstacle[]
    readonly last: Cidr | undefined
  },
): Cidr | undefined {
  const { prefix, obstacles, last } = options
  const from = pools.findIndex((pool) => last !== undefined && overlaps(pool, last))
  // The search starts in the newest network's pool and wraps around.
  const turns = pools.map((_, at) => pools[(Math.max(0, from) + at) % pools.length] as Cidr)
  const first = turns[0]
  const start = last !== undefined && from >= 0 ? lastIp(last).value + 1n : undefined
  for (const pool of turns) {
    const isFirst = pool === first
    const skipped = firstIp(pool).value + (1n << BigInt(ipBits(pool.ip.version) - prefix))
    const found = firstFree(pool, {
      prefix,
      obstacles,
      // The first subnet of a pool is allocated last, because Swarm's ingress network and many LANs
      // use that subnet.
      fromValue: isFirst && start !== undefined ? start : skipped,
    })
    if (found !== undefined) return found
  }
  for (const pool of turns) {
    const found = firstFree(pool, { prefix, obstacles, fromValue: firstIp(pool).value })
    if (found !== undefined) return found
  }
  return undefined
}

function prefixOf(view: View, version: Ip['version']): number {
  return version === 4 ? (view.cluster()?.subnetSize ?? 24) : prefix6
}

function exhausted(view: View, version: Ip['version'], obstacles: readonly Obstacle[]): CodedError {
  const [pools, prefix] = [rangesOf(view.cluster(), version).flat(), prefixOf(view, version)]
  const explicit = explicitPoolOf(view.cluster(), version)
  const place = explicit.length > 0 ? explicit.map(formatCidr).join(', ') : 'the private ranges'
  const inWay = obstacles.filter(({ subnet }) => pools.some((pool) => overlaps(pool, subnet)))
  const widest = [...inWay].sort((a, b) => a.subnet.prefix - b.subnet.prefix)[0]
  const who = widest === undefined ? '' : ` (the largest is ${widest.text})`
  return new CodedError(
    'resource-exhausted',
    `could not find an available, non-overlapping address pool: no /${prefix} of ${place} is free, because networks and manager routes overlap it${who}; remove unused networks, specify --subnet, or change the pool with "agent swarm update --default-addr-pool CIDR"`,
  )
}

/**
 * Returns the first subnet in the pool that does not overlap any subnet in use. The search starts
 * at `fromValue`.
 */
export function firstFree(
  pool: Cidr,
  options: {
    readonly prefix: number
    readonly obstacles: readonly Pick<Obstacle, 'subnet'>[]
    readonly fromValue: bigint
  },
): Cidr | undefined {
  const { prefix, obstacles, fromValue } = options
  const size = 1n << BigInt(ipBits(pool.ip.version) - prefix)
  const alignUp = (value: bigint): bigint => ((value + size - 1n) / size) * size
  const busy = obstacles
    .filter(({ subnet }) => overlaps(subnet, pool))
    .map(({ subnet }) => ({ first: firstIp(subnet).value, last: lastIp(subnet).value }))
    .sort((a, b) => (a.first < b.first ? -1 : a.first > b.first ? 1 : 0))
  let at = alignUp(firstIp(pool).value)
  if (fromValue > at) at = alignUp(fromValue)
  for (const { first, last } of busy) {
    if (last < at) continue
    if (first >= at + size) break
    at = alignUp(last + 1n)
  }
  if (at + size - 1n > lastIp(pool).value) return undefined
  return { ip: { version: pool.ip.version, value: at }, prefix }
}

/**
 * Returns the network with the highest VNI. That network is the newest, because VNIs increase until
 * they run out.
 */
function newestNetwork(view: View): Network | undefined {
  return view.all('network').reduce<Network | undefined>((newest, network) => {
    return (network.vni ?? 0) > (newest?.vni ?? 0) ? network : newest
  }, undefined)
}

function allocateVni(view: View, spec: NetworkSpec): number {
  const taken = new Map(view.all('network').map(({ vni = 0, spec: { name } }) => [vni, name]))
  const asked = spec.driver.options[vniOption]
  if (asked !== undefined) {
    const other = taken.get(Number(asked))
    if (other === undefined) return Number(asked)
    throw new CodedError(
      'invalid-argument',
      `--opt ${vniOption}=${asked}: this ID is already used by network ${other}`,
    )
  }
  let next = vniFirst
  for (const vni of taken.keys()) next = Math.max(next, vni + 1)
  for (const { networks } of view.all('task')) {
    for (const { vni = 0 } of networks) next = Math.max(next, vni + 1)
  }
  if (next <= vniMax) return next
  for (let vni = vniFirst; vni <= vniMax; vni++) if (!taken.has(vni)) return vni
  throw new CodedError('resource-exhausted', 'all 16 million network IDs (VNIs) are in use')
}

/**
 * Returns the subnet's configuration, including its gateway. If no gateway was requested, the first
 * host address is used.
 */
function withGateway(subnet: Cidr, { range, gateway, reserved }: IpamConfig): IpamConfig {
  const asked = gateway === undefined ? undefined : parseIp(gateway)
  const ip = asked ?? offsetIp(firstIp(subnet), 1) ?? firstIp(subnet)
  const isV4 = subnet.ip.version === 4
  if (sameIp(ip, firstIp(subnet)) || (isV4 && sameIp(ip, lastIp(subnet)))) {
    throw new CodedError(
      'invalid-argument',
      `ipam configuration: gateway ${formatIp(ip)} is the ${sameIp(ip, firstIp(subnet)) ? 'network' : 'broadcast'} address of subnet ${formatCidr(subnet)}`,
    )
  }
  return {
    subnet: formatCidr(subnet),
    ...defined({ range }),
    gateway: formatIp(ip),
    ...defined({ reserved }),
  }
}
