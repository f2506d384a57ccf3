// Searches for the managers while this node has no session or, on a manager, no leader. The
// leader also searches while a node is missing. That node may be with managers of another epoch, and
// the two parts of the cluster would never meet if both had moved.
//
//   the addresses of all managers   \
//   this node's former address       |    handshake: which       the node is also dialed
//   the contacts, and the domain     +--> member is there?  -->  at that address
//   responses to a broadcast query  /                            (peer-addresses.ts)
//
// None of these addresses is trusted. An address is used only after a member has authenticated
// there, and only in addition to the member's known addresses. Nothing has to be committed first,
// so managers that have all moved can elect a leader, which then records their new addresses.

import { parseNodeAddress } from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'
import { asId, type NodeId } from '../../core/base/id.ts'
import { Backoff } from '../../net/base/backoff.ts'
import { Discovery, type DiscoveryLink } from '../../net/cluster/discovery.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { type Address, formatAddress } from '../../net/cluster/tcp.ts'
import type { Certificate } from '../../net/secure/certificate.ts'
import { splitHostPort } from '../base/addresses.ts'
import {
  findAddress,
  isLoopbackHost,
  isWildcard,
  type MachineAddresses,
} from '../base/machine-addresses.ts'
import type { NodeIdentity } from '../keys/identity.ts'
import type { Trust } from '../keys/trust.ts'
import type { NodeOptions } from './node-options.ts'

export interface ManagerSearchOptions extends Pick<NodeOptions, 'clock' | 'log' | 'onFatal'> {
  readonly identity: () => NodeIdentity
  readonly machine: () => MachineAddresses | undefined
  readonly trust: Pick<Trust, 'managers'>
  readonly peers: Pick<Peers, 'identify' | 'peer' | 'reach'>
  /** Returns the addresses at the domain for nodes. */
  readonly domainAddresses: () => readonly Address[]
  /** Reports whether the node has a session and, if it runs a manager, a leader. */
  readonly isConnected: () => boolean
  /** Reports whether this node is the leader and one of the nodes does not respond. */
  readonly isMissingNode: () => boolean
  /** Called when an agent with this node's own keys has authenticated at an address. */
  readonly onOwnKeys: (address: Address) => void
  /** Called when a member has authenticated at an address. */
  readonly onFound: (nodeId: NodeId, address: Address) => void
}

const checkMs = 1_000
/** The first search also follows a pause, so that an ordinary start or election causes none. */
const backoffLimits = { firstMs: 1_000, maxMs: 10_000 }
/**
 * The maximum number of hints that are verified after one query. A cluster has fewer managers, and
 * the limit bounds the handshakes that forged responses can cause.
 */
const hintsMax = 16

export class ManagerSearch {
  readonly #options: ManagerSearchOptions
  /** The addresses at which a handshake is in progress. */
  readonly #verifying = new Set<string>()
  /** The hints that were verified since the last query. */
  readonly #hints = new Set<string>()
  #discovery: Discovery | undefined
  /** The time of the next search, or undefined while the node is connected. */
  #searchAtMs: number | undefined
  readonly #backoff: Backoff
  #cancelCheck: (() => void) | undefined
  #isClosed = false

  constructor(options: ManagerSearchOptions) {
    this.#options = options
    this.#backoff = new Backoff(backoffLimits, options.clock)
  }

