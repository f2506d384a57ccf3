// Decides which addresses a task inherits from its slot, and which task owns an inherited address.
//
// A replacement gets the overlay addresses of its predecessor, unless the two are meant to run
// together. The replacement's container is created while the predecessor still runs, so several
// tasks of a slot can have the same address in the store. Only one of them owns the address:
//
//   old   running ------------- stopping -- ended
//   new            assigned -- ready (waiting) ---- starting -- running
//   owner |------------- old --------------------|-------- new --------
//
// Nodes are sent only the owner's endpoint (core/dispatch/overlay-table.ts), and they drop frames
// that any other node sends from that address. A task on a lost node may still be running when its
// replacement takes the address. If the node returns, one of the two tasks is stopped: the
// replacement if only the old task is healthy, and otherwise the old task (core/control/handover.ts).

import type { NetworkId } from '../base/id.ts'
import { compareInSlot, isEnded, mayRun, stateRank, type Task } from '../object/task.ts'
import { allManagersSupport } from '../store/level.ts'
import type { View } from '../store/view.ts'

/** Returns the task's addresses on a network in CIDR notation, or an empty list. */
export function addressesOn(task: Task, id: NetworkId): readonly string[] {
  return task.networks.find(({ networkId }) => networkId === id)?.addresses ?? []
}

/** Reports whether the tasks have the same address on one of their networks. */
export function sharesAddress(task: Task, other: Task): boolean {
  return task.networks.some(({ networkId, addresses: [first = ''] }) =>
    addressesOn(other, networkId).includes(first),
  )
}

/** Returns the task that owns an address, given the unfinished and orphaned tasks that have the address. */
export function addressOwner(tasks: readonly Task[]): Task | undefined {
  return tasks.toSorted((a, b) => claimOf(a) - claimOf(b) || compareInSlot(a, b)).at(-1)
}

/**
 * Ranks a task's claim to its address. A task that was told to stop never outranks a task that may
 * run, regardless of what its node reports. An orphaned task yields to any other task.
 */
function claimOf(task: Task): number {
  if (task.status.state === 'orphaned') return -1
  if (!mayRun(task)) return isStarted(task) ? 1 : 0
  if (task.status.state === 'running') return 4
  return isPrepared(task) ? 3 : 2
}

function isStarted({ status }: Task): boolean {
  return stateRank(status.state) >= stateRank('starting')
}

function isPrepared({ status }: Task): boolean {
  return stateRank(status.state) >= stateRank('ready')
}

/**
 * Returns the tasks of a slot that must stop, because another task owns their address. A task that
 * is still being prepared displaces no other task, because its preparation may fail.
 */
export function displacedTasks(active: readonly Task[]): readonly Task[] {
  const started = active.filter(mayRun)
  return started.filter((task) => {
    const owner = addressOwner(started.filter((other) => sharesAddress(task, other)))
    return owner !== undefined && owner !== task && isPrepared(owner)
  })
}

/**
 * Returns the task whose addresses the slot currently has, out of the given tasks of that slot. This
 * is the task that is running, or else the one that ended last.
 */
export function lastAddressed(tasks: readonly Task[]): Task | undefined {
  return tasks
    .filter(({ networks }) => networks.length > 0)
    .sort(compareUse)
    .at(-1)
}

/** Orders tasks by how recently they used their addresses, with the most recent task last. */
export function compareUse(a: Task, b: Task): number {
  const stageOf = (task: Task): number => {
    if (isEnded(task.status.state)) return 0
    return isStarted(task) ? 2 : 1
  }
  return stageOf(a) - stageOf(b) || a.status.atMs - b.status.atMs || compareInSlot(a, b)
}

/**
 * Reports whether a task may be given the address of another task of its slot that may still have a
 * container. The two tasks must not be meant to run together.
 */
export function mayShareAddress(view: View, task: Task, other: Task): boolean {
  const { state } = other.status
  if (isEnded(state) && state !== 'orphaned') return true
  const later = compareInSlot(task, other) > 0 ? task : other
  return (state === 'orphaned' || waitsForSlot(later)) && allManagersSupport(view, 'slot-addresses')
}

/** Reports whether the task will not start before the earlier tasks of its slot have ended. */
function waitsForSlot({ desiredState, hold }: Task): boolean {
  return desiredState === 'ready' && (hold?.next ?? 'ready') === 'ready'
}
