// Holds the connections to one peer, at most one of each class, and resolves duplicates.
//
//   Both nodes dial at the same time    The connection dialed by the smaller node ID is kept.
//   The peer's agent has restarted      All earlier connections are closed.
//   An earlier incarnation reconnects   It is rejected, because its state directory was copied.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { ConnectionClass } from '../secure/handshake.ts'
import { type Connection, closeGraceMs } from './connection.ts'

/** Two connections that open within this time are treated as simultaneous dials. */
const crossingMs = 10_000
/** The maximum number of earlier incarnations (runs of the peer's agent) that are remembered. */
const formerIncarnationsMax = 8

export class PeerConnections {
  readonly #nodeId: NodeId
  readonly #byClass = new Map<ConnectionClass, Connection>()
  #incarnation: string | undefined
  readonly #formerIncarnations = new Set<string>()

  constructor(nodeId: NodeId) {
    this.#nodeId = nodeId
  }

  get(connectionClass: ConnectionClass): Connection | undefined {
    return this.#byClass.get(connectionClass)
  }

  /** Returns the connection of this class (control or bulk), unless either side is closing it. */
  usable(connectionClass: ConnectionClass): Connection | undefined {
    const connection = this.#byClass.get(connectionClass)
    return connection?.mux.isUsable === true ? connection : undefined
  }

  all(): readonly Connection[] {
    return [...this.#byClass.values()]
  }

  has(connection: Connection): boolean {
    return this.#byClass.get(connection.connectionClass) === connection
  }

  delete(connection: Connection): void {
    if (this.has(connection)) this.#byClass.delete(connection.connectionClass)
  }

  /**
   * Makes the connection the peer's current control connection or bulk connection, depending on the
   * connection's class. If an existing connection takes precedence, closes the new connection and
   * returns false.
   */
  add(connection: Connection, ownId: () => NodeId): boolean {
    const { connectionClass, mux, proof } = connection
    const incarnation = proof.type === 'member' ? proof.incarnation : ''
    const refusal = this.refusalOf(incarnation)
    if (refusal !== undefined) {
      mux.destroy(refusal)
      return false
    }
    const old = this.#byClass.get(connectionClass)
    const isRestarted = this.#incarnation !== undefined && this.#incarnation !== incarnation
    if (isRestarted) this.#endFormer()
    else if (old !== undefined && !this.#isPreferred(connection, old, ownId)) {
      void mux.close(closeGraceMs)
      return false
    }
    this.#incarnation = incarnation
    this.#byClass.set(connectionClass, connection)
    return true
  }

  /**
   * Returns an error if `incarnation` identifies an earlier run of the peer's agent while a later
   * run is connected. Returns undefined otherwise.
   */
  refusalOf(incarnation: string): CodedError | undefined {
    if (!this.#formerIncarnations.has(incarnation) || this.#byClass.size === 0) return undefined
    return new CodedError(
      'permission-denied',
      `node ${this.#nodeId} runs twice: a more recently started agent with the same key is connected; ` +
        'if its state directory was copied, remove one of the two nodes and join it again',
      { detail: { isExpelled: true } },
    )
  }

  #isPreferred(connection: Connection, old: Connection, ownId: () => NodeId): boolean {
    if (!old.mux.isUsable) return true
    if (old.isDialer === connection.isDialer) return true
    // A new connection that opened much later than the old one replaces it. A node dials only when
    // it has no connection, so the peer must have lost the old one.
    if (connection.openedAtMs - old.openedAtMs > crossingMs) return true
    return connection.isDialer === ownId() < this.#nodeId
  }

  #endFormer(): void {
    const former = this.#formerIncarnations
    if (this.#incarnation !== undefined) former.add(this.#incarnation)
    for (const first of former) if (former.size > formerIncarnationsMax) former.delete(first)
    const restarted = new CodedError('unavailable', `node ${this.#nodeId} has restarted`)
    for (const { mux } of this.all()) mux.destroy(restarted)
    this.#incarnation = undefined
  }
}
