// Builds the update that a step returns. It combines the step's writes into one storage operation,
// withholds messages until that operation is durable, and computes when the next tick is needed.

import { defined } from '../base/defined.ts'
import { lastIndex, slice } from './log.ts'
import type { RaftState } from './state.ts'
import type { HardState, RaftUpdate, RoleState } from './types.ts'

/** Finishes a step by creating its storage operation, if one is needed, and returns the update. */
export function flush(state: RaftState): RaftUpdate {
  const { out } = state
  const save = makeOperation(state)
  if (save === undefined) releaseOrAttach(state)
  const role = changedRole(state)
  return {
    save,
    send: out.send,
    restore: out.restore,
    committed: out.committed,
    accepted: out.accepted,
    reads: out.reads,
    refused: out.refused,
    role,
    stopReason: out.stopReason,
    logRecords: out.logRecords,
    wakeTicks: wakeTicks(state),
  }
}

function makeOperation(state: RaftState): RaftUpdate['save'] {
  const { out, log } = state
  const hasEntries = out.unsavedFrom !== undefined && out.unsavedFrom <= lastIndex(log)
  const hasMore = out.chunk !== undefined || out.install !== undefined
  if (!out.isHardStateDirty && !hasEntries && !hasMore && out.compactTo === undefined) {
    return undefined
  }
  const id = state.operationNext++
  const before = state.pending.at(-1)?.lastIndex ?? state.durableIndex
  const installed = out.install === undefined ? before : out.install.index
  state.pending.push({
    id,
    startedAt: state.now,
    lastIndex: hasEntries ? lastIndex(log) : installed,
    selfVoteTerm: out.selfVoteTerm,
    withheld: out.withheld,
    introduced: out.introduced,
  })
  return {
    id,
    commit: state.commit,
    ...(out.isHardStateDirty ? { hardState: hardStateOf(state) } : {}),
    ...(hasEntries && out.unsavedFrom !== undefined
      ? { entries: slice(log, out.unsavedFrom, lastIndex(log)) }
      : {}),
    ...defined({ chunk: out.chunk, install: out.install, compactTo: out.compactTo }),
  }
}

/**
 * Handles messages that must wait for durable writes, if the current step wrote nothing itself. The
 * messages wait for the newest write in progress, or are sent now if no write is in progress.
 */
function releaseOrAttach(state: RaftState): void {
  const { withheld } = state.out
  if (withheld.length === 0) return
  const newest = state.pending.at(-1)
  if (newest === undefined) state.out.send.push(...withheld)
  else {
    state.pending[state.pending.length - 1] = {
      ...newest,
      withheld: [...newest.withheld, ...withheld],
    }
  }
}

function changedRole(state: RaftState): RoleState | undefined {
  const { role, term, leaderId, reportedRole: last } = state
  if (last.role === role && last.term === term && last.leaderId === leaderId) return undefined
  state.reportedRole = { role, term, leaderId }
  return state.reportedRole
}

function wakeTicks(state: RaftState): number | undefined {
  if (!state.isStarted || state.role === 'stopped') return undefined
  if (state.leader !== undefined) {
    // A leader without followers sends no heartbeats, so it wakes only once per election timeout.
    if (state.leader.progress.size === 0) return state.config.electionTicks
    return Math.max(1, state.leader.heartbeatAt - state.now)
  }
  if (state.memberships.length === 0) return undefined
  return Math.max(1, state.electionAt - state.now)
}

function hardStateOf(state: RaftState): HardState {
  const { term, votedFor, commit, epoch, incarnation, starts, seen, promises } = state
  return { term, votedFor, commit, epoch, incarnation, starts, seen, promises }
}
