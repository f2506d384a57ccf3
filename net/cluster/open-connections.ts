// Tracks all open connections of this node: to cluster members, to joining nodes and to the holders
// of access keys. After the handshake, the peer has 12 s to send its hello message. keepalive.ts then
// monitors the connection until it closes.

import type { Socket } from 'node:net'
import { CodedError } from '../../core/base/error.ts'
import type { CredentialId, NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { SteadyClock } from '../base/clock.ts'
import { hasAes } from '../linux/features.ts'
import type { PeerProof, TrustPolicy } from '../secure/handshake.ts'
import type { SecureStream } from '../secure/secure-stream.ts'
import { deltaFeature, requestDeltaFeature } from '../wire/delta-encoding.ts'
import { entryBytesFeature } from '../wire/entry-bytes.ts'
import { aesFeature, type Hello, protocolVersions } from '../wire/messages.ts'
import { keyHolderLimits, muxLimits, newcomerLimits } from '../wire/mux.ts'
import { type Connection, closeGraceMs, createConnection, type PeerHandlers } from './connection.ts'
import { Keepalive } from './keepalive.ts'

export interface OpenConnectionsOptions {
  readonly trust: TrustPolicy
  readonly agentVersion: string
  /** The optional protocol features that this agent supports. */
  readonly features: readonly string[]
  readonly isMetered?: (() => boolean) | undefined
  readonly clock: SteadyClock
  readonly log: Log
  readonly onFault: (error: unknown, streamKind?: string) => void
  /** Called when both sides have sent their hello, except on single-use connections. */
  readonly onOpen: (connection: Connection) => void
  /** Called when a message that is larger than one record starts to arrive. */
  readonly onLargeMessage: (connection: Connection) => void
  /** Called when the peer starts to close the connection. */
  readonly onLeave: (connection: Connection) => void
  readonly onClose: (connection: Connection, error: CodedError | undefined) => void
}

export interface OpenOptions {
  readonly host: string
  readonly socket: Socket | undefined
  /** True if the connection passes through HTTPS. */
  readonly isTunneled?: boolean
  readonly isDialer: boolean
  readonly handlers: PeerHandlers
  /** Whether the connection carries only one request. If so, `onOpen` is not called. */
  readonly isSingleUse?: boolean
}

/** The member at the other end of a connection, and the IP addresses of both ends. */
export interface ConnectionEnds {
  readonly nodeId: NodeId
  readonly localHost: string
  readonly remoteHost: string
}

/** Reports whether a connection uses an address that one of the two machines no longer has. */
export type IsStale = (ends: ConnectionEnds) => boolean

export function endsOf(nodeId: NodeId, { localAddress, remoteAddress }: Socket): ConnectionEnds {
  const plain = (host = ''): string => host.replace(/^::ffff:(?=\d+\.)/, '')
  return { nodeId, localHost: plain(localAddress), remoteHost: plain(remoteAddress) }
}

export function addressGone(): CodedError {
  return new CodedError('unavailable', 'the address of one of the two nodes has changed')
}

/** A slow peer may be silent for as long as on an open connection. */
const helloTimeoutMs = 12_000
const newcomersMax = 64
const newcomerMs = 60_000
const keyConnectionsMax = 32
/** The interval at which the key of each open connection is checked for revocation and expiry. */
const keyCheckMs = 1_000
const limitsByPeer = { member: muxLimits, guest: newcomerLimits, key: keyHolderLimits }

export class OpenConnections {
  readonly #options: OpenConnectionsOptions
  readonly #all = new Set<Connection>()
  /**
   * Maps the connection of each joining node to the function that cancels the connection's time
   * limit.
   */
  readonly #newcomers = new Map<Connection, () => void>()
  readonly #keepalive: Keepalive
  readonly #isAesQuick = hasAes()

  constructor(options: OpenConnectionsOptions) {
    this.#options = options
    this.#keepalive = new Keepalive(options.clock, options.isMetered)
  }

  has(connection: Connection): boolean {
    return this.#all.has(connection)
  }

  /**
   * Creates a connection on the stream. `opened` resolves when both sides have sent their hello.
   */
  open(
    stream: SecureStream,
    options: OpenOptions,
  ): { readonly connection: Connection; readonly opened: Promise<Connection> } {
    const { clock, log, onFault, onOpen, onLargeMessage, onLeave, onClose } = this.#options
    const { host, socket, isDialer, handlers } = options
    const connection = createConnection({
      stream,
      host,
      socket,
      isTunneled: options.isTunneled === true,
      isDialer,
      handlers,
      clock,
      log,
      onFault,
      hello: this.#hello(stream.peer.type),
      onOpen: () => {
        if (options.isSingleUse !== true) onOpen(connection)
      },
      onLargeMessage: () => onLargeMessage(connection),
      onLeave: () => onLeave(connection),
      onClose: (error) => {
        this.#all.delete(connection)
        this.#newcomers.get(connection)?.()
        this.#newcomers.delete(connection)
        this.#keepalive.delete(connection)
        onClose(connection, error)
      },
    })
    const { mux } = connection
    this.#all.add(connection)
    this.#keepalive.add(connection)
    const cancel = clock.after(helloTimeoutMs, () =>
      mux.destroy(
        new CodedError(
          'timeout',
          'timed out waiting for the hello message of the peer after the handshake',
        ),
      ),
    )
    const opened = mux.opened().then(() => connection)
    // The member table may have changed since the handshake. A call of `recheck` in that period
    // would have missed this connection, because it was not registered yet. The connection is
    // therefore checked now.
    if (options.isSingleUse !== true) this.#recheck(connection)
    mux.start()
    opened.then(cancel, cancel)
    return { connection, opened }
  }

  /**
   * Accepts the connection of a joining node and keeps it open for at most one minute. The
   * connection is rejected if too many joining nodes are already connected.
   */
  openForNewcomer(stream: SecureStream, options: OpenOptions): void {
    if (this.#newcomers.size >= newcomersMax) return stream.destroy()
    const { connection } = this.open(stream, options)
    if (!this.#all.has(connection)) return
    const cancel = this.#options.clock.after(newcomerMs, () => connection.mux.destroy())
    this.#newcomers.set(connection, cancel)
  }

  /**
   * Accepts the connection of a key's holder, and closes it when the key stops working. Returns the
   * reason, without using the stream, if there is no room for the connection.
   */
  openForKey(stream: SecureStream, id: CredentialId, options: OpenOptions): CodedError | undefined {
    const refusal = this.#makeRoomFor(id)
    if (refusal !== undefined) return refusal
    const { connection } = this.open(stream, options)
    const check = (): void => {
      if (!this.#all.has(connection)) return
      const reason = options.handlers.keys?.refusalOf(id)
      // The grace period lets a key that has revoked itself receive the response.
      if (reason === undefined) this.#options.clock.after(keyCheckMs, check)
      else void connection.mux.close(closeGraceMs)
    }
    check()
    return undefined
  }

  /**
   * At the limit, the key with the most connections loses its newest one. One key therefore cannot
   * lock out the administrator who wants to revoke it.
   */
  #makeRoomFor(id: CredentialId): CodedError | undefined {
    const all = [...this.#all].filter(({ proof }) => proof.type === 'key')
    if (all.length < keyConnectionsMax) return undefined
    const byKey = Map.groupBy(all, ({ proof }) => proof.type === 'key' && proof.id)
    const [most = []] = [...byKey.values()].sort((one, other) => other.length - one.length)
    const text = `the manager has reached its limit of ${keyConnectionsMax} connections with access keys: try again when other commands have finished`
    const refusal = new CodedError('resource-exhausted', text)
    if (most.length <= (byKey.get(id)?.length ?? 0) + 1) return refusal
    most.at(-1)?.mux.destroy(refusal)
    return undefined
  }

  /**
   * Applies a change of the member table by updating roles and closing the connections of removed
   * nodes.
   */
  recheck(): void {
    for (const connection of [...this.#all]) this.#recheck(connection)
  }

  /** Immediately closes the stale connections to members, because nothing can be sent on them. */
  drop(isStale: IsStale): void {
    for (const { proof, socket, mux } of [...this.#all]) {
      if (proof.type !== 'member' || socket === undefined) continue
      if (isStale(endsOf(proof.certificate.nodeId, socket))) mux.destroy(addressGone())
    }
  }

  isReceiving(): boolean {
    return [...this.#all].some(({ mux }) => mux.isReceiving)
  }

  counts(): { readonly connections: number; readonly guests: number } {
    return { connections: this.#all.size, guests: this.#newcomers.size }
  }

  /** Closes all connections gracefully. */
  async close(): Promise<void> {
    this.#keepalive.stop()
    await Promise.all([...this.#all].map(({ mux }) => mux.close(closeGraceMs)))
  }

  #recheck(connection: Connection): void {
    const { trust } = this.#options
    const { proof, mux, setRole } = connection
    if (proof.type !== 'member') return
    const { certificate } = proof
    const role = trust.roleOf(certificate)
    if (role !== undefined) setRole(role)
    // A restored manager can record a newcomer's key only in its new epoch, which may begin later.
    if (role === 'newcomer' && proof.role === role) trust.history?.accepted(certificate, undefined)
    const isDemoted = role === undefined && trust.isDemoted?.(certificate) === true
    const isSuperseded =
      role === undefined && !isDemoted && trust.isSuperseded?.(certificate) === true
    this.#keepalive.setSuperseded(connection, isSuperseded)
    if (role !== undefined || isSuperseded) return
    const text = `node ${certificate.nodeId} is no longer a member with that key`
    const error = new CodedError('not-a-member', text)
    if (!isDemoted) return mux.destroy(error)
    // Only the relayed clients of published ports continue.
    mux.retire(error)
    setRole(undefined)
  }

  #hello(type: PeerProof['type']): Hello {
    const { agentVersion, features } = this.#options
    return {
      versionMin: protocolVersions.min,
      versionMax: protocolVersions.max,
      agentVersion,
      features: [
        deltaFeature,
        requestDeltaFeature,
        entryBytesFeature,
        ...(this.#isAesQuick ? [aesFeature] : []),
        ...features,
      ],
      ...limitsByPeer[type],
    }
  }
}
