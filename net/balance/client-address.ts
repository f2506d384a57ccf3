// Preserves the client's source address, so that a container sees the real client although
// Skep proxies the connection.
//
//   client 203.0.113.7 ==> [port] ... [last hop] ==from 203.0.113.7==> container
//                                        ^                               |
//                                        +--- replies, via its gateway --+
//
// The last hop binds to the client's address with IP_TRANSPARENT. The container replies through its
// gateway, which is this node, and return-routes.ts delivers those replies to the socket.
//
// This method cannot work if the replies bypass the gateway. Replies bypass it if the client is on
// loopback or in one of the container's subnets. Such a connection uses the node's own address, and
// a counter records the reason.

import { type Cidr, containsIp, type Ip, parseCidr, parseIp } from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { withNetlink } from '../linux/netlink/netlink.ts'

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

/** The result of installing the routes for replies (return-routes.ts). */
export interface ReturnPaths {
  /** The addresses of the tasks whose replies are routed back. */
  readonly ready: readonly string[]
  /** The bridges that have rules. */
  readonly bridges: readonly string[]
  readonly isFailed: boolean
}

export const noReturnPaths: ReturnPaths = { ready: [], bridges: [], isFailed: false }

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

export class ClientAddresses {
  readonly #log: Log
  readonly #nowMs: () => number
  #paths = noReturnPaths
  #ready: ReadonlySet<string> = new Set()
  /** The subnets of the containers on this node. */
  #subnets: readonly Cidr[] = []
  #subnetsAtMs = -Infinity
  readonly #near = new Map<string, boolean>()
  readonly #noReturnUntil = new Map<string, number>()

  constructor(options: { readonly log: Log; readonly nowMs: () => number }) {
    this.#log = options.log
    this.#nowMs = options.nowMs
  }

  setPaths(paths: ReturnPaths): void {
    this.#paths = paths
    this.#ready = new Set(paths.ready)
    for (const target of this.#noReturnUntil.keys())
      if (!this.#ready.has(target)) this.#noReturnUntil.delete(target)
    this.#near.clear()
    this.#subnetsAtMs = -Infinity
  }

  /**
   * Records that a task answers connections from the node's address, but does not answer
   * connections from the client's address. For the next minute, connections to that task use the
   * node's address as their source.
   */
  noteNoReturnRoute(target: string): void {
    this.#log('warn', 'ingress.no-way-back', { target, reason: hiddenReasons['no-way-back'] })
    this.#noReturnUntil.set(target, this.#nowMs() + noReturnRouteMs)
  }

  sourceFor(client: string, target: string): SourceChoice {
    const address = client.startsWith('::ffff:') ? client.slice(7) : client
    if (address.startsWith('127.') || address === '::1') return { hidden: 'loopback' }
    if (address.includes(':') !== target.includes(':')) return { hidden: 'other-family' }
    if (this.#paths.isFailed) return { hidden: 'unsupported' }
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
    if (this.#nowMs() - this.#subnetsAtMs > subnetsMsMax) this.#readSubnets()
    const ip = parseIp(address)
    const isNear =
      ip === undefined || isLinkLocal(ip) || this.#subnets.some((subnet) => containsIp(subnet, ip))
    if (this.#near.size >= clientsMax) this.#near.clear()
    this.#near.set(address, isNear)
    return isNear
  }

  #readSubnets(): void {
    const isOfContainers = ({ name }: LinkSubnet): boolean =>
      containerBridges.test(name) || this.#paths.bridges.includes(name)
    try {
      this.#subnets = readLinkSubnets()
        .filter(isOfContainers)
        .map(({ subnet }) => subnet)
      this.#subnetsAtMs = this.#nowMs()
      this.#near.clear()
    } catch (error) {
      // If no descriptor is free, the previous list is used.
      if (!(error instanceof CodedError)) throw error
    }
  }
}

interface LinkSubnet {
  readonly name: string
  readonly isLoopback: boolean
  readonly subnet: Cidr
}

export function readLinkSubnets(): readonly LinkSubnet[] {
  return withNetlink((netlink) => {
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
  })
}

/**
 * Reports whether the address is link-local (fe80::/10). Such an address can mean a different host
 * on each network interface.
 */
function isLinkLocal({ version, value }: Ip): boolean {
  return version === 6 && value >> 118n === 0x3fan
}
