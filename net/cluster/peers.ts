// Peers: everything that this node sends to other nodes and receives from them, by their ids. Addresses
// are hints, connections come and go; a message names a node and a kind.
//
//   to each peer   control  requests, one-way messages     dialed when there is something to send
//                  bulk     streams, large messages        dialed when there is one of them to send
//                  ports    clients of published ports     driven by others: see PortsConnection
//
//   listener.ts          takes connections            open-connections.ts  all that are open
//   dialer.ts            dials addresses              peer-connections.ts  those to one peer; duplicates
//   peer-dialer.ts       when to dial, back-off       keepalive.ts         silent and idle ones
//   bulk-routing.ts      control or bulk              newcomer-call.ts     the request of a joining node
//
// What messages, sessions and joins mean is left to their handlers.

import type { Socket } from 'node:net'
import { assert } from '../../core/base/assert.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { CertificateRole } from '../secure/certificate.ts'
import type { ConnectionClass, Identity, PeerProof, TrustPolicy } from '../secure/handshake.ts'
import type { SecureStream } from '../secure/secure-stream.ts'
import { encodeEnvelope } from '../wire/messages.ts'
import type { MuxStream } from '../wire/mux-stream.ts'
import { createSendQueue, type SendOptions, type SendQueue } from '../wire/send-queue.ts'
import type { AdmissionLimits } from './admission.ts'
import { type BulkRouting, createBulkRouting } from './bulk-routing.ts'
import { type Connection, closeGraceMs, type MemberPeer, type PeerHandlers } from './connection.ts'
import { dialFirst, dialStream, probeAddress } from './dialer.ts'
import { type Listener, openListener } from './listener.ts'
import { type CallOptions, type CallReply, callAsNewcomer } from './newcomer-call.ts'
import { OpenConnections } from './open-connections.ts'
import { PeerConnections } from './peer-connections.ts'
import { type DialedMember, PeerDialer, type PeersClock } from './peer-dialer.ts'
import type { OtherProtocol } from './protocol-detection.ts'
import { type Address, roundTripMs } from './tcp.ts'

export interface PeersOptions {
  /** Asked for each handshake, so that a new key or certificate is used from then on. */
  readonly identity: () => Identity
  readonly trust: TrustPolicy
  /** The role that a token's secret gives. Throws CodedError, in Swarm's words, for a wrong one. */
  readonly admitGuest: (secret: string, host: string) => CertificateRole | Promise<CertificateRole>
  readonly handlers: PeerHandlers
  readonly agentVersion: string
  /** What this agent knows beyond its protocol version. */
  readonly features?: readonly string[]
  readonly clock: PeersClock
  readonly log: Log
  /** A first control connection to the peer stands. Also after each of its restarts. */
  readonly onPeerUp?: (peer: MemberPeer) => void
  /** The last control connection is gone. A hint, no verdict. */
  readonly onPeerDown?: (nodeId: NodeId, error: CodedError | undefined) => void
  /** A bug in a handler. */
  readonly onFault: (error: unknown) => void
  readonly admissionLimits?: AdmissionLimits
  /** From this round trip on, large messages leave the control connection. */
  readonly bulkRoundTripMs?: number
  /** Another protocol on the same port. */
  readonly others?: OtherProtocol
  /** Another node has dialed one; without this it is refused. */
  readonly onPortsConnection?: (connection: PortsConnection) => void
}

/** A connection of the class `ports`: whoever takes it drives it without a multiplexer. */
export interface PortsConnection {
  readonly stream: SecureStream
  readonly proof: PeerProof & { readonly type: 'member' }
  readonly socket: Socket
  readonly isDialer: boolean
}

export interface RequestOptions {
  readonly timeoutMs: number
  readonly signal?: AbortSignal
  /** The connection class; `bulk` for a reply that is large and has time. */
  readonly lane?: ConnectionClass
}

