// One connection to a peer, which consists of a multiplexer and the handlers for incoming traffic.
// A message kind that has no handler gets the error `unimplemented`. Each handler lists the roles
// that may call it.

import type { Socket } from 'node:net'
import { CodedError, hasCode } from '../../core/base/error.ts'
import type { CredentialId, NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { SteadyClock } from '../base/clock.ts'
import type { Certificate, CertificateRole } from '../secure/certificate.ts'
import type { ConnectionClass, PeerProof, PeerRole } from '../secure/handshake.ts'
import { recordBytesMax } from '../secure/records.ts'
import type { SecureStream } from '../secure/secure-stream.ts'
import { recordTargetBytes } from '../wire/frames.ts'
import type { Agreement, Hello } from '../wire/messages.ts'
import { bulkRecordBytes, Mux, type MuxHandlers } from '../wire/mux.ts'
import type { RequestContext } from '../wire/mux-requests.ts'
import type { MuxStream } from '../wire/mux-stream.ts'
import { pacedLink } from './paced-link.ts'
import { progressOf } from './tcp.ts'

/** A peer that has authenticated as a member, with its current role from the member table. */
export interface MemberPeer {
  readonly nodeId: NodeId
  readonly role: PeerRole
  readonly certificate: Certificate
  /** Identifies one run of the peer's agent. The value changes every time that agent starts. */
  readonly incarnation: string
  /** The remote address of the socket. */
  readonly host: string
  /** The protocol version and the features that both sides support. */
  readonly agreement: Agreement
}

/** A node that is not a member of the cluster yet, and has authenticated only with a join token. */
export interface Newcomer {
  /** The newcomer's X25519 public key, which the handshake has authenticated. */
  readonly key: Uint8Array
  /** The role that the join token grants. */
  readonly role: CertificateRole
  /**
   * The secret of the join token that the node presented. The cluster's token might be rotated
   * while the connection is open.
   */
  readonly secret: string
  readonly host: string
}

export interface MessageHandler {
  readonly from: readonly PeerRole[]
  /**
   * Handles a message. If this function throws a CodedError, the error is logged and the message is
   * dropped.
   */
  readonly handle: (peer: MemberPeer, body: unknown) => void
}
export interface RequestHandler {
  readonly from: readonly PeerRole[]
  /**
   * Handles a request, and returns the reply or a promise of the reply. A synchronous reply needs
   * no timeout timer, which makes frequent requests such as heartbeats cheaper.
   */
  readonly handle: (peer: MemberPeer, body: unknown, served: RequestContext) => unknown
}
export interface StreamHandler {
  readonly from: readonly PeerRole[]
  /** Handles a stream. If the promise rejects, the stream is reset with the error. */
  readonly handle: (peer: MemberPeer, stream: MuxStream) => Promise<void>
}

/** The kind of stream that carries HTTP for the holder of an access key. */
export const keyStreamKind = 'key.api'

/** Serves the holders of access keys, who can open streams of `keyStreamKind` and nothing else. */
export interface KeyHandlers {
  /** Returns the ID of the key. Throws `unauthenticated` if the secret is invalid. */
  readonly admit: (secret: string) => Promise<CredentialId>
  /** Returns the reason why an admitted key no longer works on this node, if there is one. */
  readonly refusalOf: (id: CredentialId) => CodedError | undefined
  readonly serve: (stream: MuxStream, id: CredentialId, host: string) => Promise<void>
}

/** The handlers for incoming traffic, keyed by the kind of message. */
export interface PeerHandlers {
  readonly messages: Readonly<Record<string, MessageHandler>>
  readonly requests: Readonly<Record<string, RequestHandler>>
  readonly streams: Readonly<Record<string, StreamHandler>>
  /** The handlers for requests from nodes that have only a join token. */
  readonly guests: Readonly<
    Record<string, (newcomer: Newcomer, body: unknown, served: RequestContext) => Promise<unknown>>
  >
  readonly keys?: KeyHandlers
}

export interface ConnectionOptions {
  readonly stream: SecureStream
  readonly host: string
  readonly socket: Socket | undefined
  readonly isTunneled: boolean
  readonly isDialer: boolean
  readonly hello: Hello
  readonly clock: SteadyClock
  readonly handlers: PeerHandlers
  readonly log: Log
  /** Called with a bug. If the handler of a stream has thrown it, only that stream has ended. */
  readonly onFault: (error: unknown, streamKind?: string) => void
  /**
   * Called when both sides have sent their hello, before any other message from the peer is
   * handled.
   */
  readonly onOpen: () => void
  readonly onLargeMessage: () => void
  readonly onLeave: () => void
  readonly onClose: (error: CodedError | undefined) => void
}

export interface Connection {
  readonly mux: Mux
  readonly proof: PeerProof
  /** Absent on the manager's side of a tunnel, where the socket belongs to the web proxy. */
  readonly socket: Socket | undefined
  readonly isTunneled: boolean
  readonly connectionClass: ConnectionClass
  readonly isDialer: boolean
  readonly openedAtMs: number
  /**
   * Returns the cluster member at the other end. Returns undefined if the other node is still
   * joining or its hello message has not arrived yet.
   */
  readonly peer: () => MemberPeer | undefined
  /** Updates the peer's role after the member table has changed. Without a role, it is served nothing. */
  readonly setRole: (role: PeerRole | undefined) => void
}

/** How long requests and streams may take to finish when their connection is being closed. */
export const closeGraceMs = 2_000

/**
 * Creates a multiplexer on a secure stream. Nothing is received until the caller starts the
 * multiplexer.
 */
export function createConnection(options: ConnectionOptions): Connection {
  const { host, socket, isTunneled, isDialer, stream, clock } = options
  const { peer: proof } = stream
  let role: PeerRole | undefined = proof.type === 'member' ? proof.role : undefined
  const connectionClass = proof.type === 'member' ? proof.lane : 'control'

  const peer = (): MemberPeer | undefined => {
    const { agreement } = mux
    if (proof.type !== 'member' || role === undefined || agreement === undefined) return undefined
    const { certificate, incarnation } = proof
    return { nodeId: certificate.nodeId, role, certificate, incarnation, host, agreement }
  }
  const mux = new Mux({
    link: connectionClass === 'bulk' ? pacedLink(stream, () => progressOf(socket), clock) : stream,
    isDialer,
    hello: options.hello,
    timers: clock,
    recordBytes: recordBytesOf(proof),
    handlers: {
      onMessage: messageDispatcher(options, peer),
      onRequest: requestDispatcher(options, peer),
      onStream: streamDispatcher(options, peer),
      onOpen: options.onOpen,
      onLargeMessage: options.onLargeMessage,
      onLeave: options.onLeave,
      onClose: options.onClose,
      onFault: options.onFault,
    },
  })
  const setRole = (next: PeerRole | undefined): void => {
    role = next
  }
  const openedAtMs = clock.steadyMs()
  return { mux, proof, socket, isTunneled, connectionClass, isDialer, openedAtMs, peer, setRole }
}

/**
 * Returns the size of the encrypted records on a connection. Records are small if urgent messages
 * might have to wait behind them. A joining node has no urgent messages and only waits for the
 * member table, so it gets the largest size.
 */
function recordBytesOf(proof: PeerProof): number {
  if (proof.type !== 'member') return recordBytesMax
  return proof.lane === 'bulk' ? bulkRecordBytes : recordTargetBytes
}

type FindPeer = () => MemberPeer | undefined

function messageDispatcher(options: ConnectionOptions, peer: FindPeer): MuxHandlers['onMessage'] {
  const { handlers, log, stream } = options
  const refusedKinds = new Set<string>()
  return (kind, body) => {
    try {
      const handler = own(handlers.messages, kind)
      const member = permitted(handler, kind, peer())
      handler?.handle(member, body)
    } catch (error) {
      if (!(error instanceof CodedError)) return options.onFault(error)
      // Each message kind is logged once, and the number of logged kinds is limited, so that a peer
      // cannot fill the log.
      if (refusedKinds.has(kind) || refusedKinds.size > 64) return
      refusedKinds.add(kind)
      const { code, message: reason } = error
      // A node whose role is changing gets Raft messages too early or too late, and Raft repeats them.
      const isRoutine = kind === 'raft' && hasCode(error, 'unimplemented', 'not-found')
      log(isRoutine ? 'info' : 'warn', 'peer.message-refused', {
        node: nodeIdOf(stream.peer),
        kind,
        code,
        reason,
      })
    }
  }
}

function requestDispatcher(options: ConnectionOptions, peer: FindPeer): MuxHandlers['onRequest'] {
  const { handlers, host, stream } = options
  const { peer: proof } = stream
  return (kind, body, served) => {
    if (proof.type === 'guest') {
      const handle = own(handlers.guests, kind)
      const { key, role, secret } = proof
      if (handle !== undefined) return handle({ key, role, secret, host }, body, served)
    }
    const handler = own(handlers.requests, kind)
    const member = permitted(handler, kind, peer())
    return handler?.handle(member, body, served)
  }
}

function streamDispatcher(options: ConnectionOptions, peer: FindPeer): MuxHandlers['onStream'] {
  return (muxStream) => {
    const { kind } = muxStream
    const run = async (): Promise<void> => {
      const { peer: proof } = options.stream
      if (proof.type === 'key' && kind === keyStreamKind) {
        return options.handlers.keys?.serve(muxStream, proof.id, options.host)
      }
      const handler = own(options.handlers.streams, kind)
      const member = permitted(handler, kind, peer())
      await handler?.handle(member, muxStream)
    }
    run().catch((error: unknown) => {
      const isCoded = error instanceof CodedError
      if (!isCoded) options.onFault(error, kind)
      muxStream.reset(isCoded ? error : new CodedError('internal', `${kind}: a bug`))
    })
  }
}

/**
 * Returns the member if the member's role is allowed to call the handler. Throws `unimplemented` or
 * `permission-denied`.
 */
function permitted(
  handler: { readonly from: readonly PeerRole[] } | undefined,
  kind: string,
  member: MemberPeer | undefined,
): MemberPeer {
  if (handler === undefined || member === undefined) {
    throw new CodedError(
      'unimplemented',
      `this agent does not serve ${kind} now: it has just started, is not a manager, or needs an upgrade`,
    )
  }
  if (handler.from.includes(member.role)) return member
  throw new CodedError(
    'permission-denied',
    `${kind} is for ${handler.from.join(' or ')}; node ${member.nodeId} is a ${member.role}`,
  )
}

/** Returns the node ID for logging, or the type of a peer that is not a member. */
function nodeIdOf(proof: PeerProof): string {
  return proof.type === 'member' ? proof.certificate.nodeId : proof.type
}

/** Looks up a handler and ignores inherited properties, because the peer chooses the key. */
function own<T>(table: Readonly<Record<string, T>>, kind: string): T | undefined {
  return Object.hasOwn(table, kind) ? table[kind] : undefined
}
