// Sends and receives all traffic between this node and other nodes. Callers specify a node ID and a
// message kind, and this module manages the addresses and connections. Each peer has up to three
// connections:
//
//   control   requests, one-way messages    dialed when there is something to send
//   bulk      streams, large messages       dialed when a stream or a large message needs it
//   ports     clients of published ports    handed to the caller (see PortsConnection)
//
//   listener.ts       accepts connections        open-connections.ts  tracks all open connections
//   dialer.ts         dials addresses            peer-connections.ts  resolves duplicate connections
//   peer-dialer.ts    retries with backoff       keepalive.ts         closes dead and idle connections
//   bulk-routing.ts   chooses control or bulk    newcomer-call.ts     sends a joining node's request
//   clone-guard.ts    refuses copies of a node   paced-link.ts        makes transfers yield
//
// The handlers define the meaning of each kind of message.

import type { Socket } from 'node:net'
import type { Duplex } from 'node:stream'
import { assert } from '../../core/base/assert.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError, hasCode } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Certificate, CertificateRole } from '../secure/certificate.ts'
import type { ConnectionClass, Identity, PeerProof, TrustPolicy } from '../secure/handshake.ts'
import type { SecureStream } from '../secure/secure-stream.ts'
import { encodeFrame, makeFrame } from '../wire/frames.ts'
import { encodeEnvelope, encodeError } from '../wire/messages.ts'
import type { MuxStream } from '../wire/mux-stream.ts'
import { createSendQueue, type SendOptions, type SendQueue } from '../wire/send-queue.ts'
import type { AdmissionLimits } from './admission.ts'
import { type BulkRouting, createBulkRouting } from './bulk-routing.ts'
import { CloneGuard, type CloneHooks } from './clone-guard.ts'
import { type Connection, closeGraceMs, type MemberPeer, type PeerHandlers } from './connection.ts'
import { dialAborted, dialFirst, dialStream, identifyMember, probeAddress } from './dialer.ts'
import { type Listener, openListener } from './listener.ts'
import { type CallOptions, type CallReply, callAsNewcomer } from './newcomer-call.ts'
import { type IsStale, OpenConnections } from './open-connections.ts'
import { PeerConnections } from './peer-connections.ts'
import { type DialedMember, PeerDialer, type PeersClock } from './peer-dialer.ts'
import type { OtherProtocol } from './protocol-detection.ts'
import { type Address, isPathSilent, progressOf, roundTripMs } from './tcp.ts'

export interface PeersOptions {
  /** Called for every handshake, so that a new key or certificate takes effect immediately. */
  readonly identity: () => Identity
  readonly trust: TrustPolicy
  /**
   * Returns the role that a token's secret grants. Throws a CodedError with Swarm's message if the
   * secret is invalid.
   */
  readonly admitGuest: (secret: string, host: string) => CertificateRole | Promise<CertificateRole>
  readonly handlers: PeerHandlers
  readonly agentVersion: string
  /** The optional protocol features that this agent supports. */
  readonly features?: readonly string[]
  /** Reports whether heartbeats are rare to save traffic. Pings are then rare as well. */
  readonly isMetered?: () => boolean
  readonly clock: PeersClock
  readonly log: Log
  /**
   * Called when a control connection opens to a peer that had none. This includes a peer that
   * reconnects after a restart.
   */
  readonly onPeerUp?: (peer: MemberPeer) => void
  /** Called when the last control connection to the peer closes. The peer may still be running. */
  readonly onPeerDown?: (nodeId: NodeId, error: CodedError | undefined) => void
  /**
   * Called when a dial has failed because one of the two nodes does not accept the other's key. One
   * of them may have an outdated member table.
   */
  readonly onKeyRefused?: (nodeId: NodeId, address: Address) => void
  /** Called when a member has authenticated at a dialed address. `ip` is the address of its host. */
  readonly onDialed?: (nodeId: NodeId, address: Address, ip: string) => void
  readonly clones?: CloneHooks
  /** Called when a handler throws an unexpected error, which indicates a bug. */
  readonly onFault: (error: unknown, streamKind?: string) => void
  readonly admissionLimits?: AdmissionLimits
  /** The round-trip time at or above which large messages use the bulk connection. */
  readonly bulkRoundTripMs?: number
  /** Another protocol that shares the cluster port. */
  readonly others?: OtherProtocol
  /** Receives incoming `ports` connections. If it is absent, such connections are rejected. */
  readonly onPortsConnection?: (connection: PortsConnection) => void
}