export interface Peers {
  /** Listens for others. Rejects with unavailable if the address cannot be had. */
  readonly listen: (address: Address) => Promise<Address>
  /** Where a node may be found; replaces what was known. None: it is only reached if it dials. */
  readonly setAddresses: (nodeId: NodeId, addresses: readonly Address[]) => void
  /**
   * One-way, and perhaps lost. While there is no connection, up to 1,024 messages (12 MiB) wait;
   * then the oldest is dropped. With neither a connection nor an address, it is dropped at once.
   */
  readonly send: (nodeId: NodeId, kind: string, body: unknown, options?: SendOptions) => void
  /** The same to each of them; it is encoded once. */
  readonly sendToAll: (nodeIds: readonly NodeId[], kind: string, body: unknown) => void
  /**
   * Asks, dialing if needed. Rejects with the handler's CodedError; with unavailable if the node
   * cannot be reached or the connection ends (done or not, nobody knows); with timeout. A body that
   * is a function is called when the connection stands, to give the state of that moment.
   */
  readonly request: (
    nodeId: NodeId,
    kind: string,
    body: unknown,
    options: RequestOptions,
  ) => Promise<unknown>
  /** Opens a stream on the bulk connection, dialing if needed. */
  readonly openStream: (
    nodeId: NodeId,
    kind: string,
    header: unknown,
    options?: { readonly signal?: AbortSignal },
  ) => Promise<MuxStream>
  /** Dials one for published ports; the caller's from then on. Rejects as `request` does. */
  readonly dialPorts: (nodeId: NodeId) => Promise<PortsConnection>
  /**
   * Finds out whether anybody takes connections there. Rejects with unavailable or timeout, the
   * address and the reason in the text.
   */
  readonly probe: (address: Address, timeoutMs: number) => Promise<void>
  /** A newcomer's one request, with its token. */
  readonly call: (options: CallOptions) => Promise<CallReply>
  /**
   * True if a stream to the node can be opened: the bulk connection stands, or the node has an
   * address and has not dialed us. One that has may be asked to dial again.
   */
  readonly isStreamable: (nodeId: NodeId) => boolean
  /** The peer if a control connection stands. */
  readonly peer: (nodeId: NodeId) => MemberPeer | undefined
  readonly list: () => readonly MemberPeer[]
  /** Records received from the node so far: while they grow, it lives. */
  readonly heard: (nodeId: NodeId) => number
  /** A large one-way message is coming in from somewhere. */
  readonly isReceiving: () => boolean
  /**
   * After a change of the table: closes connections of those who are out, changes roles. One whose
   * holder has another key by now is closed in good order a little later.
   */
  readonly recheck: () => void
  /** We have another key: connections are made anew, and take the place of those that stand. */
  readonly redial: () => void
  /** Ends the connections to one node, e.g. because it left. */
  readonly disconnect: (nodeId: NodeId, error?: CodedError) => void
  readonly counts: () => Readonly<Record<string, number>>
  /** Closes all in good order and stops listening. */
  readonly close: () => Promise<void>
}

/** From this round trip on, what a record of a large message holds up is worth another connection. */
const bulkRoundTripMsUsual = 20
/** For a stream's connection to stand. */
const streamTimeoutMs = 10_000

interface Peer {
  readonly nodeId: NodeId
  readonly connections: PeerConnections
  readonly dialer: PeerDialer
  /** One-way messages for the control connection. */
  readonly sendQueue: SendQueue
  readonly bulkRouting: BulkRouting
  /** Was reported by `onPeerUp`, and not yet by `onPeerDown`. */
  isUp: boolean
}

/** Nothing listens or dials until it is asked to. */
export function createPeers(options: PeersOptions): Peers {
  return new PeerTable(options)
}

class PeerTable implements Peers {
  readonly #options: PeersOptions
  readonly #peers = new Map<NodeId, Peer>()
  readonly #connections: OpenConnections
  readonly #closing = new AbortController()
  #listener: Listener | undefined
  /** Messages dropped because the node had neither a connection nor an address. */
  #unaddressed = 0

