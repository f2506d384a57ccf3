// Carries handshake messages between the network and the main thread, which creates and processes
// them. The messages travel as UDP datagrams, over TCP connections or through a relay.

import { decodeDualStackAddress } from '../linux/sockets/socket-address.ts'
import type { UdpSocket } from '../linux/sockets/udp.ts'
import type { Memory } from '../native/memory.ts'
import { readMac, writeMac } from './ethernet.ts'
import { HelloBudget } from './hello-budget.ts'
import type { Origin } from './inbound.ts'
import type { Outbound } from './outbound.ts'
import type { OverlayPeer } from './peer.ts'
import type { HandshakeRoute, PlaneReport } from './plane-messages.ts'
import type { SocketAddresses } from './socket-addresses.ts'
import type { TcpLinks } from './tcp-links.ts'
import { datagramType, groupKind, handshakeBytes, relayHeadBytes, writeKind } from './wire.ts'

/**
 * Sent hello messages are remembered so that their responses can be recognized. This is the maximum
 * number of remembered messages. It exceeds the main thread's limit on pending handshakes.
 */
const sentHellosMax = 8_192

export interface HandshakeTransportOptions {
  readonly memory: Memory
  readonly socket: UdpSocket
  readonly outbound: Outbound
  readonly addresses: SocketAddresses
  readonly links: TcpLinks
  readonly peerOfId: (id: string) => OverlayPeer | undefined
  readonly report: (report: PlaneReport) => void
}

export class HandshakeTransport {
  readonly #options: HandshakeTransportOptions
  /** The session indices of the hellos that this node has sent. */
  readonly #sentHellos = new Set<number>()
  readonly #budget: HelloBudget
  readonly #messageAt: number
  readonly #addressAt: number
  readonly #iovecAt: number

  constructor(options: HandshakeTransportOptions) {
    this.#options = options
    this.#budget = new HelloBudget(() => options.outbound.nowMs)
    this.#messageAt = options.memory.take(relayHeadBytes + handshakeBytes)
    this.#addressAt = options.memory.take(32)
    this.#iovecAt = options.memory.take(16)
  }

  /**
   * Passes a handshake message to the main thread, or returns false if the message is dropped. Two
   * checks protect the main thread from floods. Incoming requests (hellos) are rate-limited, and a
   * response (welcome) must match a hello that this node has sent.
   */
  receive(bytes: Uint8Array, origin: Origin): boolean {
    if (bytes.length !== handshakeBytes) return false
    const view = new DataView(bytes.buffer, bytes.byteOffset)
    const isHello = view.getUint8(0) === datagramType.hello
    const isExpected = isHello
      ? this.#budget.hasAny(origin.type)
      : this.#sentHellos.has(view.getUint32(4, true))
    if (!isExpected) return false
    const route = this.#routeOf(origin)
    if (isHello && !this.#budget.take({ tag: readMac(view, 8), route })) return false
    this.#options.report({ type: 'handshake', bytes, route })
    return true
  }

  /** Returns the route on which to respond to a message. */
  #routeOf(origin: Origin): HandshakeRoute {
    if (origin.type === 'udp') {
      return {
        type: 'udp',
        ...decodeDualStackAddress(this.#options.addresses.copy(origin.addressAt)),
      }
    }
    if (origin.type === 'relay') return { type: 'relay', via: origin.via.id, tag: origin.tag }
    return { type: 'tcp', link: origin.link.number, host: origin.link.host }
  }

  /** Registers a hello before it is sent, so that responses to it are accepted. */
  expectAnswer(hello: Uint8Array): void {
    this.#sentHellos.add(new DataView(hello.buffer, hello.byteOffset).getUint32(4, true))
    for (const oldest of this.#sentHellos) {
      if (this.#sentHellos.size <= sentHellosMax) return
      this.#sentHellos.delete(oldest)
    }
  }

  /** Sends a response over the route on which the hello arrived. */
  answer(bytes: Uint8Array, route: HandshakeRoute): void {
    const { addresses, links, peerOfId } = this.#options
    if (route.type === 'udp') {
      const address = addresses.encode(route)
      if (address !== undefined) this.sendTo(address, bytes)
    } else if (route.type === 'tcp') links.get(route.link)?.writeHandshake(bytes)
    else {
      const via = peerOfId(route.via)
      if (via !== undefined) this.sendThrough(via, route.tag, bytes)
    }
  }

  /** Sends a handshake message or a NAT keepalive as a UDP datagram. */
  sendTo(address: Uint8Array, bytes: Uint8Array): void {
    const { memory, socket } = this.#options
    memory.bytes.set(address, this.#addressAt)
    memory.bytes.set(bytes, this.#messageAt)
    memory.setPointer(this.#iovecAt, this.#messageAt)
    memory.setSize(this.#iovecAt + 8, bytes.length)
    socket.send({ addressAt: this.#addressAt, iovecsAt: this.#iovecAt, iovecs: 1, pieceBytes: 0 })
  }

  /** Asks the relay `via` to forward a handshake message to the node with this tag. */
  sendThrough(via: OverlayPeer, tag: number, bytes: Uint8Array): void {
    const { path } = via
    if (path === undefined || path.type === 'relay') return
    const { memory, outbound } = this.#options
    const at = this.#messageAt
    writeKind(memory.view, at, { kind: groupKind.relay, vni: 0 })
    writeMac(memory.view, at + 4, tag)
    memory.view.setUint16(at + 10, 0)
    memory.bytes.set(bytes, at + relayHeadBytes)
    const headLength = relayHeadBytes + bytes.length
    outbound.send(via, path, { headAt: at, headLength, at: 0, length: 0 })
  }
}