/**
 * A connection between two nodes that carries the traffic of published ports. It has no
 * multiplexer, so the code that receives this connection reads and writes it directly.
 */
export interface PortsConnection {
  readonly stream: SecureStream
  readonly proof: PeerProof & { readonly type: 'member' }
  readonly socket: Socket
  readonly isDialer: boolean
}

export interface RequestOptions {
  readonly timeoutMs: number
  readonly signal?: AbortSignal
  /**
   * Selects the connection that carries the request. Use `bulk` if the reply is large and not
   * urgent.
   */
  readonly lane?: ConnectionClass
}

/** A request on a connection of its own, with other credentials than the node's usual ones. */
export interface SingleRequest {
  readonly nodeId: NodeId
  readonly identity: Identity
  readonly trust: TrustPolicy
  readonly kind: string
  readonly body: unknown
  readonly timeoutMs: number
}

export interface Peers {
  /** The handlers of clone-guard.ts. The caller adds them to `PeersOptions.handlers`. */
  readonly handlers: Pick<PeerHandlers, 'messages' | 'requests'>
  /**
   * Starts accepting connections, and closes any earlier listener with its connections. Rejects with
   * `unavailable` if the address cannot be bound.
   */
  readonly listen: (address: Address) => Promise<Address>
  /** Takes a connection that a client at `host` has opened through HTTPS. */
  readonly adopt: Listener['adopt']
  /**
   * Replaces the known addresses of a node. A node without addresses is reachable only after it has
   * dialed this node.
   */
  readonly setAddresses: (nodeId: NodeId, addresses: readonly Address[]) => void
  /** Sets the addresses at which the node was found. They are dialed after the known ones. */
  readonly setFoundAddresses: (nodeId: NodeId, addresses: readonly Address[]) => void
  /** Returns the certificate of the member at the address. Rejects with the error of the dial. */
  readonly identify: (address: Address) => Promise<Certificate>
  /** Connects to a node that is known to be up, and replaces a connection that has fallen silent. */
  readonly reach: (nodeId: NodeId) => Promise<void>
  /**
   * Dials the node if its control connection loses all packets, as after a NAT has forgotten it. The
   * old connection stays until a new one is open. Resolves to true if it was replaced.
   */
  readonly revive: (nodeId: NodeId) => Promise<boolean>
  /** Closes the connections that use an address which one of the two machines has lost. */
  readonly drop: (isStale: IsStale) => void
  /**
   * Sends a one-way message, which may be lost. While the target node is disconnected, up to 1,024
   * messages (12 MiB) are queued. When the queue is full, the oldest message is dropped. If there
   * is neither a connection to the target node nor an address for it, the message is dropped
   * immediately.
   */
  readonly send: (nodeId: NodeId, kind: string, body: unknown, options?: SendOptions) => void
  /** Sends the same one-way message to several nodes, and encodes it only once. */
  readonly sendToAll: (nodeIds: readonly NodeId[], kind: string, body: unknown) => void
  /**
   * Sends a request, and dials first if necessary. Rejects with the handler's CodedError or with
   * `timeout`. Rejects with `unavailable` if the node is unreachable or the connection closes. If
   * the connection closes, the request may already have been executed. If `body` is a function, it
   * is called once the connection is open, so that it can return current data.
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
  /**
   * Dials a connection for published ports, which the caller then owns. Rejects with the same
   * errors as `request`.
   */
  readonly dialPorts: (nodeId: NodeId) => Promise<PortsConnection>
  /**
   * Checks whether the address accepts TCP connections. Rejects with an `unavailable` or `timeout`
   * error that names the address and the reason.
   */
  readonly probe: (address: Address, timeoutMs: number) => Promise<void>
  /**
   * Performs only the handshake with the node at the address, so that both sides learn each other's
   * tenure. The node may be this node. Rejects with the error of the dial.
   */
  readonly knock: (nodeId: NodeId, address: Address) => Promise<void>
  /** Dials the address, sends one request and closes the connection. */
  readonly requestOnce: (address: Address, request: SingleRequest) => Promise<unknown>
  /** Sends one request on behalf of a joining node, which authenticates with a join token. */
  readonly call: (options: CallOptions) => Promise<CallReply>
  /**
   * Reports whether a stream to the given peer can be opened. This is always true if a bulk
   * connection is open. Otherwise there are two conditions: the peer's address is known, and the
   * peer did not dial the control connection. A peer that dialed the control connection might be
   * behind a NAT. Such a peer can be asked to open the stream itself.
   */
  readonly isStreamable: (nodeId: NodeId) => boolean
  /** Reports whether the node is connected through a network whose round trips no user notices. */
  readonly isNear: (nodeId: NodeId) => boolean
  /** Returns the peer if a control connection to it is open. */
  readonly peer: (nodeId: NodeId) => MemberPeer | undefined
  readonly list: () => readonly MemberPeer[]
  /**
   * Returns the number of encrypted records received from the node. An increase shows that the node
   * is alive.
   */
  readonly heard: (nodeId: NodeId) => number
  /**
   * Returns the bytes that the node's kernel has acknowledged on the control connection. An increase
   * shows that the machine is reachable, even if its agent is too busy to respond.
   */
  readonly deliveredBytes: (nodeId: NodeId) => number
  /** Reports whether a large one-way message is being received from any peer. */
  readonly isReceiving: () => boolean
  /**
   * Applies a change of the member table by updating roles and closing the connections of removed
   * nodes. If a peer has rotated its key, its old connections are closed gracefully a little later.
   */
  readonly recheck: () => void
  /** Replaces the control connections with new ones after this node has rotated its key. */
  readonly redial: () => void
  /** Closes the connections to a node. Without an error, the clients of published ports continue. */
  readonly disconnect: (nodeId: NodeId, error?: CodedError) => void
  readonly counts: () => Readonly<Record<string, number>>
  /** Closes all connections gracefully and stops listening. */
  readonly close: () => Promise<void>
}