  constructor(options: PeersOptions) {
    this.#options = options
    const { trust, agentVersion, features = [], clock, log, onFault } = options
    this.#connections = new OpenConnections({
      trust,
      agentVersion,
      features,
      clock,
      log,
      onFault,
      onOpen: (connection) => this.#opened(connection),
      onLargeMessage: (connection) => {
        const peer = this.#peerOf(connection)
        if (peer === undefined || connection.connectionClass !== 'control') return
        if (this.#isFar(peer)) void peer.dialer.connectBulk()
      },
      onLeave: (connection) => {
        const peer = this.#peerOf(connection)
        if (peer !== undefined) this.#releaseQueue(peer, connection)
      },
      onClose: (connection, error) => this.#closed(connection, error),
    })
  }

  async listen(address: Address): Promise<Address> {
    assert(this.#listener === undefined, 'peers listen once')
    const { identity, trust, admitGuest, clock, log, admissionLimits, others } = this.#options
    this.#listener = await openListener({
      address,
      identity,
      trust,
      admitGuest,
      clock,
      log,
      onStream: (stream, from) => this.#accepted(stream, from),
      ...defined({ limits: admissionLimits, others }),
    })
    return this.#listener.address
  }

  setAddresses(nodeId: NodeId, addresses: readonly Address[]): void {
    // Of most members of a large cluster a node knows no address, and keeps nothing.
    if (addresses.length === 0 && !this.#peers.has(nodeId)) return
    this.#ensurePeer(nodeId).dialer.setAddresses(addresses)
  }

  send(nodeId: NodeId, kind: string, body: unknown, options?: SendOptions): void {
    this.#routingTo(nodeId)?.put(encodeEnvelope(kind, body), options)
  }

  sendToAll(nodeIds: readonly NodeId[], kind: string, body: unknown): void {
    const bytes = encodeEnvelope(kind, body)
    for (const nodeId of nodeIds) this.#routingTo(nodeId)?.put(bytes)
  }

  async request(
    nodeId: NodeId,
    kind: string,
    body: unknown,
    options: RequestOptions,
  ): Promise<unknown> {
    const { clock } = this.#options
    const { timeoutMs, signal, lane = 'control' } = options
    const startedAtMs = clock.steadyMs()
    const connecting = this.#ensurePeer(nodeId).dialer.connect(lane)
    const what = `${kind} to ${nodeId}`
    const { mux } = await within(clock, connecting, { timeoutMs, signal, what })
    const leftMs = Math.max(1, timeoutMs - (clock.steadyMs() - startedAtMs))
    const sent: unknown = typeof body === 'function' ? body() : body
    return mux.request(kind, sent, { timeoutMs: leftMs, signal })
  }

  async openStream(
    nodeId: NodeId,
    kind: string,
    header: unknown,
    { signal }: { readonly signal?: AbortSignal } = {},
  ): Promise<MuxStream> {
    const connecting = this.#ensurePeer(nodeId).dialer.connect('bulk')
    const how = { timeoutMs: streamTimeoutMs, signal, what: kind }
    const { mux } = await within(this.#options.clock, connecting, how)
    return mux.openStream(kind, header)
  }

  isStreamable(nodeId: NodeId): boolean {
    const peer = this.#peers.get(nodeId)
    if (peer === undefined) return false
    if (peer.connections.usable('bulk') !== undefined) return true
    // Who has dialed us may sit where nobody can dial it, whatever address it gives.
    const hasDialedUs = peer.connections.get('control')?.isDialer === false
    return peer.dialer.addresses.length > 0 && !hasDialedUs
  }

  async dialPorts(nodeId: NodeId): Promise<PortsConnection> {
    const { identity, trust, clock: timers } = this.#options
    const { addresses } = this.#ensurePeer(nodeId).dialer
    if (addresses.length === 0) {
      throw new CodedError('unavailable', `the address of node ${nodeId} is not known`)
    }
    const initiator = {
      type: 'member',
      identity: identity(),
      trust,
      lane: 'ports',
      nodeId,
    } as const
    const { stream, socket } = await dialFirst(addresses, {
      timers,
      signal: this.#closing.signal,
      attempt: (address, signal) => dialStream(address, initiator, { timers, signal }),
      dispose: (late) => late.stream.destroy(),
    })
    const { peer: proof } = stream
    assert(proof.type === 'member', 'a responder is a member')
    return { stream, proof, socket, isDialer: true }
  }

  probe(address: Address, timeoutMs: number): Promise<void> {
    const { signal } = this.#closing
    return probeAddress(address, { timers: this.#options.clock, timeoutMs, signal })
  }

  call(options: CallOptions): Promise<CallReply> {
    const { signal } = this.#closing
    const { clock } = this.#options
    return callAsNewcomer(options, { connections: this.#connections, clock, signal })
  }

  peer(nodeId: NodeId): MemberPeer | undefined {
    return this.#peers.get(nodeId)?.connections.get('control')?.peer()
  }

  list(): readonly MemberPeer[] {
    return [...this.#peers.values()].flatMap(
      ({ connections }) => connections.get('control')?.peer() ?? [],
    )
  }

  heard(nodeId: NodeId): number {
    const connections = this.#peers.get(nodeId)?.connections.all() ?? []
    return connections.reduce((sum, { mux }) => sum + mux.recordsReceived(), 0)
  }

  isReceiving(): boolean {
    return this.#connections.isReceiving()
  }

  recheck(): void {
    this.#connections.recheck()
  }

  redial(): void {
    for (const { connections, dialer } of this.#peers.values()) {
      if (connections.get('control') !== undefined) dialer.redial()
    }
  }

  disconnect(nodeId: NodeId, error?: CodedError): void {
    const peer = this.#peers.get(nodeId)
    if (peer === undefined) return
    for (const { mux } of peer.connections.all()) {
      if (error === undefined) void mux.close(closeGraceMs)
      else mux.destroy(error)
    }
    peer.dialer.setAddresses([])
    this.#peers.delete(nodeId)
  }

  counts(): Readonly<Record<string, number>> {
    const queues = [...this.#peers.values()].flatMap(({ sendQueue, bulkRouting }) => [
      sendQueue.counts(),
      bulkRouting.counts(),
    ])
    return {
      ...this.#connections.counts(),
      ...(this.#listener?.counts() ?? {}),
      messagesDropped: queues.reduce((sum, each) => sum + each.dropped, this.#unaddressed),
      messagesReplaced: queues.reduce((sum, each) => sum + each.replaced, 0),
    }
  }

  async close(): Promise<void> {
    this.#closing.abort()
    for (const { dialer } of this.#peers.values()) dialer.stop()
    await this.#connections.close()
    await this.#listener?.close()
  }

  /** For a message; undefined, and counted as dropped, with neither a connection nor an address. */
  #routingTo(nodeId: NodeId): BulkRouting | undefined {
    const peer = this.#peers.get(nodeId)
    const isReachable =
      peer !== undefined &&
      (peer.connections.get('control') !== undefined || peer.dialer.addresses.length > 0)
    if (isReachable) return peer.bulkRouting
    this.#unaddressed++
    return undefined
  }

  #ensurePeer(nodeId: NodeId): Peer {
    const known = this.#peers.get(nodeId)
    if (known !== undefined) return known
    const { clock, log } = this.#options
    const sendQueue = createSendQueue()
    const connections = new PeerConnections(nodeId)
    const dialer = new PeerDialer({
      nodeId,
      connections,
      sendQueue,
      clock,
      log,
      signal: this.#closing.signal,
      dialMember: (address, want) => this.#dialMember(address, want),
    })
    const bulkRouting = createBulkRouting({
      sendQueue,
      control: () => connections.usable('control')?.mux,
      bulk: () => connections.usable('bulk')?.mux,
      after: clock.after,
      isFar: () => this.#isFar(peer),
      connectBulk: () => dialer.connectBulk(),
    })
    const peer: Peer = { nodeId, connections, dialer, sendQueue, bulkRouting, isUp: false }
    sendQueue.wake = () => dialer.dialForMessages()
    this.#peers.set(nodeId, peer)
    return peer
  }

  /** Whose connection of its class this is; undefined for a newcomer's, and for one that was replaced. */
  #peerOf(connection: Connection): Peer | undefined {
    const { proof } = connection
    if (proof.type !== 'member') return undefined
    const peer = this.#peers.get(proof.certificate.nodeId)
    return peer?.connections.has(connection) === true ? peer : undefined
  }

  #isFar({ connections }: Peer): boolean {
    const { bulkRoundTripMs = bulkRoundTripMsUsual } = this.#options
    const control = connections.get('control')
    return control !== undefined && roundTripMs(control.socket) >= bulkRoundTripMs
  }

  async #dialMember(address: Address, want: DialedMember): Promise<Connection> {
    const { identity, trust, clock: timers, handlers } = this.#options
    const { connectionClass: lane, nodeId, signal } = want
    const initiator = { type: 'member' as const, identity: identity(), trust, lane, nodeId }
    const { stream, socket } = await dialStream(address, initiator, { timers, signal })
    const how = { host: address.host, socket, isDialer: true, handlers }
    return this.#connections.open(stream, how).opened
  }

  #accepted(stream: SecureStream, from: { readonly host: string; readonly socket: Socket }): void {
    const { peer: proof } = stream
    const { handlers, log, onPortsConnection } = this.#options
    const how = { ...from, isDialer: false, handlers }
    if (this.#closing.signal.aborted) return stream.destroy()
    if (proof.type === 'guest') return this.#connections.openForNewcomer(stream, how)
    const { nodeId } = proof.certificate
    const refusal = this.#ensurePeer(nodeId).connections.refusalOf(proof.incarnation)
    if (proof.lane === 'ports') {
      if (refusal !== undefined || onPortsConnection === undefined) return stream.destroy()
      return onPortsConnection({ stream, proof, socket: from.socket, isDialer: false })
    }
    const { connection } = this.#connections.open(stream, how)
    if (refusal === undefined) return
    log('error', 'peer.twin', { node: nodeId, host: from.host, reason: refusal.message })
    connection.mux.destroy(refusal)
  }

  /** Makes it the peer's connection of its class, unless another one stays. */
  #opened(connection: Connection): void {
    const { proof, connectionClass, mux } = connection
    if (proof.type !== 'member' || !this.#connections.has(connection)) return
    const peer = this.#ensurePeer(proof.certificate.nodeId)
    const old = peer.connections.get(connectionClass)
    if (!peer.connections.add(connection, () => this.#options.identity().nodeId)) return
    peer.dialer.connected()
    if (connectionClass === 'control') {
      old?.mux.detachQueue()
      mux.attachQueue(peer.sendQueue)
    }
    if (old !== undefined && this.#connections.has(old)) void old.mux.close(closeGraceMs)
    const member = connection.peer()
    if (connectionClass !== 'control' || peer.isUp || member === undefined) return
    peer.isUp = true
    const { log, onPeerUp } = this.#options
    log('info', 'peer.up', { node: peer.nodeId, host: member.host, role: member.role })
    onPeerUp?.(member)
  }

  #closed(connection: Connection, error: CodedError | undefined): void {
    const peer = this.#peerOf(connection)
    if (peer === undefined) return
    peer.connections.delete(connection)
    peer.dialer.disconnected(connection, error)
    if (connection.connectionClass !== 'control') return
    this.#releaseQueue(peer, connection)
    if (peer.isUp) {
      peer.isUp = false
      const { log, onPeerDown } = this.#options
      log('info', 'peer.down', { node: peer.nodeId, reason: error?.message ?? 'good-bye' })
      onPeerDown?.(peer.nodeId, error)
    }
    peer.dialer.dialForMessages()
  }

  /** The next message has a new control connection dialed. */
  #releaseQueue({ sendQueue, dialer }: Peer, { connectionClass, mux }: Connection): void {
    if (connectionClass !== 'control') return
    mux.detachQueue()
    sendQueue.wake = () => dialer.dialForMessages()
  }
}

/** The promise's value, unless the time is up or the signal comes first. */
function within<T>(
  clock: PeersClock,
  promise: Promise<T>,
  options: {
    readonly timeoutMs: number
    readonly signal: AbortSignal | undefined
    readonly what: string
  },
): Promise<T> {
  const { timeoutMs, signal, what } = options
  return new Promise((resolve, reject) => {
    const cancel = clock.after(timeoutMs, () =>
      reject(new CodedError('timeout', `${what}: not connected within ${timeoutMs / 1_000} s`)),
    )
    const abort = (): void => reject(new CodedError('unavailable', `${what} was cancelled`))
    if (signal?.aborted === true) abort()
    signal?.addEventListener('abort', abort, { once: true })
    const done = (): void => {
      cancel()
      signal?.removeEventListener('abort', abort)
    }
    promise.then(resolve, reject).finally(done)
  })
}
