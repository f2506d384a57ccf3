// Decides whether a TCP port accepts a client. It limits the total number of connections, the
// number per client address, and the use of file descriptors.
//
// No client can keep others out. If the port or the descriptor budget is full, the client with the
// most connections loses one in favor of a newcomer that has fewer. For this purpose, a client is
// an IPv4 address or an IPv6 /64 network, because one machine can use every address of a /64.

import {
  type Cidr,
  containsIp,
  formatCidr,
  parseCidr,
  parseIp,
  subnetOf,
} from '../../core/base/address.ts'
import type { IngressPolicy } from '../../core/object/ingress-policy.ts'
import type { DescriptorHolder } from './descriptors.ts'
import type { PortOptions } from './published-port.ts'

/**
 * The maximum time for which a connection may stay open without having carried any data. It is
 * enforced only when the port has reached its connection limit.
 */
const silentMsMax = 10_000
/** A trusted load balancer serves many clients, so it may hold as much as this many clients. */
const clientsPerProxy = 100
/** The number of a client's oldest connections that are searched for one that is not in use. */
const candidatesMax = 32

export interface AdmissionOptions extends Pick<PortOptions, 'limits' | 'descriptors'> {
  readonly clock: Pick<PortOptions['clock'], 'nowMs'>
  readonly onFull: (overflow: Overflow) => void
}

/** Describes connections that were lost because a port or the descriptor budget was full. */
export interface Overflow {
  readonly limit: 'port' | 'descriptors'
  /** The number of newcomers that were rejected. */
  readonly refused: number
  /** The number of connections that were closed to make room. */
  readonly evicted: number
  /** The client that lost its connection most recently. */
  readonly client: string
}

export interface AdmittedFlow {
  /** True if closing the connection interrupts nothing. */
  readonly isSilent: boolean
  readonly activeAtMs: () => number
  readonly destroy: () => void
}

/** The record of one admitted connection. */
export interface Seat {
  readonly address: string
  client: Client
  /** The owner of the connection sets this field. Until then, the connection cannot be evicted. */
  flow: AdmittedFlow | undefined
}

interface Client {
  readonly name: string
  readonly weight: number
  /** The client's connections, oldest first. */
  readonly seats: Set<Seat>
}

export class ClientAdmission implements DescriptorHolder {
  /** The number of connected clients. */
  count = 0
  /** The number of clients that were rejected. */
  refused = 0
  readonly #options: AdmissionOptions
  readonly #countOf = new Map<string, number>()
  readonly #clients = new Map<string, Client>()
  /** The client with the largest load. It is undefined if it must be searched for again. */
  #heaviest: Client | undefined
  #ofClientMax = 0
  #proxies: readonly Cidr[] = []
  #roomMadeAtMs = 0

  constructor(options: AdmissionOptions) {
    this.#options = options
  }

  setPolicy(policy: Pick<IngressPolicy, 'clientConnectionsMax' | 'trustedProxies'>): void {
    this.#ofClientMax = policy.clientConnectionsMax
    this.#proxies = policy.trustedProxies.flatMap((text) => parseCidr(text) ?? [])
  }

  /**
   * Counts a new connection. Returns undefined if a limit is reached. The caller must then reject
   * the connection.
   */
  admit(address: string, isProxy = this.isProxy(address)): Seat | undefined {
    const count = this.#countOf.get(address) ?? 0
    const isGreedy = this.#ofClientMax > 0 && count >= this.#ofClientMax && !isProxy
    const client = this.#clientOf(address, isProxy)
    if (isGreedy || !this.#reserve(client)) {
      this.refused += 1
      return undefined
    }
    const seat: Seat = { address, client, flow: undefined }
    this.#countOf.set(address, (this.#countOf.get(address) ?? 0) + 1)
    this.#enter(seat)
    if (this.count++ === 0) this.#options.descriptors.holders.add(this)
    return seat
  }

