// Finds the managers of a cluster on the local link when their addresses are unknown. A node
// broadcasts a query, and each manager of that cluster broadcasts a response. Both have this layout:
//
//    0        4         5      6        8               24
//    +--------+---------+------+--------+---------------+
//    | "Skep" | version | type | port   | cluster tag   |
//    +--------+---------+------+--------+---------------+
//
// `port` is the sender's cluster port, big-endian. The tag is a hash of the cluster's ID. It keeps
// clusters apart and is not a secret. A response is only a hint that the sender's address is worth a
// handshake.
//
// The datagrams use the cluster's UDP port, which a firewall already opens for overlay networks. The
// overlay ignores them. A response is never addressed to the sender of the query, so a forged query
// cannot direct traffic to a third party, and a firewall does not have to track the exchange.

import { type Cidr, containsIp, parseIp, sameIp } from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'
import type { ClusterId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { encodeText } from '../../core/base/text.ts'
import type { Timers } from '../base/clock.ts'
import { type BroadcastSource, LinkBroadcast } from '../linux/sockets/link-broadcast.ts'
import { sha256 } from '../secure/crypto.ts'
import type { Address } from './tcp.ts'

/** An address of this machine on a link where it may search for managers. */
export interface DiscoveryLink extends BroadcastSource {
  readonly cidr: Cidr
}

export interface DiscoveryOptions {
  readonly clusterId: ClusterId
  /** This node's cluster port. */
  readonly port: number
  readonly isManager: () => boolean
  /** Called with the unverified address of a manager. */
  readonly onHint: (address: Address) => void
  readonly timers: Timers
  readonly log: Log
  /** Opens the sockets. Tests replace the network with this function. */
  readonly open?: (
    options: ConstructorParameters<typeof LinkBroadcast>[0],
  ) => Pick<LinkBroadcast, 'join' | 'send' | 'close'>
}

const prefix = Buffer.from('Skep\x01', 'latin1')
const messageType = { query: 1, response: 2 } as const
const [typeAt, portAt, tagAt, messageBytes] = [5, 6, 8, 24]
/** Responses are collected for this long, so that one response serves all nodes that have asked. */
const responseDelayMs = 250
/** The maximum number of responses in one such period. Each has its own link and port. */
const responsesMax = 4

export class Discovery {
  readonly #options: DiscoveryOptions
  readonly #tag: Uint8Array
  readonly #sockets: Pick<LinkBroadcast, 'join' | 'send' | 'close'>
  readonly #responses = new Map<string, { readonly link: DiscoveryLink; readonly port: number }>()
  #links: readonly DiscoveryLink[] = []
  #cancelResponses: (() => void) | undefined

  /** Starts listening. Throws a CodedError if another program uses the UDP port. */
  constructor(options: DiscoveryOptions) {
    const { clusterId, port, open = (how) => new LinkBroadcast(how) } = options
    this.#options = options
    this.#tag = sha256(encodeText(`skep discovery\n${clusterId}`)).subarray(0, messageBytes - tagAt)
    this.#sockets = open({ port, onMessage: (data, host) => this.#receive(data, host) })
  }

  /** Sets the links on which this node sends and accepts datagrams. */
  setLinks(links: readonly DiscoveryLink[]): void {
    this.#links = links
    for (const link of links) this.#attempt(() => this.#sockets.join(link))
  }

  /** Asks on every link for the managers that listen on one of these ports. */
  query(ports: readonly number[]): void {
    for (const link of this.#links) {
      for (const port of new Set(ports)) this.#send(messageType.query, { link, port })
    }
  }

  close(): void {
    this.#cancelResponses?.()
    this.#sockets.close()
  }

  #receive(data: Buffer, host: string): void {
    if (data.length !== messageBytes || !data.subarray(0, typeAt).equals(prefix)) return
    if (!data.subarray(tagAt).equals(this.#tag)) return
    const [ip, port] = [parseIp(host), data.readUInt16BE(portAt)]
    if (ip === undefined || port === 0) return
    // Only a neighbor's address is accepted. A forged response could otherwise make this node dial
    // any address on the internet.
    const link = this.#links.find(({ cidr }) => containsIp(cidr, ip))
    const isOwn = port === this.#options.port && this.#links.some(({ cidr }) => sameIp(cidr.ip, ip))
    if (link === undefined || isOwn) return
    if (data[typeAt] === messageType.response) this.#options.onHint({ host, port })
    else if (data[typeAt] === messageType.query) this.#respond(link, port)
  }

  #respond(link: DiscoveryLink, port: number): void {
    const { isManager, timers } = this.#options
    if (this.#responses.size >= responsesMax || !isManager()) return
    this.#responses.set(`${link.host} ${port}`, { link, port })
    this.#cancelResponses ??= timers.after(responseDelayMs, () => {
      this.#cancelResponses = undefined
      for (const to of this.#responses.values()) this.#send(messageType.response, to)
      this.#responses.clear()
    })
  }

  #send(type: number, to: { readonly link: DiscoveryLink; readonly port: number }): void {
    const data = Buffer.alloc(messageBytes)
    data.set(prefix)
    data.writeUInt8(type, typeAt)
    data.writeUInt16BE(this.#options.port, portAt)
    data.set(this.#tag, tagAt)
    this.#attempt(() => this.#sockets.send(data, { from: to.link, port: to.port }))
  }

  /** A link may be down or may just have lost its address, which must not affect the other links. */
  #attempt(call: () => void): void {
    try {
      call()
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      this.#options.log('debug', 'discovery.link-failed', { reason: error.message })
    }
  }
}
