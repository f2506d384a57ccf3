// Overlay links: the kernel's side of an overlay network on this node.
//
//   veth of a container --+
//   veth of a container --+-- sk-NETWORK (bridge) --+-- st-NETWORK (TAP) -- data plane
//                             gateway addresses
//
// The bridge answers ARP and neighbour solicitations for containers of other nodes by itself, out of its
// permanent neighbour entries, and knows by permanent forwarding entries which frames go into the
// TAP; unknown ones go nowhere. Both outlive the agent and the engine, and so does the TAP: whoever
// comes next finds them by their names.

import type { NetworkId } from '../../core/base/id.ts'
import type { OverlayEndpoint } from '../../core/dispatch/overlay.ts'
import { linuxFeatures } from '../../net/linux/features.ts'
import type { Link } from '../../net/linux/netlink/link.ts'
import { Netlink } from '../../net/linux/netlink/netlink.ts'
import { notOutputInterface, sourceIp } from '../../net/linux/netlink/nft-match.ts'
import { countRules, runNft } from '../../net/linux/netlink/nftables.ts'
import { setSysctl } from '../../net/linux/sysctl.ts'
import { openTap, type Tap } from '../../net/linux/tap.ts'
import { closeFd } from '../../net/native/ffi.ts'

export interface OverlayLinks {
  /**
   * Makes the links of a network, or takes over those that stand. Throws the kernel's error; what
   * was made by then is found by the next try.
   */
  readonly create: (plan: LinksPlan) => { readonly links: NetworkLinks; readonly wasThere: boolean }
  /** Removes the links of all networks but those with these bridges. */
  readonly removeOthers: (bridges: ReadonlySet<string>) => void
  readonly close: () => void
}

export interface LinksPlan {
  readonly id: NetworkId
  readonly mtu: number
  /** Its IPv6 subnets, CIDR. */
  readonly subnets6: readonly string[]
  /** Nothing leaves it for the outside. */
  readonly isInternal: boolean
}

/** The links of one network. */
export interface NetworkLinks {
  /** Given away: the data plane closes it. */
  readonly tap: Tap
  /** Containers on other nodes: all of them. Entries of others are removed. */
  readonly setRemotes: (endpoints: readonly OverlayEndpoint[]) => void
  /** Puts back what other programs have taken; undefined where a link itself is gone. */
  readonly repair: () => 'whole' | 'repaired' | undefined
  /** Removes the links. */
  readonly remove: () => void
}

/** How much of a network's id its links are called by: a name has 15 bytes. */
const idLength = 10
const bridgeNames = new RegExp(`^sk-[0-9a-z]{${idLength}}$`)

/** Name of a network's bridge. */
export function bridgeName(id: NetworkId): string {
  return `sk-${id.slice(0, idLength)}`
}

/** True for a link that is ours: no network of the node's own. */
export function isOverlayLink(name: string): boolean {
  return bridgeNames.test(name)
}

function tapName(bridge: string): string {
  return bridge.replace(/^sk-/, 'st-')
}

/** The links of this network namespace; netlink is opened at the first use. */
export function createOverlayLinks(): OverlayLinks {
  let opened: Netlink | undefined
  const netlink = (): Netlink => {
    opened ??= new Netlink()
    return opened
  }
  return {
    create: (plan) => create(netlink(), plan),
    removeOthers: (bridges) => {
      for (const { name } of netlink().links({ kind: 'bridge' })) {
        if (isOverlayLink(name) && !bridges.has(name)) removeLinks(netlink(), name)
      }
    },
    close: () => opened?.close(),
  }
}

