// Chooses the manager with which a node opens its next session. That manager is called the gateway.
//
// An open connection does not prove that a manager is alive, because a machine that loses power
// closes no connections. The choice therefore depends on what each manager did most recently, and
// every manager is tried once before any manager is tried again.

import type { NodeId } from '../../core/base/id.ts'

export interface GatewayCandidates {
  /** This node's ID, if this node runs a manager. */
  readonly own: NodeId | undefined
  readonly others: readonly NodeId[]
  readonly isConnected: (id: NodeId) => boolean
  /** A random number that spreads the nodes over the managers. */
  readonly random: number
}

export class GatewayChoice {
  /** The managers that have failed in the current round, in the order of their failures. */
  readonly #failed = new Set<NodeId>()
  /** The manager that most recently showed that it is alive. */
  #alive: NodeId | undefined

  /**
   * Returns the next manager to try, or undefined if none is known. Among the managers that have not
   * failed, the order is: this node's manager, the manager that responded last, a connected manager,
   * and any other manager.
   */
  choose({ own, others, isConnected, random }: GatewayCandidates): NodeId | undefined {
    const all = own === undefined ? others : [own, ...others]
    if (all.every((id) => this.#failed.has(id))) this.#beginRound(all.length)
    const untried = all.filter((id) => !this.#failed.has(id))
    const known = untried.find((id) => id === own || id === this.#alive)
    if (known !== undefined) return known
    const connected = untried.filter(isConnected)
    const from = connected.length > 0 ? connected : untried
    return from[random % from.length]
  }

  hasFailed(id: NodeId): boolean {
    return this.#failed.has(id)
  }

  /** Records that the manager has responded. Earlier failures of all managers are forgotten. */
  noteAlive(id: NodeId): void {
    this.#failed.clear()
    this.#alive = id
  }

  noteFailure(id: NodeId): void {
    this.#failed.add(id)
    if (this.#alive === id) this.#alive = undefined
  }

  /** Forgets the failures, because their cause may be gone. */
  reset(): void {
    this.#failed.clear()
  }

  /** A new round skips the manager that has just failed, unless it is the only one. */
  #beginRound(managerCount: number): void {
    const last = [...this.#failed].at(-1)
    this.#failed.clear()
    if (last !== undefined && managerCount > 1) this.#failed.add(last)
  }
}
