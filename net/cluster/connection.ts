// One connection to one peer: a multiplexer, and the tables of handlers behind it. A kind that is not in
// its table is answered with `unimplemented`; a handler says which roles may use it.

import type { Socket } from 'node:net'
import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { SteadyClock } from '../base/clock.ts'
import type { Certificate, CertificateRole } from '../secure/certificate.ts'
import type { ConnectionClass, PeerProof, PeerRole } from '../secure/handshake.ts'
import { recordBytesMax } from '../secure/records.ts'
import type { SecureStream } from '../secure/secure-stream.ts'
import { recordTargetBytes } from '../wire/frames.ts'
import type { Agreement, Hello } from '../wire/messages.ts'
import { bulkRecordBytes, Mux, type MuxHandlers } from '../wire/mux.ts'
import type { Served } from '../wire/mux-requests.ts'
import type { MuxStream } from '../wire/mux-stream.ts'

/** A member, as its handshake has proved it and as the table of members has it now. */
export interface MemberPeer {
  readonly nodeId: NodeId
  readonly role: PeerRole
  readonly certificate: Certificate
  /** Another at each start of its agent. */
  readonly incarnation: string
  /** Its address as our socket sees it. */
  readonly host: string
  /** Protocol version and features that both know. */
  readonly agreement: Agreement
}

/** A node that has only a join token. */
export interface Newcomer {
  /** Its X25519 key, which it has proved to hold. */
  readonly key: Uint8Array
  /** What its token is for. */
  readonly role: CertificateRole
  /** Of that token, which may be rotated while the connection stands. */
  readonly secret: string
  readonly host: string
}

export interface MessageHandler {
  readonly from: readonly PeerRole[]
  /** A CodedError is logged, and the message dropped. */
  readonly handle: (peer: MemberPeer, body: unknown) => void
}
export interface RequestHandler {
  readonly from: readonly PeerRole[]
  /** Returns a promise of the reply, or the reply: that costs no timer, and is worth it for heartbeats. */
  readonly handle: (peer: MemberPeer, body: unknown, served: Served) => unknown
}
export interface StreamHandler {
  readonly from: readonly PeerRole[]
  /** The stream is reset with the error if this rejects. */
  readonly handle: (peer: MemberPeer, stream: MuxStream) => Promise<void>
}

/** Handlers by the kind of what comes in. */
export interface PeerHandlers {
  readonly messages: Readonly<Record<string, MessageHandler>>
  readonly requests: Readonly<Record<string, RequestHandler>>
  readonly streams: Readonly<Record<string, StreamHandler>>
  /** Requests of newcomers that have a token. */
  readonly guests: Readonly<
    Record<string, (newcomer: Newcomer, body: unknown, served: Served) => Promise<unknown>>
  >
}

export interface ConnectionOptions {
  readonly stream: SecureStream
  readonly host: string
  readonly socket: Socket
  readonly isDialer: boolean
  readonly hello: Hello
  readonly clock: SteadyClock
  readonly handlers: PeerHandlers
  readonly log: Log
  readonly onFault: (error: unknown) => void
  /** Both have sent their hello; nothing else of the peer was handled yet. */
  readonly onOpen: () => void
  readonly onLargeMessage: () => void
  readonly onLeave: () => void
  readonly onClose: (error: CodedError | undefined) => void
}

export interface Connection {
  readonly mux: Mux
  readonly proof: PeerProof
  readonly socket: Socket
  readonly connectionClass: ConnectionClass
  readonly isDialer: boolean
  readonly openedAtMs: number
  /** The member; undefined for a newcomer, and until its hello has come. */
  readonly peer: () => MemberPeer | undefined
  /** After a change of the table of members. */
  readonly setRole: (role: PeerRole) => void
}

/** What is in progress may end within this time when a connection is closed. */
export const closeGraceMs = 2_000

/** Makes the multiplexer of an open stream. Nothing is received until the caller starts it. */
export function createConnection(options: ConnectionOptions): Connection {
  const { host, socket, isDialer, stream, clock } = options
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
    link: stream,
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
  const setRole = (next: PeerRole): void => {
    role = next
  }
  const openedAtMs = clock.steadyMs()
  return { mux, proof, socket, connectionClass, isDialer, openedAtMs, peer, setRole }
}

/** Records are small where something urgent may wait behind them; a newcomer only waits for the table of members. */
function recordBytesOf(proof: PeerProof): number {
  if (proof.type === 'guest') return recordBytesMax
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
      // Each kind is logged once, and a peer that makes up kinds does not fill the log.
      if (refusedKinds.has(kind) || refusedKinds.size > 64) return
      refusedKinds.add(kind)
      const { code, message: reason } = error
      log('warn', 'peer.message-refused', { node: nodeIdOf(stream.peer), kind, code, reason })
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
      const handler = own(options.handlers.streams, kind)
      const member = permitted(handler, kind, peer())
      await handler?.handle(member, muxStream)
    }
    run().catch((error: unknown) => {
      const isCoded = error instanceof CodedError
      if (!isCoded) options.onFault(error)
      muxStream.reset(isCoded ? error : new CodedError('internal', `${kind}: a bug`))
    })
  }
}

/** The member, if its role may use the handler. Throws unimplemented or permission-denied. */
function permitted(
  handler: { readonly from: readonly PeerRole[] } | undefined,
  kind: string,
  member: MemberPeer | undefined,
): MemberPeer {
  if (handler === undefined || member === undefined) {
    throw new CodedError(
      'unimplemented',
      `this agent does not serve ${kind} now: it has just started, is no manager, or needs an upgrade`,
    )
  }
  if (handler.from.includes(member.role)) return member
  throw new CodedError(
    'permission-denied',
    `${kind} is for ${handler.from.join(' or ')}; node ${member.nodeId} is a ${member.role}`,
  )
}

/** The node's id, or what stands for it in logs. */
function nodeIdOf(proof: PeerProof): string {
  return proof.type === 'member' ? proof.certificate.nodeId : 'guest'
}

/** An entry that is really of the table, whatever kind the peer names. */
function own<T>(table: Readonly<Record<string, T>>, kind: string): T | undefined {
  return Object.hasOwn(table, kind) ? table[kind] : undefined
}
