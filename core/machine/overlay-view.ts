// Overlay networks as one node knows them: what the managers have sent, and over it which of its own tasks
// answer. That is known here first, and here alone while the node is cut off.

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
import { type DriverChange, isServing } from './task-driver.ts'

export class OverlayView {
  /** As the managers have sent it. */
  #assigned: OverlayState = emptyOverlay
  /** Whether this node's tasks serve, by their networks. */
  readonly #own = new Groups<NetworkId, TaskId, ServingChange>()
  /** What `next` has returned last, and what it had laid over which network. */
  #last: OverlayState = emptyOverlay
  readonly #laid = new Map<NetworkId, readonly ServingChange[]>()
  /** Networks that the managers, or a task of this node, have said something else of since. */
  readonly #stale = new Map<NetworkId, 'assigned' | 'own'>()
  #isAssignedAnew = false

  /** What the managers have sent, to be stored; the same object while that has not changed. */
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
    // A session that opens anew mostly brings what is known.
    const isKnown = isComplete && equal(overlayOf(state), overlayOf(this.#assigned))
    if (isKnown || state === this.#assigned) return
    this.restore(state)
  }

  follow({ id, was, is }: DriverChange): void {
    const serves = is !== undefined && isServing(is)
    if (was?.task === is?.task && was !== undefined && isServing(was) === serves) return
    for (const { networkId } of was?.task.networks ?? []) this.#own.set(networkId, id, undefined)
    for (const { networkId } of is?.task.networks ?? [])
      this.#own.set(networkId, id, { id, isServing: serves })
    for (const { networkId } of [was, is].flatMap((driver) => driver?.task.networks ?? [])) {
      if (!this.#stale.has(networkId)) this.#stale.set(networkId, 'own')
    }
  }

  /** All that is known now; undefined while that is what it was. Networks that are as they were are the same objects. */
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