  /** Starts the search. Call this before the overlay opens the UDP port that both share. */
  start(): void {
    const { identity, machine, trust, clock, log } = this.#options
    const { clusterId, nodeId, listenAddress } = identity()
    const { host, port } = splitHostPort(listenAddress)
    try {
      if (!isLoopbackHost(host)) {
        this.#discovery = new Discovery({
          clusterId,
          port,
          isManager: () => trust.managers().some(({ id }) => id === nodeId),
          onHint: (address) => this.#takeHint(address),
          timers: clock,
          log,
        })
      }
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      log('warn', 'discovery.listen-failed', { reason: error.message })
    }
    this.#discovery?.setLinks(discoveryLinks(identity(), machine()))
    this.#check()
  }

  /** Finds out which managers are at the contacts that have not led to one yet. */
  visitContacts(): void {
    const { identity, trust } = this.#options
    const { contacts = [], managers } = identity().addressNotes ?? {}
    const known = [
      ...trust.managers().map(({ managerAddress }) => managerAddress),
      ...(managers?.found ?? []).map(({ address }) => address),
    ]
    for (const text of contacts) {
      const address = known.includes(text) ? undefined : parseNodeAddress(text)
      if (address !== undefined) this.#verify(address)
    }
  }

  /** Follows a change of this machine's addresses. A disconnected node searches immediately. */
  followAddresses(): void {
    const { identity, machine } = this.#options
    this.#discovery?.setLinks(discoveryLinks(identity(), machine()))
    this.#backoff.reset()
    this.#searchAtMs = 0
    this.#cancelCheck?.()
    if (!this.#isClosed) this.#check()
  }

  /**
   * Finds out which member is at the address, and connects to that member. Rejects with the error of
   * the dial or the handshake.
   */
  async visit(address: Address): Promise<Certificate> {
    try {
      const certificate = await this.#options.peers.identify(address)
      this.#connect(certificate.nodeId, address)
      return certificate
    } catch (error) {
      // This node may have been demoted or removed meanwhile. The session finds out which, so it
      // needs the address of the member that has refused.
      const refusedBy = error instanceof CodedError ? error.detail['refusedBy'] : undefined
      if (typeof refusedBy === 'string') this.#connect(asId<NodeId>(refusedBy), address)
      throw error
    }
  }

  close(): void {
    this.#isClosed = true
    this.#cancelCheck?.()
    this.#discovery?.close()
  }

  #connect(nodeId: NodeId, address: Address): void {
    const { identity, peers, onFound, onOwnKeys, onFatal } = this.#options
    if (this.#isClosed) return
    if (nodeId === identity().nodeId) return onOwnKeys(address)
    onFound(nodeId, address)
    peers.reach(nodeId).catch((error: unknown) => {
      if (!(error instanceof CodedError)) onFatal(error)
    })
  }

  #check(): void {
    const { clock, isConnected, isMissingNode } = this.#options
    this.#cancelCheck = clock.after(checkMs, () => this.#check())
    const nowMs = clock.steadyMs()
    if (isConnected() && !isMissingNode()) {
      this.#searchAtMs = undefined
      this.#backoff.reset()
      return
    }
    if (this.#searchAtMs !== undefined && nowMs < this.#searchAtMs) return
    if (this.#searchAtMs !== undefined) this.#search()
    this.#searchAtMs = nowMs + this.#backoff.nextMs()
  }

  #search(): void {
    const { identity, trust } = this.#options
    const { managerAddress, addressNotes: notes } = identity()
    const known = [
      ...trust.managers().map((manager) => manager.managerAddress),
      notes?.formerAddress,
      ...(notes?.contacts ?? []),
    ].flatMap((text) => parseNodeAddress(text ?? '') ?? [])
    for (const address of known) {
      if (formatAddress(address) !== managerAddress) this.#verify(address)
    }
    for (const address of this.#options.domainAddresses()) this.#verify(address)
    this.#hints.clear()
    this.#discovery?.query(known.map(({ port }) => port))
  }

  #takeHint(address: Address): void {
    const key = formatAddress(address)
    if (this.#searchAtMs === undefined || this.#hints.has(key)) return
    if (this.#hints.size >= hintsMax) return
    this.#hints.add(key)
    this.#verify(address)
  }

  #verify(address: Address): void {
    const { trust, peers, log, onFatal } = this.#options
    const key = formatAddress(address)
    // A manager that is connected at its recorded address needs no further handshake.
    const isReached = trust
      .managers()
      .some(
        ({ id, managerAddress }) => managerAddress === key && peers.peer(id)?.host === address.host,
      )
    if (isReached || this.#verifying.has(key)) return
    this.#verifying.add(key)
    this.visit(address)
      .catch((error: unknown) => {
        if (!(error instanceof CodedError)) return onFatal(error)
        log('debug', 'discovery.address-rejected', { address: key, reason: error.message })
      })
      .finally(() => this.#verifying.delete(key))
  }
}

/**
 * Returns the machine's addresses from which the node may broadcast. A node that advertises a
 * loopback address has none, and a node that listens on one address uses only that address.
 */
export function discoveryLinks(
  { listenAddress, address }: Pick<NodeIdentity, 'listenAddress' | 'address'>,
  machine: MachineAddresses | undefined,
): readonly DiscoveryLink[] {
  if (machine === undefined || isLoopbackHost(address)) return []
  const { host } = splitHostPort(listenAddress)
  const hasIp6 = host.includes(':') || address.includes(':')
  const bound = findAddress(machine, host)
  return machine.all
    .filter(({ isOnSharedLink, isAdvertisable }) => isOnSharedLink && isAdvertisable)
    .filter((each) => (isWildcard(host) ? hasIp6 || each.cidr.ip.version === 4 : each === bound))
    .map(({ host, interfaceIndex, cidr: { ip, prefix } }) => ({
      host,
      interfaceIndex,
      // DHCPv6 assigns addresses with the prefix length 128, although the link is a /64.
      cidr: { ip, prefix: ip.version === 6 ? Math.min(prefix, 64) : prefix },
    }))
}
