// Preserves the client's source address, so that a container sees the real client although the
// agent proxies the connection.
//
//   client 203.0.113.7 ==> [port] ... [last hop] ==from 203.0.113.7==> container
//                                        ^                               |
//                                        +--- replies, via its gateway --+
//
// The last hop binds to the client's address with IP_TRANSPARENT. The container replies through its
// gateway, which is this node. An nftables rule marks the packets that belong to a transparent
// socket, and a policy route delivers the marked packets locally instead of forwarding them:
//
//   nft   iifname BRIDGE  socket transparent 1  meta mark set mark | BIT
//   rule  iif BRIDGE  fwmark BIT/BIT  lookup 21323        table 21323: local default dev lo
//
// This method cannot work if the replies bypass the gateway. Replies bypass it if the client is on
// loopback or in one of the container's subnets. Such a connection uses the node's own address, and
// a counter records the reason. The rules are removed on shutdown. After a crash, the agent finds
// the remaining rules by name.

import {
  type Cidr,
  containsIp,
  formatIp,
  type Ip,
  parseCidr,
  parseIp,
} from '../../core/base/address.ts'
import { reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { Netlink } from '../linux/netlink/netlink.ts'
import { inputInterface, setPacketMark, transparentSocket } from '../linux/netlink/nft-match.ts'
import { countRules, type NftOperation, runNft } from '../linux/netlink/nftables.ts'
import { hasErrno } from '../native/ffi.ts'

/** Why a task sees the node's address instead of its client's. */
export const hiddenReasons = {
  loopback: 'the client is on loopback',
  'same-network':
    'the client is in a container network on this node, so responses would bypass the proxy',
  'other-family': 'the client and the task use different IP versions',
  'no-way-back': "the task's network has no return route to external clients",
  unsupported: 'this node cannot preserve client addresses; see its log or `agent info`',
} as const

export type HiddenReason = keyof typeof hiddenReasons

/**
 * The source address for a connection to a task, or the reason why the node's own address must be
 * used.
 */
export type SourceChoice = { readonly from: string } | { readonly hidden: HiddenReason }

export interface ClientAddresses {
  /**
   * Sets the addresses of this node's tasks, and creates the routes that deliver the tasks' replies
   * to the agent.
   */
  readonly setTargets: (targets: readonly string[]) => void
  readonly sourceFor: (client: string, target: string) => SourceChoice
  /**
   * Records that a task answers connections from the node's address, but does not answer
   * connections from the client's address. For the next minute, connections to that task use the
   * node's address as their source.
   */
  readonly noteNoReturnRoute: (target: string) => void
  /**
   * Recreates the nftables and routing rules if another program has removed any of them. Returns
   * false if none were missing.
   */
  readonly repair: () => boolean
  /** Removes the rules. */
  readonly close: () => void
}

const tableName = 'skep-ingress'
/** The number of the routing table, chosen so that other programs are unlikely to use it. */
const routeTable = 21_323
/**
 * This priority places our routing rule before the catch-all rules of VPNs. VPN traffic is not
 * affected, because our rule matches only packets that come from a container bridge and carry our
 * mark.
 */
const rulePriority = 1_000
/**
 * A bit of the packet mark that Kubernetes, Calico, Cilium, Tailscale and WireGuard do not use by
 * default.
 */
const defaultMarkBit = 0x2000
const loopbackIndex = 1
/**
 * Matches the container bridges of Docker, of the embedded runtime and of overlay networks. A
 * bridge with a custom name (dockerd --bridge, com.docker.network.bridge.name) is recognized as
 * soon as a task is attached to it.
 */
const containerBridges = /^(docker\d+|br-[0-9a-f]{12}|docker_gwbridge|skep\d+|sk-[0-9a-z]+)$/
/**
 * The list of container subnets is read again when a new client arrives and the cached list is
 * older than this.
 */
const subnetsMsMax = 10_000
const noReturnRouteMs = 60_000
/** The maximum number of client addresses for which the result of the subnet check is cached. */
const clientsMax = 4_096

export function createClientAddresses(options: {
  readonly log: Log
  readonly nowMs: () => number
  /** The single bit of the packet mark that identifies replies to clients. */
  readonly markBit?: number
}): ClientAddresses {
  return new TransparentAddresses(options).port()
}

class TransparentAddresses {
  readonly #log: Log
  readonly #nowMs: () => number
  readonly #markBit: number
  /**
   * The addresses of this node's tasks. It is undefined until the first call of `setTargets`. That
   * call must also remove the kernel rules that an earlier run of the agent left behind.
   */
  #targets: ReadonlySet<string> | undefined
  /**
   * The addresses of the tasks whose replies can be routed back to the agent. An address is listed
   * once the rules for the task's bridge are installed.
   */
  #ready: ReadonlySet<string> = new Set()
  /** The bridges for which rules are installed. */
  #bridges: readonly string[] | undefined
  /**
   * The number of rules and routes that were installed. `#repair` compares it with the current
   * number.
   */
  #ruleCount = 0
  /** The subnets of the containers on this node. */
  #subnets: readonly Cidr[] = []
  #subnetsAtMs = 0
  readonly #near = new Map<string, boolean>()
  readonly #noReturnUntil = new Map<string, number>()
  #failure: string | undefined

  constructor(options: { log: Log; nowMs: () => number; markBit?: number }) {
    this.#log = options.log
    this.#nowMs = options.nowMs
    this.#markBit = options.markBit ?? defaultMarkBit
  }

  port(): ClientAddresses {
    return {
      setTargets: (targets) => this.#setTargets(new Set(targets)),
      sourceFor: (client, target) => this.#sourceFor(client, target),
      noteNoReturnRoute: (target) => {
        this.#log('warn', 'ingress.no-way-back', { target, reason: hiddenReasons['no-way-back'] })
        this.#noReturnUntil.set(target, this.#nowMs() + noReturnRouteMs)
      },
      repair: () => this.#repair(),
      close: () => this.#close(),
    }
  }

  #setTargets(targets: ReadonlySet<string>): void {
    const isNews = targets.size !== this.#targets?.size || [...targets].some(this.#isUnready)
    if (!isNews) return
    this.#targets = targets
    for (const target of this.#noReturnUntil.keys())
      if (!targets.has(target)) this.#noReturnUntil.delete(target)
    this.#attempt(() => {
      const links = this.#readSubnets()
      const behind = [...targets].flatMap((target) => {
        const ip = parseIp(target)
        const link = ip && links.find(({ subnet }) => containsIp(subnet, ip))
        return link === undefined || link.isLoopback ? [] : [{ target, bridge: link.name }]
      })
      // A task that has been removed from the ingress table may still be sending responses, so the
      // rules for its bridge are kept.
      const kept = (this.#bridges ?? []).filter((name) => links.some((link) => link.name === name))
      const bridges = [...new Set([...kept, ...behind.map(({ bridge }) => bridge)])].sort()
      if (bridges.join() !== this.#bridges?.join()) this.#setRules(bridges)
      this.#bridges = bridges
      this.#noteSubnets(links)
      this.#ready = new Set(behind.map(({ target }) => target))
    })
  }

  readonly #isUnready = (target: string): boolean => !this.#ready.has(target)

  #sourceFor(client: string, target: string): SourceChoice {
    const address = client.startsWith('::ffff:') ? client.slice(7) : client
    if (address.startsWith('127.') || address === '::1') return { hidden: 'loopback' }
    if (address.includes(':') !== target.includes(':')) return { hidden: 'other-family' }
    if (this.#failure !== undefined) return { hidden: 'unsupported' }
    if (!this.#ready.has(target)) return { hidden: 'no-way-back' }
    if (this.#isNear(address)) return { hidden: 'same-network' }
    const untilMs = this.#noReturnUntil.get(target)
    if (untilMs !== undefined) {
      if (this.#nowMs() < untilMs) return { hidden: 'no-way-back' }
      this.#noReturnUntil.delete(target)
    }
    return { from: address }
  }

  #isNear(address: string): boolean {
    const known = this.#near.get(address)
    if (known !== undefined) return known
    if (this.#nowMs() - this.#subnetsAtMs > subnetsMsMax) this.#attempt(() => this.#readSubnets())
    const ip = parseIp(address)
    const isNear =
      ip === undefined || isLinkLocal(ip) || this.#subnets.some((subnet) => containsIp(subnet, ip))
    if (this.#near.size >= clientsMax) this.#near.clear()
    this.#near.set(address, isNear)
    return isNear
  }

  #readSubnets(): readonly LinkSubnet[] {
    const links = readLinkSubnets()
    this.#noteSubnets(links)
    this.#subnetsAtMs = this.#nowMs()
    return links
  }

  #noteSubnets(links: readonly LinkSubnet[]): void {
    const isOfContainers = ({ name }: LinkSubnet): boolean =>
      containerBridges.test(name) || this.#bridges?.includes(name) === true
    this.#subnets = links.filter(isOfContainers).map(({ subnet }) => subnet)
    this.#near.clear()
  }

  /**
   * Runs `act`. A failure is logged only once. After a failure, connections use the node's address
   * as their source.
   */
  #attempt(act: () => void): void {
    try {
      act()
      this.#failure = undefined
    } catch (error) {
      const reason = reasonOf(error)
      if (reason !== this.#failure) this.#log('warn', 'ingress.clients-hidden', { reason })
      this.#failure = reason
      this.#ready = new Set()
    }
  }

  #setRules(bridges: readonly string[]): void {
    setRules(bridges, this.#markBit)
    this.#ruleCount = bridges.length === 0 ? 0 : countAll()
  }

  #repair(): boolean {
    if (this.#ruleCount === 0 || countAll() >= this.#ruleCount) return false
    this.#attempt(() => this.#setRules(this.#bridges ?? []))
    return true
  }

  #close(): void {
    if (this.#bridges === undefined || this.#bridges.length === 0) return
    this.#attempt(() => this.#setRules([]))
    this.#bridges = []
  }
}

interface LinkSubnet {
  readonly name: string
  readonly isLoopback: boolean
  readonly subnet: Cidr
}

function readLinkSubnets(): readonly LinkSubnet[] {
  const netlink = new Netlink()
  try {
    const addresses = netlink.addresses()
    // Only network interfaces with an IP address are queried. This saves many queries, because
    // every container adds an interface and most of those interfaces have no address.
    const indexes = new Set(
      addresses.filter(({ scope }) => scope !== 'link').map(({ index }) => index),
    )
    const links = new Map([...indexes].map((index) => [index, netlink.link(index)]))
    return addresses.flatMap(({ index, cidr }) => {
      const [link, subnet] = [links.get(index), parseCidr(cidr)]
      if (link === undefined || subnet === undefined) return []
      return [{ name: link.name, isLoopback: link.isLoopback, subnet }]
    })
  } finally {
    netlink.close()
  }
}

/**
 * Reports whether the address is link-local (fe80::/10). Such an address can mean a different host
 * on each network interface.
 */
function isLinkLocal({ version, value }: Ip): boolean {
  return version === 6 && value >> 118n === 0x3fan
}

/**
 * Installs the rules that route replies from these bridges back to the agent. Skep's rules for all
 * other bridges are removed, including those from an earlier run of the agent.
 */
function setRules(bridges: readonly string[], bit: number): void {
  const netlink = new Netlink()
  try {
    const isThere = netlink.rules().some((rule) => rule.table === routeTable)
    if (bridges.length === 0 && !isThere) return
    if (bridges.length > 0) runNft(markOperations(bridges, bit))
    for (const version of [4, 6] as const) setReturnRoutes(netlink, { version, bridges, bit })
    if (bridges.length === 0) runNft(markOperations([], bit))
  } finally {
    netlink.close()
  }
}

/** Counts the existing rules and routes of the kinds that `setRules` creates. */
function countAll(): number {
  const netlink = new Netlink()
  try {
    const rules = netlink.rules().filter(({ table }) => table === routeTable)
    const routes = netlink.routes({ table: routeTable })
    return rules.length + routes.length + countRules([{ family: 'inet', table: tableName }])
  } finally {
    netlink.close()
  }
}

function markOperations(bridges: readonly string[], bit: number): readonly NftOperation[] {
  const table = { family: 'inet', table: tableName } as const
  const chain = { ...table, chain: 'back' }
  const base = { type: 'filter', hook: 'prerouting', priority: -150 } as const
  // The table is added first, because deleting a table that does not exist would fail.
  const anew = [
    { type: 'add-table', ...table },
    { type: 'delete-table', ...table },
  ] as const
  if (bridges.length === 0) return anew
  return [
    ...anew,
    { type: 'add-table', ...table },
    { type: 'add-chain', ...chain, base },
    ...bridges.map((bridge) => ({
      type: 'add-rule' as const,
      ...chain,
      expressions: [...inputInterface(bridge), ...transparentSocket, ...setPacketMark(bit, bit)],
    })),
  ]
}

function setReturnRoutes(
  netlink: Netlink,
  way: { readonly version: 4 | 6; readonly bridges: readonly string[]; readonly bit: number },
): void {
  const { version, bridges, bit } = way
  const destination = formatIp({ version, value: 0n }).concat('/0')
  const route = { destination, type: 'local', index: loopbackIndex, table: routeTable } as const
  const found = netlink
    .rules()
    .filter((rule) => rule.table === routeTable && rule.version === version)
  const isRight = (rule: (typeof found)[number]): boolean =>
    bridges.includes(rule.inputInterface ?? '') && rule.mark === bit && rule.markMask === bit
  const right = found.filter(isRight)
  try {
    if (bridges.length > 0) netlink.addRoute(route)
    for (const inputInterface of bridges) {
      if (right.some((rule) => rule.inputInterface === inputInterface)) continue
      const mark = { mark: bit, markMask: bit }
      netlink.addRule({
        version,
        table: routeTable,
        priority: rulePriority,
        inputInterface,
        ...mark,
      })
    }
    for (const rule of found) if (!isRight(rule)) netlink.removeRule(rule)
    if (bridges.length === 0 && found.length > 0) netlink.removeRoute(route)
  } catch (error) {
    // A kernel without IPv6 has no IPv6 clients, so it needs no route for replies to them.
    if (version === 4 || !hasErrno(error, 'EAFNOSUPPORT', 'ENOTSUP', 'ENODEV')) throw error
  }
}