/**
 * At or above this round-trip time, large messages delay other traffic enough to justify a second
 * connection.
 */
const bulkRoundTripMsUsual = 20
/** The longest round trip that `isNear` accepts. Local networks and cloud regions are below it. */
const nearMsMax = 10
/** How long `openStream` waits for a connection. */
const streamTimeoutMs = 10_000

interface Peer {
  readonly nodeId: NodeId
  readonly connections: PeerConnections
  readonly dialer: PeerDialer
  /** One-way messages for the control connection. */
  readonly sendQueue: SendQueue
  readonly bulkRouting: BulkRouting
  /** True between the calls of `onPeerUp` and `onPeerDown`. */
  isUp: boolean
}

/** Creates the peer table. It does not listen or dial until the caller asks it to. */
export function createPeers(options: PeersOptions): Peers {
  return new PeerTable(options)
}

class PeerTable implements Peers {
  readonly handlers: Peers['handlers']
  readonly #options: PeersOptions
  readonly #peers = new Map<NodeId, Peer>()
  readonly #connections: OpenConnections
  readonly #clones: CloneGuard
  readonly #closing = new AbortController()
  #listener: Listener | undefined
  /**
   * The number of messages that were dropped because this node had neither a connection to the
   * recipient nor an address for it.
   */
  #unaddressed = 0

