// Holds the connections to one peer, at most one of each class, and resolves duplicates.
//
//   Both nodes dial at the same time    The connection dialed by the smaller node ID is kept.
//   The peer's agent has restarted      All earlier connections are closed.
//
// clone-guard.ts has already checked that a new run of the peer's agent is not a copy of the node.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { ConnectionClass } from '../secure/handshake.ts'
import { type Connection, closeGraceMs } from './connection.ts'

/** Two connections that open within this time are treated as simultaneous dials. */
const crossingMs = 10_000

export class PeerConnections {
  readonly #nodeId: NodeId
  readonly #byClass = new Map<ConnectionClass, Connection>()
  #incarnation: string | undefined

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

  #isPreferred(connection: Connection, old: Connection, ownId: () => NodeId): boolean {
    if (!old.mux.isUsable) return true
    if (old.isDialer === connection.isDialer) return true
    // A new connection that opened much later than the old one replaces it. A node dials only when
    // it has no connection, so the peer must have lost the old one.
    if (connection.openedAtMs - old.openedAtMs > crossingMs) return true
    return connection.isDialer === ownId() < this.#nodeId
  }

  #endFormer(): void {
    const restarted = new CodedError('unavailable', `node ${this.#nodeId} has restarted`)
    for (const { mux } of this.all()) mux.destroy(restarted)
    this.#incarnation = undefined
  }
}
