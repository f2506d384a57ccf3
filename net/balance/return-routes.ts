// Routes the replies of containers back to the proxy that has connected from a client's address
// (client-address.ts). An nftables rule marks the packets that belong to a transparent socket, and a
// policy route delivers the marked packets locally instead of forwarding them:
//
//   nft   iifname BRIDGE  socket transparent 1  meta mark set mark | BIT
//   rule  iif BRIDGE  fwmark BIT/BIT  lookup 21323        table 21323: local default dev lo
//
// The rules need CAP_NET_ADMIN, so the agent installs them for the traffic process. They outlive the
// agent, and the next agent finds them by name.

import { containsIp, formatIp, parseIp } from '../../core/base/address.ts'
import { reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { type Netlink, withNetlink } from '../linux/netlink/netlink.ts'
import { inputInterface, setPacketMark, transparentSocket } from '../linux/netlink/nft-match.ts'
import { countRules, type NftOperation, runNft, writeTables } from '../linux/netlink/nftables.ts'
import { hasErrno } from '../native/ffi.ts'
import { noReturnPaths, type ReturnPaths, readLinkSubnets } from './client-address.ts'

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

export class ReturnRoutes {
  /** The object is replaced whenever the paths change. */
  paths: ReturnPaths = noReturnPaths
  readonly #log: Log
  readonly #markBit: number
  /**
   * The number of this node's task addresses. It is undefined until the first call of `setTargets`,
   * which must also remove the rules that an earlier run of the agent left behind.
   */
  #targetCount: number | undefined
  /** The bridges for which rules are installed. */
  #bridges: readonly string[] | undefined
  /** The number of rules and routes that were installed, which `repair` compares with the current number. */
  #ruleCount = 0
  #failure: string | undefined

  /** `markBit` is the single bit of the packet mark that identifies replies to clients. */
  constructor(options: { readonly log: Log; readonly markBit?: number }) {
    this.#log = options.log
    this.#markBit = options.markBit ?? defaultMarkBit
  }

  /** Creates the routes for the replies of the tasks at these addresses. */
  setTargets(targets: ReadonlySet<string>): void {
    const ready = new Set(this.paths.ready)
    if (targets.size === this.#targetCount && [...targets].every((one) => ready.has(one))) return
    this.#targetCount = targets.size
    this.#attempt(() => {
      const links = readLinkSubnets()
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
      this.paths = { ready: behind.map(({ target }) => target), bridges, isFailed: false }
    })
  }

  /** Recreates the rules if another program has removed any. Returns false if none were missing. */
  repair(): boolean {
    if (this.#ruleCount === 0 || countAll() >= this.#ruleCount) return false
    this.#attempt(() => this.#setRules(this.#bridges ?? []))
    return true
  }

  /** Removes the rules, including those of an earlier run of the agent. */
  remove(): void {
    this.#targetCount = undefined
    this.paths = noReturnPaths
    if (this.#bridges?.length !== 0) this.#attempt(() => this.#setRules([]))
  }

  /** A failure is logged only once. Connections then use the node's address as their source. */
  #attempt(act: () => void): void {
    try {
      act()
      this.#failure = undefined
    } catch (error) {
      const reason = reasonOf(error)
      if (reason !== this.#failure) this.#log('warn', 'ingress.clients-hidden', { reason })
      this.#failure = reason
      this.paths = { ...noReturnPaths, isFailed: true }
    }
  }

  #setRules(bridges: readonly string[]): void {
    this.#ruleCount = setRules(bridges, this.#markBit)
    this.#bridges = bridges
  }
}

/**
 * Installs the rules that route replies from these bridges back to the agent. Skep's rules for all
 * other bridges are removed, including those from an earlier run of the agent. Returns the number
 * of rules and routes that must now exist.
 */
function setRules(bridges: readonly string[], bit: number): number {
  return withNetlink((netlink) => {
    const isThere = netlink.rules().some((rule) => rule.table === routeTable)
    if (bridges.length === 0 && !isThere) return 0
    let count = bridges.length > 0 ? writeTables(markOperations(bridges, bit)) : 0
    for (const version of [4, 6] as const)
      count += setReturnRoutes(netlink, { version, bridges, bit })
    if (bridges.length === 0) runNft(markOperations([], bit))
    return count
  })
}

/** Counts the existing rules and routes of the kinds that `setRules` creates. */
function countAll(): number {
  return withNetlink((netlink) => {
    const rules = netlink.rules().filter(({ table }) => table === routeTable)
    const routes = netlink.routes({ table: routeTable })
    return rules.length + routes.length + countRules([{ family: 'inet', table: tableName }])
  })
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

/** Returns the number of rules and routes that must now exist for this IP version. */
function setReturnRoutes(
  netlink: Netlink,
  way: { readonly version: 4 | 6; readonly bridges: readonly string[]; readonly bit: number },
): number {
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
    return bridges.length === 0 ? 0 : bridges.length + 1
  } catch (error) {
    // A kernel without IPv6 has no IPv6 clients, so it needs no route for replies to them.
    if (version === 4 || !hasErrno(error, 'EAFNOSUPPORT', 'ENOTSUP', 'ENODEV')) throw error
    return 0
  }
}