  constructor(options: PeersOptions) {
    this.#options = options
    const { trust, agentVersion, features = [], clock, log, onFault } = options
    this.#clones = new CloneGuard({
      identity: options.identity,
      connectionsTo: (nodeId) => this.#peers.get(nodeId)?.connections.all() ?? [],
      managers: () =>
        [...this.#peers.values()]
          .flatMap(({ connections }) => connections.usable('control') ?? [])
          .filter(({ proof }) => proof.type === 'member' && proof.certificate.role === 'manager'),
      hooks: options.clones,
      clock,
      log,
      onFault,
    })
    this.handlers = this.#clones.handlers
    this.#connections = new OpenConnections({
      trust,
      agentVersion,
      features,
      isMetered: options.isMetered,
      clock,
      log,
      onFault,
      onOpen: (connection) => this.#opened(connection),
      onLargeMessage: (connection) => {
        const peer = this.#peerOf(connection)
        if (peer === undefined || connection.connectionClass !== 'control') return
        if (this.#hasLongRoundTrip(peer)) void peer.dialer.connectBulk()
      },
      onLeave: (connection) => {
        const peer = this.#peerOf(connection)
        if (peer !== undefined) this.#releaseQueue(peer, connection)
      },
      onClose: (connection, error) => this.#closed(connection, error),
    })
  }

  async listen(address: Address): Promise<Address> {
    await this.#listener?.close()
    this.#listener = undefined
    const { identity, trust, admitGuest, clock, log, admissionLimits, others } = this.#options
    this.#listener = await openListener({
      address,
      identity,
      trust,
      admitGuest,
      clock,
      log,
      onStream: (stream, from) => void this.#accepted(stream, from).catch(this.#options.onFault),
      ...defined({ limits: admissionLimits, others, admitKey: this.#options.handlers.keys?.admit }),
    })
    return this.#listener.address
  }

  adopt(link: Duplex, host: string): void {
    if (this.#listener === undefined) link.destroy()
    else this.#listener.adopt(link, host)
  }

  setAddresses(nodeId: NodeId, addresses: readonly Address[]): void {
    // No state is created for a peer without addresses. In a large cluster, that applies to most
    // members.
    if (addresses.length === 0 && !this.#peers.has(nodeId)) return
    this.#ensurePeer(nodeId).dialer.setAddresses(addresses)
  }

  setFoundAddresses(nodeId: NodeId, addresses: readonly Address[]): void {
    this.#ensurePeer(nodeId).dialer.setFoundAddresses(addresses)
  }

  identify(address: Address): Promise<Certificate> {
    const { identity, trust, clock: timers } = this.#options
    const { signal } = this.#closing
    return identifyMember(address, { identity: identity(), trust, timers, signal })
  }

  reach(nodeId: NodeId): Promise<void> {
    return this.#ensurePeer(nodeId).dialer.reach()
  }

  async revive(nodeId: NodeId): Promise<boolean> {
    const { connections, dialer } = this.#ensurePeer(nodeId)
    const control = connections.usable('control')
    if (control === undefined || !(await isPathSilent(control.socket, this.#options.clock)))
      return false
    return connections.usable('control') === control && (await dialer.redial())
  }

  drop(isStale: IsStale): void {
    this.#connections.drop(isStale)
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

  isNear(nodeId: NodeId): boolean {
    const control = this.#peers.get(nodeId)?.connections.get('control')
    return control?.isTunneled === false && roundTripMs(control.socket, 'shortest') <= nearMsMax
  }

  isStreamable(nodeId: NodeId): boolean {
    const peer = this.#peers.get(nodeId)
    if (peer === undefined) return false
    if (peer.connections.usable('bulk') !== undefined) return true
    // A node that dialed this node may be behind a NAT, so its advertised address may be
    // unreachable.
    const hasDialedUs = peer.connections.get('control')?.isDialer === false
    return peer.dialer.addresses.length > 0 && !hasDialedUs
  }

  async dialPorts(nodeId: NodeId): Promise<PortsConnection> {
    const { identity, trust, clock: timers } = this.#options
    const { addresses: all, handshakeTimeout } = this.#ensurePeer(nodeId).dialer
    // The caller needs a plain socket.
    const addresses = all.filter(({ tunnel }) => tunnel === undefined)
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
    const { stream, socket } = await handshakeTimeout.run((timeoutMs) =>
      dialFirst(addresses, {
        timers,
        signal: this.#closing.signal,
        attempt: (address, signal) => dialStream(address, initiator, { timers, signal, timeoutMs }),
        dispose: (late) => late.stream.destroy(),
      }),
    )
    const { peer: proof } = stream
    assert(proof.type === 'member', 'a responder is a member')
    return { stream, proof, socket, isDialer: true }
  }

  probe(address: Address, timeoutMs: number): Promise<void> {
    const { signal } = this.#closing
    return probeAddress(address, { timers: this.#options.clock, timeoutMs, signal })
  }

  async knock(nodeId: NodeId, address: Address): Promise<void> {
    const { identity, trust, clock: timers } = this.#options
    const { signal } = this.#closing
    const own = identity()
    const initiator = { type: 'member', identity: own, trust, lane: 'control', nodeId } as const
    const { stream } = await dialStream(address, initiator, { timers, signal })
    stream.destroy()
    const { peer: proof } = stream
    if (proof.type !== 'member' || nodeId !== own.nodeId) return
    await this.#clones.check(proof, { host: address.host, isDialer: true })
  }

  async requestOnce(address: Address, request: SingleRequest): Promise<unknown> {
    const { clock: timers, handlers } = this.#options
    const { nodeId, identity, trust, kind, body, timeoutMs } = request
    const { signal } = this.#closing
    // The peer would take a control connection for a replacement of the usual one.
    const initiator = { type: 'member', identity, trust, lane: 'bulk', nodeId } as const
    const { stream, socket } = await dialStream(address, initiator, { timers, signal })
    const how = { host: address.host, socket, isDialer: true, isSingleUse: true }
    const none = { ...handlers, messages: {}, requests: {}, streams: {} }
    const { mux } = await this.#connections.open(stream, { ...how, handlers: none }).opened
    return mux
      .request(kind, body, { timeoutMs, signal })
      .finally(() => void mux.close(closeGraceMs))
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

  deliveredBytes(nodeId: NodeId): number {
    const control = this.#peers.get(nodeId)?.connections.get('control')
    return (control && progressOf(control.socket)?.deliveredBytes) ?? 0
  }

  isReceiving(): boolean {
    return this.#connections.isReceiving()
  }

  recheck(): void {
    this.#connections.recheck()
  }

  redial(): void {
    for (const { connections, dialer } of this.#peers.values()) {
      if (connections.get('control') !== undefined) void dialer.redial()
    }
  }

  disconnect(nodeId: NodeId, error?: CodedError): void {
    const peer = this.#peers.get(nodeId)
    if (peer === undefined) return
    for (const { mux } of peer.connections.all()) {
      if (error !== undefined) mux.destroy(error)
      else closeReplaced(mux)
    }
    peer.dialer.setAddresses([])
    peer.dialer.setFoundAddresses([])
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

  /**
   * Returns the object that chooses between the control and bulk connections for a message to the
   * node. If the node has neither a connection nor an address, counts a dropped message and returns
   * undefined.
   */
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
      isFar: () => this.#hasLongRoundTrip(peer),
      connectBulk: () => dialer.connectBulk(),
    })
    const peer: Peer = { nodeId, connections, dialer, sendQueue, bulkRouting, isUp: false }
    sendQueue.wake = () => dialer.dialForMessages()
    this.#peers.set(nodeId, peer)
    return peer
  }

  /**
   * Returns the peer that owns the connection. Returns undefined if the connection belongs to a
   * joining node or has been replaced.
   */
  #peerOf(connection: Connection): Peer | undefined {
    const { proof } = connection
    if (proof.type !== 'member') return undefined
    const peer = this.#peers.get(proof.certificate.nodeId)
    return peer?.connections.has(connection) === true ? peer : undefined
  }

  #hasLongRoundTrip({ connections }: Peer): boolean {
    const { bulkRoundTripMs = bulkRoundTripMsUsual } = this.#options
    const control = connections.get('control')
    return (
      control !== undefined &&
      (control.isTunneled || roundTripMs(control.socket) >= bulkRoundTripMs)
    )
  }

  async #dialMember(address: Address, want: DialedMember): Promise<Connection> {
    const { identity, trust, clock: timers, handlers, onKeyRefused, onDialed } = this.#options
    const { connectionClass: lane, nodeId, signal, timeoutMs } = want
    const initiator = { type: 'member' as const, identity: identity(), trust, lane, nodeId }
    const { stream, socket } = await dialStream(address, initiator, {
      timers,
      signal,
      timeoutMs,
    }).catch((error: unknown) => {
      if (hasCode(error, 'not-a-member', 'permission-denied')) onKeyRefused?.(nodeId, address)
      throw error
    })
    const isTunneled = address.tunnel !== undefined
    const how = { host: address.host, socket, isTunneled, isDialer: true, handlers }
    const refusal = await this.#refuseClone(stream, how)
    // The refusal is about the peer. Its code and detail must not look like a refusal of this node.
    if (refusal !== undefined) throw new CodedError('unavailable', refusal.message)
    onDialed?.(nodeId, address, socket.remoteAddress ?? address.host)
    return this.#connections.open(stream, how).opened
  }

  async #accepted(
    stream: SecureStream,
    from: { readonly host: string; readonly socket: Socket | undefined },
  ): Promise<void> {
    const { peer: proof } = stream
    const { handlers, onPortsConnection } = this.#options
    const how = { ...from, isTunneled: from.socket === undefined, isDialer: false, handlers }
    if (this.#closing.signal.aborted) return stream.destroy()
    if (proof.type === 'guest') return this.#connections.openForNewcomer(stream, how)
    if (proof.type === 'key') {
      const refusal = this.#connections.openForKey(stream, proof.id, how)
      return refusal && sendRefusal(stream, refusal)
    }
    if ((await this.#refuseClone(stream, how)) !== undefined) return
    if (proof.lane !== 'ports') this.#connections.open(stream, how)
    else if (onPortsConnection === undefined || from.socket === undefined) stream.destroy()
    else onPortsConnection({ stream, proof, socket: from.socket, isDialer: false })
  }

  /**
   * Closes the stream and returns the reason if the connection must not open. No multiplexer is
   * created for such a stream, so nothing that the peer has already sent is handled.
   */
  async #refuseClone(
    stream: SecureStream,
    from: { readonly host: string; readonly isDialer: boolean },
  ): Promise<CodedError | undefined> {
    const { peer: proof } = stream
    assert(proof.type === 'member', 'a guest cannot be a copy')
    const checked = await this.#clones.check(proof, from)
    const refusal = this.#closing.signal.aborted ? dialAborted() : checked
    if (refusal === undefined) return undefined
    if (proof.lane === 'ports' || this.#closing.signal.aborted) stream.destroy()
    else sendRefusal(stream, refusal)
    return refusal
  }

  /**
   * Makes a newly opened connection the peer's current control or bulk connection, unless an
   * existing connection takes precedence.
   */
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
    if (old !== undefined && this.#connections.has(old)) closeReplaced(old.mux)
    const member = connection.peer()
    if (connectionClass !== 'control' || peer.isUp || member === undefined) return
    peer.isUp = true
    const { log, onPeerUp } = this.#options
    log('info', 'peer.up', { node: peer.nodeId, host: member.host, role: member.role })
    onPeerUp?.(member)
  }

  #closed(connection: Connection, error: CodedError | undefined): void {
    this.#clones.closed(connection, error)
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

  /**
   * Detaches the send queue from a closing control connection, so that the next message triggers a
   * new dial.
   */
  #releaseQueue({ sendQueue, dialer }: Peer, { connectionClass, mux }: Connection): void {
    if (connectionClass !== 'control') return
    mux.detachQueue()
    sendQueue.wake = () => dialer.dialForMessages()
  }
}

/** Closes a connection gracefully. The clients of published ports keep it until they have finished. */
function closeReplaced(mux: Connection['mux']): void {
  if (mux.hasLastingStreams)
    mux.retire(new CodedError('unavailable', 'the connection has been replaced'))
  else void mux.close(closeGraceMs)
}

/** Sends the reason instead of a hello message, and closes the stream. */
function sendRefusal(stream: SecureStream, refusal: CodedError): void {
  stream.send(encodeFrame(makeFrame('leave', 0, encodeError(refusal))), () => {})
  stream.close()
  stream.listen({ onRecord: () => {}, onClose: () => {} })
}

/** Waits for the promise, but rejects if the timeout expires or the signal aborts first. */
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
