// One node's view of the overlay networks. The view combines the state from the managers with the
// serving status of the node's own tasks. The node learns that status before the managers do. While
// the node is disconnected, the managers do not learn the status at all.

import { sharesAddress } from '../allocate/slot-addresses.ts'
import { equal } from '../base/equal.ts'
import type { NetworkId, TaskId } from '../base/id.ts'
import { changedKeys, Groups } from '../base/maps.ts'
import {
  applyOverlay,
  emptyOverlay,
  type NetworkState,
  type OverlayChange,
  type OverlayState,
  overlayOf,
  type ServingChange,
  withServing,
} from '../dispatch/overlay.ts'
import { isWanted, mayRun } from '../object/task.ts'
import {
  type DriverChange,
  isLingering,
  isRunning,
  isServing,
  type TaskDriver,
} from './task-driver.ts'

export class OverlayView {
  /** The state that the managers have sent. */
  #assigned: OverlayState = emptyOverlay
  /** This node's tasks, grouped by network. */
  readonly #own = new Groups<NetworkId, TaskId, TaskDriver>()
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
    const isSame = was !== undefined && was.task === is?.task
    if (isSame && servesOverlay(was) === servesOverlay(is) && isRunning(was) === isRunning(is))
      return
    for (const { networkId } of was?.task.networks ?? []) this.#own.set(networkId, id, undefined)
    for (const { networkId } of is?.task.networks ?? []) this.#own.set(networkId, id, is)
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
      const changes = network === undefined ? [] : localChanges(network, this.#own.get(id))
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

/**
 * Only the owner of a slot's address has an endpoint. A successor that starts without a manager
 * (task-handover.ts) takes that endpoint over, because it could otherwise neither resolve names nor
 * be found.
 */
function localChanges(
  { endpoints }: NetworkState,
  own: readonly TaskDriver[],
): readonly ServingChange[] {
  const stopped = own.filter(
    (each) => endpoints.has(each.task.id) && !mayRun(each.task) && !isRunning(each),
  )
  const changes = new Map<TaskId, ServingChange>()
  for (const driver of own) {
    const { task } = driver
    const change = { id: task.id, isServing: servesOverlay(driver) }
    const endpoint = endpoints.get(task.id)
    if (endpoint?.isServing === !change.isServing && !changes.has(task.id))
      changes.set(task.id, change)
    if (endpoint !== undefined || !isWanted(task) || !(mayRun(task) || isRunning(driver))) continue
    const replacedId = stopped.find(
      (other) => other.task.serviceId === task.serviceId && sharesAddress(task, other.task),
    )?.task.id
    if (task.slot === 0 && replacedId !== undefined)
      changes.set(replacedId, { ...change, replacedId })
  }
  return [...changes.values()]
}

/** A lingering task serves only other containers, and no longer serves published ports. */
function servesOverlay(driver: TaskDriver): boolean {
  return isServing(driver) || (isLingering(driver) && driver.status.state === 'running')
}