  /** Attributes a load balancer's connection to the client that its PROXY header names. */
  attribute(seat: Seat, address: string): void {
    if (!this.#leave(seat)) return
    seat.client = this.#clientOf(address, this.isProxy(address))
    this.#enter(seat)
  }

  /** Records that an admitted connection has closed. Further calls for the seat do nothing. */
  dismiss(seat: Seat): void {
    if (!this.#leave(seat)) return
    const { descriptors } = this.#options
    const count = this.#countOf.get(seat.address) ?? 0
    if (count > 1) this.#countOf.set(seat.address, count - 1)
    else this.#countOf.delete(seat.address)
    if (--this.count === 0) descriptors.holders.delete(this)
    descriptors.release()
  }

  /** Reports whether the address belongs to a load balancer whose PROXY header is trusted. */
  isProxy(address: string): boolean {
    if (this.#proxies.length === 0) return false
    const ip = parseIp(address)
    return ip !== undefined && this.#proxies.some((network) => containsIp(network, ip))
  }

  /** Returns the weighted number of connections of the client with this address. */
  loadOf(address: string): number {
    const client =
      this.#clients.get(clientNameOf(address)) ?? this.#clients.get(proxyNameOf(address))
    return client === undefined ? 0 : client.seats.size * client.weight
  }

  largestLoad(): number {
    if (this.#heaviest === undefined) {
      for (const client of this.#clients.values()) {
        if (loadOf(client) >= loadOf(this.#heaviest)) this.#heaviest = client
      }
    }
    return loadOf(this.#heaviest)
  }

  evict(limit: Overflow['limit'] = 'descriptors'): boolean {
    const client = this.largestLoad() > 0 ? this.#heaviest : undefined
    const seat = client && leastUsed(client)
    if (seat === undefined) return false
    this.#close(seat, limit)
    return true
  }

  #reserve(client: Client): boolean {
    const { limits, descriptors, onFull } = this.#options
    const load = (client.seats.size + 1) * client.weight
    const hasPlace =
      this.count < limits.connectionsPerPortMax || (this.largestLoad() > load && this.evict('port'))
    if (hasPlace && (descriptors.take() || descriptors.takeFromHeavier(load))) return true
    const limit = hasPlace ? 'descriptors' : 'port'
    onFull({ limit, refused: 1, evicted: 0, client: client.name })
    this.#closeUnusedConnections(limit)
    return false
  }

  #clientOf(address: string, isProxy: boolean): Client {
    const name = isProxy ? proxyNameOf(address) : clientNameOf(address)
    const weight = isProxy ? 1 : clientsPerProxy
    return this.#clients.get(name) ?? { name, weight, seats: new Set() }
  }

  #enter(seat: Seat): void {
    const { client } = seat
    if (client.seats.size === 0) this.#clients.set(client.name, client)
    client.seats.add(seat)
    const load = loadOf(client)
    if (this.#heaviest !== undefined && load > loadOf(this.#heaviest)) this.#heaviest = client
    this.#options.descriptors.noteLoad(load)
  }

  #leave(seat: Seat): boolean {
    const { client } = seat
    if (!client.seats.delete(seat)) return false
    if (client.seats.size === 0) this.#clients.delete(client.name)
    if (client === this.#heaviest) this.#heaviest = undefined
    return true
  }

  #close(seat: Seat, limit: Overflow['limit']): void {
    this.dismiss(seat)
    seat.flow?.destroy()
    this.#options.onFull({ limit, refused: 0, evicted: 1, client: seat.client.name })
  }

  #closeUnusedConnections(limit: Overflow['limit']): void {
    const nowMs = this.#options.clock.nowMs()
    if (nowMs - this.#roomMadeAtMs < silentMsMax / 10) return
    this.#roomMadeAtMs = nowMs
    for (const { seats } of this.#clients.values()) {
      for (const seat of seats) {
        const { flow } = seat
        if (flow?.isSilent === true && nowMs - flow.activeAtMs() >= silentMsMax)
          this.#close(seat, limit)
      }
    }
  }
}

/** Returns a client's weighted number of connections. A client never loses its only connection. */
function loadOf(client: Client | undefined): number {
  return client === undefined || client.seats.size < 2 ? 0 : client.seats.size * client.weight
}

function leastUsed({ seats }: Client): Seat | undefined {
  let oldest: Seat | undefined
  let count = 0
  for (const seat of seats) {
    if (seat.flow === undefined) continue
    if (seat.flow.isSilent) return seat
    oldest ??= seat
    if (++count === candidatesMax) break
  }
  return oldest
}

function proxyNameOf(address: string): string {
  return `load balancer ${address}`
}

function clientNameOf(address: string): string {
  const ip = address.includes(':') ? parseIp(address) : undefined
  if (ip === undefined) return address
  // A PROXY header can name an IPv4 client by its mapped address (::ffff:192.0.2.1).
  return ip.value >> 32n === 0xffffn ? address : formatCidr(subnetOf({ ip, prefix: 64 }))
}
