// One node's view of the overlay networks. The view combines the state from the managers with the
// serving status of the node's own tasks. The node learns that status before the managers do. While
// the node is disconnected, the managers do not learn the status at all.

import { equal } from '../base/equal.ts'
import type { NetworkId, TaskId } from '../base/id.ts'
import { changedKeys, Groups } from '../base/maps.ts'
import {
  applyOverlay,
  emptyOverlay,
  type OverlayChange,
  type OverlayState,
  overlayOf,
  type ServingChange,
  withServing,
} from '../dispatch/overlay.ts'
import { type DriverChange, isLingering, isServing, type TaskDriver } from './task-driver.ts'

export class OverlayView {
  /** The state that the managers have sent. */
  #assigned: OverlayState = emptyOverlay
  /** Whether each of this node's tasks is ready to receive traffic, grouped by network. */
  readonly #own = new Groups<NetworkId, TaskId, ServingChange>()
  /**
   * `#last` is the last result of `next`. `#laid` holds the status of the local tasks that `next`
   * applied to each network.
   */
  #last: OverlayState = emptyOverlay
  readonly #laid = new Map<NetworkId, readonly ServingChange[]>()
  /**
   * The networks that have changed since the last call of `next`. The value tells whether the
   * change came from the managers ('assigned') or from a local task ('own').
   */
  readonly #stale = new Map<NetworkId, 'assigned' | 'own'>()
  #isAssignedAnew = false

  /**
   * The overlay state that the managers have sent, in the form that is stored on disk. The same
   * object is returned until the state changes.
   */
  get memory(): OverlayState {
    return this.#assigned
  }

  restore(state: OverlayState): void {
    for (const id of changedKeys(this.#assigned.networks, state.networks))
      this.#stale.set(id, 'assigned')
    this.#assigned = state
    this.#isAssignedAnew = true
  }

  assign(change: OverlayChange, isComplete: boolean): void {
    const state = applyOverlay(this.#assigned, change, isComplete)
    // A new session usually resends the state that is already known.
    const isKnown = isComplete && equal(overlayOf(state), overlayOf(this.#assigned))
    if (isKnown || state === this.#assigned) return
    this.restore(state)
  }

  follow({ id, was, is }: DriverChange): void {
    const serves = is !== undefined && servesOverlay(is)
    if (was?.task === is?.task && was !== undefined && servesOverlay(was) === serves) return
    for (const { networkId } of was?.task.networks ?? []) this.#own.set(networkId, id, undefined)
    for (const { networkId } of is?.task.networks ?? [])
      this.#own.set(networkId, id, { id, isServing: serves })
    for (const { networkId } of [was, is].flatMap((driver) => driver?.task.networks ?? [])) {
      if (!this.#stale.has(networkId)) this.#stale.set(networkId, 'own')
    }
  }

  /**
   * Returns the current state, or undefined if it has not changed. Unchanged networks keep their
   * object identity.
   */
  next(): OverlayState | undefined {
    if (this.#stale.size === 0 && !this.#isAssignedAnew) return undefined
    const networks = new Map(this.#last.networks)
    let isChanged = this.#isAssignedAnew
    for (const [id, reason] of this.#stale) {
      const network = this.#assigned.networks.get(id)
      const changes = this.#own
        .get(id)
        .filter((own) => network?.endpoints.get(own.id)?.isServing === !own.isServing)
      if (reason === 'own' && equal(changes, this.#laid.get(id) ?? [])) continue
      isChanged = true
      if (changes.length === 0) this.#laid.delete(id)
      else this.#laid.set(id, changes)
      if (network === undefined) networks.delete(id)
      else networks.set(id, withServing(network, changes))
    }
    this.#stale.clear()
    this.#isAssignedAnew = false
    if (!isChanged) return undefined
    this.#last = { networks, nodes: this.#assigned.nodes }
    return this.#last
  }
}

/** A lingering task serves only other containers, and no longer serves published ports. */
function servesOverlay(driver: TaskDriver): boolean {
  return isServing(driver) || (isLingering(driver) && driver.status.state === 'running')
}
