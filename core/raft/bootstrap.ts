// Builds the initial state of a member that bootstraps a cluster, joins a cluster, or recovers
// alone after quorum is permanently lost. The caller writes this state to disk atomically before it
// calls `createRaft`.

import { assert } from '../base/assert.ts'
import { membershipSizeBytes } from './membership.ts'
import type { Entry, Epoch, HardState, MemberId, Membership, Restored } from './types.ts'

function hardState(epoch: Epoch, term: number, commit: number): HardState {
  const incarnation = { counter: 0, nonce: 0, foundTerm: 0, foundIndex: 0 }
  return {
    term,
    votedFor: undefined,
    commit,
    epoch,
    incarnation,
    starts: [],
    seen: {},
    promises: {},
  }
}

/**
 * Returns the state of a new cluster. If there are several founding members, they must all pass
 * identical arguments.
 */
export function bootstrapState(founding: {
  readonly membership: Membership
  readonly epoch: Epoch
}): Restored {
  const { membership, epoch } = founding
  assert(
    membership.members.some((member) => member.isVoter),
    'a cluster has at least 1 voter',
  )
  const sizeBytes = membershipSizeBytes(membership)
  const first: Entry = { type: 'config', index: 1, term: 1, sizeBytes, data: membership }
  return { hardState: hardState(epoch, 1, 1), snapshot: undefined, entries: [first] }
}

/**
 * Returns the state of a joining member, which knows only the epoch and waits for the leader to
 * contact it.
 */
export function joinState(epoch: Epoch): Restored {
  return { hardState: hardState(epoch, 0, 0), snapshot: undefined, entries: [] }
}

/**
 * Starts a new epoch from this member's state (`agent recover`). The member's whole log counts as
 * committed. The member becomes the only member of the cluster, and rejects messages from the
 * former members. Entries that existed only on the other members are lost.
 */
export function recoverState(
  restored: Restored,
  recovery: { readonly id: MemberId; readonly address: string; readonly epochId: string },
): Restored {
  const { hardState: old, snapshot, entries } = restored
  const { id, address, epochId } = recovery
  assert(epochId !== old.epoch.id, 'a new epoch has an id of its own')
  const index = (entries.at(-1)?.index ?? snapshot?.index ?? 0) + 1
  const term = old.term + 1
  const membership = { members: [{ id, address, isVoter: true }], removed: [] }
  const sizeBytes = membershipSizeBytes(membership)
  const entry: Entry = { type: 'config', index, term, sizeBytes, data: membership }
  const epoch = { counter: old.epoch.counter + 1, id: epochId, parent: old.epoch.id }
  return {
    hardState: { ...old, term, votedFor: undefined, commit: index, epoch, seen: {}, promises: {} },
    snapshot: snapshot === undefined ? undefined : { ...snapshot, epoch },
    entries: [...entries, entry],
  }
}

/**
 * A recovery adds 1 to the epoch counter, whereas a restore sets the counter to the time in
 * milliseconds. Counters that are this far apart therefore have a restore between them.
 */
const restoreGapMin = 1_000

/**
 * Reports whether `later` replaces `earlier`, as far as the two epochs show. A recovery replaces the
 * epoch that it continues, and a restore replaces all epochs before it.
 */
export function followsFrom(later: Epoch, earlier: Epoch): boolean {
  if (later.counter <= earlier.counter) return false
  if (later.counter - earlier.counter >= restoreGapMin) return true
  // Every epoch follows from the cluster's first epoch.
  return later.parent === earlier.id || earlier.parent === undefined
}