function create(
  netlink: Netlink,
  plan: LinksPlan,
): { readonly links: NetworkLinks; readonly wasThere: boolean } {
  const { id, mtu } = plan
  const name = bridgeName(id)
  const found = netlink.link(name)
  const bridge = found ?? makeBridge(netlink, plan)
  // Or a container could announce itself to this host as its router.
  setSysctl(`net/ipv6/conf/${name}/accept_ra`, '0')
  const tap = openTap({ name: tapName(name), mtu, isPersistent: true })
  try {
    attachTap(netlink, { bridge, tap })
  } catch (error) {
    closeFd(tap.fd)
    throw error
  }
  const masked = plan.isInternal ? [] : plan.subnets6
  if (masked.length > 0) masquerade6(name, masked)
  const remotes = new Remotes(netlink, { bridge: bridge.index, port: tap.index })
  const links: NetworkLinks = {
    tap,
    setRemotes: (endpoints) => remotes.set(endpoints),
    repair: () => {
      const [here, port] = [netlink.link(bridge.index), netlink.link(tap.index)]
      if (here?.name !== name || port?.name !== tap.name) return undefined
      const changes = [
        setSysctl(`net/ipv6/conf/${name}/accept_ra`, '0'),
        masked.length > 0 && repairMasquerade6(name, masked),
        repairLinks(netlink, { bridge: here, port, tap }),
        // Last: with a link that is switched off its entries go.
        remotes.repair(),
      ]
      return changes.includes(true) ? 'repaired' : 'whole'
    },
    remove: () => removeLinks(netlink, name),
  }
  return { links, wasThere: found !== undefined }
}

/** False where both were up and joined. */
function repairLinks(
  netlink: Netlink,
  { bridge, port, tap }: { readonly bridge: Link; readonly port: Link; readonly tap: Tap },
): boolean {
  if (bridge.isUp && port.isUp && port.master === bridge.index) return false
  netlink.setLink({ index: bridge.index, isUp: true })
  attachTap(netlink, { bridge, tap })
  return true
}

/** Before the engine adopts it and gives it the gateway's addresses. */
function makeBridge(netlink: Netlink, { id, subnets6 }: LinksPlan): Link {
  const name = bridgeName(id)
  // Without one of its own a bridge takes its ports' lowest, and another with every container.
  const bridge = netlink.addBridge({ name, mac: bridgeMac(id), hasMulticastSnooping: false })
  // Every node has the gateway's addresses and fe80::1, and none of them is a duplicate.
  setSysctl(`net/ipv6/conf/${name}/accept_dad`, '0')
  // It would look for routers and neighbours that are not there.
  if (subnets6.length === 0) setSysctl(`net/ipv6/conf/${name}/disable_ipv6`, '1')
  netlink.setLink({ index: bridge.index, isUp: true })
  return bridge
}

function attachTap(netlink: Netlink, { bridge, tap }: { bridge: Link; tap: Tap }): void {
  const { index } = tap
  setSysctl(`net/ipv6/conf/${tap.name}/disable_ipv6`, '1')
  if (netlink.link(index)?.master !== bridge.index) {
    netlink.setLink({ index, master: bridge.index })
  }
  netlink.setBridgePort({
    index,
    hasLearning: false,
    hasFlood: false,
    // The data plane sorts them: most of what is broadcast must not cross.
    hasBroadcastFlood: true,
    hasMulticastFlood: true,
    hasNeighborSuppress: true,
  })
  netlink.setLink({ index, isUp: true })
}

/**
 * Engines before 27 leave IPv6 as it is: what leaves the overlay by this node must then bear the
 * node's own address, or no answer comes. One table for each network; it is made anew each time.
 */
function masquerade6(bridge: string, subnets: readonly string[]): void {
  const table = { family: 'ip6', table: bridge } as const
  const chain = { ...table, chain: 'out' }
  const base = { type: 'nat', hook: 'postrouting', priority: 100 } as const
  runNft([
    { type: 'add-table', ...table },
    { type: 'delete-table', ...table },
    { type: 'add-table', ...table },
    { type: 'add-chain', ...chain, base },
    ...subnets.map((subnet) => ({
      type: 'add-rule' as const,
      ...chain,
      expressions: [
        ...sourceIp(subnet),
        ...notOutputInterface(bridge),
        { type: 'masquerade' as const },
      ],
    })),
  ])
}

