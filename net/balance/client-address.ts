// Client addresses: how a container sees who asked, though we stand in between.
//
//   client 203.0.113.7 ==> [port] ... [last hop] ==from 203.0.113.7==> container
//                                        ^                               |
//                                        +--- its answers, by its gateway +
//
// The last hop binds an address that is not this node's (IP_TRANSPARENT). The container answers to
// it by its gateway, which is this node; there a rule marks what belongs to such a socket, and a
// policy route for that mark and that bridge says "it is for us" instead of sending it on:
//
//   nft   iifname BRIDGE  socket transparent 1  meta mark set mark | BIT
//   rule  iif BRIDGE  fwmark BIT/BIT  lookup 21323        table 21323: local default dev lo
//
// It cannot be where the answer would not come by: from a client in a subnet that the container is
// in too, or on loopback. Then the connection comes from the node's own address, and is counted
// with the reason. The rules are found again by their names after a crash, and removed at the end.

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
    'the client is in a container network of the node, and would be answered directly',
  'other-family': 'the client came by IPv6 and the task has an IPv4 address only, or the reverse',
  'no-way-back': "the task's network has no way to clients outside",
  unsupported: 'this node cannot do it: see its log, or `info`',
} as const

export type HiddenReason = keyof typeof hiddenReasons

/** The address that a connection to a task is to come from, or why it is the node's own. */
export type SourceChoice = { readonly from: string } | { readonly hidden: HiddenReason }

export interface ClientAddresses {
  /** The addresses of this node's tasks; makes the ways back from them. */
  readonly setTargets: (targets: readonly string[]) => void
  readonly sourceFor: (client: string, target: string) => SourceChoice
  /** It answered the node's own address and not the client's: no more of those for a while. */
  readonly noteNoReturnRoute: (target: string) => void
  /** Writes them again where another program has removed some; false where none was missing. */
  readonly repair: () => boolean
  /** Removes the rules. */
  readonly close: () => void
}

const tableName = 'skep-ingress'
/** Of routes; nobody else's, we hope. */
const routeTable = 21_323
/** Before the rules of VPNs for all packets: ours names a bridge and a mark of our own. */
const rulePriority = 1_000
/** A bit that Kubernetes, Calico, Cilium, Tailscale and WireGuard leave alone by default. */
const defaultMarkBit = 0x2000
const loopbackIndex = 1
/**
 * Bridges of containers: the engine's, the embedded runtime's, those of overlay networks. People give others names of
 * their own (dockerd --bridge, com.docker.network.bridge.name): these count once a task is behind them.
 */
const containerBridges = /^(docker\d+|br-[0-9a-f]{12}|docker_gwbridge|skep\d+|sk-[0-9a-z]+)$/
/** Subnets are read anew that often, if somebody new comes. */
const subnetsMsMax = 10_000
const noReturnRouteMs = 60_000
/** Clients whose case is remembered. */
const clientsMax = 4_096

export function createClientAddresses(options: {
  readonly log: Log
  readonly nowMs: () => number
  /** A single bit of packets' marks. */
  readonly markBit?: number
}): ClientAddresses {
  return new TransparentAddresses(options).port()
}

class TransparentAddresses {
  readonly #log: Log
  readonly #nowMs: () => number
  readonly #markBit: number
  /** Undefined before the first table: an earlier agent may have left rules. */
  #targets: ReadonlySet<string> | undefined
  /** Targets that answers come back from, by a bridge with rules. */
  #ready: ReadonlySet<string> = new Set()
  /** Those with rules. */
  #bridges: readonly string[] | undefined
  /** Rules and routes for them, as they were made. */
  #ruleCount = 0
  /** Of containers on this node. */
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
      // A task that left the table may still have answers to give: its bridge keeps its rules.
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

  /** A failure is logged once; from then on connections come from the node's address. */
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
    // Not all links: each container has one, mostly without an address.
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

/** fe80::/10 means another host on each link. */
function isLinkLocal({ version, value }: Ip): boolean {
  return version === 6 && value >> 118n === 0x3fan
}

/** The rules for these bridges, and for no others; also those of an earlier agent are gone then. */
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

/** All that `setRules` makes. */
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
  // Added first, so that there is one to be removed.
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
    // A kernel without IPv6 has no clients that need it.
    if (version === 4 || !hasErrno(error, 'EAFNOSUPPORT', 'ENOTSUP', 'ENODEV')) throw error
  }
}