/** False where all were there. */
function repairMasquerade6(bridge: string, subnets: readonly string[]): boolean {
  if (countRules([{ family: 'ip6', table: bridge }]) >= subnets.length) return false
  masquerade6(bridge, subnets)
  return true
}

function removeMasquerade6(bridge: string): void {
  const table = { family: 'ip6', table: bridge } as const
  // Added first, so that there is one to be removed.
  runNft([
    { type: 'add-table', ...table },
    { type: 'delete-table', ...table },
  ])
}

function removeLinks(netlink: Netlink, bridge: string): void {
  // No table is missed: where the kernel has none, none was made.
  if (linuxFeatures().hasNftables) removeMasquerade6(bridge)
  netlink.removeLink(tapName(bridge))
  netlink.removeLink(bridge)
}

/** Locally administered, the same at each start; two bytes of it say whose it is. */
function bridgeMac(id: NetworkId): string {
  const bytes = Buffer.alloc(4)
  for (const [at, character] of [...id].entries()) {
    bytes.writeUInt32BE(
      (Math.imul(bytes.readUInt32BE(0), 31) + character.charCodeAt(0) + at) >>> 0,
      0,
    )
  }
  return ['06', '53', ...[...bytes].map((byte) => byte.toString(16).padStart(2, '0'))].join(':')
}

/** The kernel's entries for the containers on other nodes. */
class Remotes {
  readonly #netlink: Netlink
  readonly #bridge: number
  readonly #port: number
  /** Address -> MAC, as the kernel has them. */
  #neighbors: ReadonlyMap<string, string> = new Map()
  #macs: ReadonlySet<string> = new Set()
  #endpoints: readonly OverlayEndpoint[] = []

  constructor(netlink: Netlink, links: { readonly bridge: number; readonly port: number }) {
    this.#netlink = netlink
    this.#bridge = links.bridge
    this.#port = links.port
    // What an earlier agent has written.
    this.#read()
  }

  #read(): void {
    const known = this.#netlink
      .neighbors(this.#bridge)
      .filter(({ isPermanent, mac }) => isPermanent && mac !== undefined)
    this.#neighbors = new Map(known.map(({ ip, mac = '' }) => [ip, mac]))
    const entries = this.#netlink.fdb(this.#bridge).filter(({ index }) => index === this.#port)
    const written = entries.filter(({ isStatic, isOwn }) => isStatic && !isOwn)
    this.#macs = new Set(written.map(({ mac }) => mac))
  }

  /** Writes again what somebody has removed; false where nothing was missing. */
  repair(): boolean {
    const countOf = (): number => this.#neighbors.size + this.#macs.size
    const count = countOf()
    if (count === 0) return false
    this.#read()
    if (countOf() >= count) return false
    this.set(this.#endpoints)
    return true
  }

  set(endpoints: readonly OverlayEndpoint[]): void {
    this.#endpoints = endpoints
    const neighbors = new Map(
      endpoints.flatMap(({ addresses, mac }) => addresses.map((ip) => [ip, mac] as const)),
    )
    const macs = new Set(endpoints.map(({ mac }) => mac))
    const [index, port] = [this.#bridge, this.#port]
    for (const ip of this.#neighbors.keys()) {
      if (!neighbors.has(ip)) this.#netlink.removeNeighbor({ index, ip })
    }
    for (const mac of this.#macs) {
      if (!macs.has(mac)) this.#netlink.removeFdb({ index: port, mac })
    }
    const fresh = [...macs].filter((mac) => !this.#macs.has(mac))
    this.#netlink.setFdbs(fresh.map((mac) => ({ index: port, mac })))
    const changed = [...neighbors].filter(([ip, mac]) => this.#neighbors.get(ip) !== mac)
    this.#netlink.setNeighbors(changed.map(([ip, mac]) => ({ index, ip, mac })))
    this.#neighbors = neighbors
    this.#macs = macs
  }
}
