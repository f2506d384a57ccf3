// Handles the leader's messages on a follower. The follower appends entries, truncates conflicting
// entries and sends acknowledgements.

import { assert } from '../base/assert.ts'
import { awaitLeader } from './election.ts'
import { lastAtMost, lastIndex, termAt } from './log.ts'
import {
  appendEntry,
  becomeFollower,
  commitTo,
  mergePromises,
  type RaftState,
  send,
  sendWhenDurable,
  timeoutFor,
  truncateLog,
} from './state.ts'
import type { Append, Commit, Heartbeat, MemberId, Message } from './types.ts'

/**
 * Accepts the sender as the leader of the message's term. If that term is stale, notifies the
 * sender and returns false.
 */
export function followLeader(state: RaftState, from: MemberId, message: Message): boolean {
  if (message.term < state.term) {
    send(state, from, { type: 'termNotice' })
    return false
  }
  assert(state.leader === undefined || message.term > state.term, 'one leader a term')
  if (state.role !== 'follower' || message.term > state.term || state.leaderId !== from) {
    becomeFollower(state, message.term, from)
  }
  state.campaignsLost = 0
  state.leaderHeardAt = state.now
  awaitLeader(state)
  return true
}

export function onHeartbeat(state: RaftState, from: MemberId, message: Heartbeat): void {
  state.electionTicks = timeoutFor(state.config, message.electionTicks)
  awaitLeader(state)
  mergePromises(state, message.promises)
  if (state.role === 'stopped') return
  learnCommit(state, message.commit)
  if (message.isQuiet) return
  send(state, from, {
    type: 'heartbeatReply',
    round: message.round,
    sentAtTicks: message.sentAtTicks,
    lastIndex: lastIndex(state.log),
  })
}

export function onCommit(state: RaftState, message: Commit): void {
  learnCommit(state, message.commit)
}

/**
 * Advances the commit index, but only over entries that were confirmed to match the leader's log
 * after this member last started. The leader might be relying on an acknowledgement that this
 * member sent before a restart. If the disk was restored from an older image in between, the local
 * entries can differ from the acknowledged entries.
 */
function learnCommit(state: RaftState, commit: number): void {
  commitTo(state, Math.min(commit, state.matched))
}

export function onAppend(state: RaftState, from: MemberId, message: Append): void {
  const { prevIndex, prevTerm, entries } = message
  // A follower with a full disk cannot store entries. It does not respond, and the leader retries
  // later.
  if (state.isDiskFull && entries.length > 0) return
  const last = prevIndex + entries.length
  if (last <= state.commit) {
    // All these entries are already committed here, so this log matches the leader's up to the
    // local commit index.
    sendWhenDurable(state, from, { type: 'appendReply', match: state.commit })
    return
  }
  if (prevIndex > state.commit && termAt(state.log, prevIndex) !== prevTerm) {
    const hint = lastAtMost(state.log, Math.min(prevIndex, lastIndex(state.log)), prevTerm)
    send(state, from, {
      type: 'appendRefusal',
      prevIndex,
      hintIndex: hint.index,
      hintTerm: hint.term,
    })
    return
  }
  appendNew(state, message)
  state.matched = Math.max(state.matched, last)
  commitTo(state, Math.max(state.commit, Math.min(message.commit, last)))
  sendWhenDurable(state, from, { type: 'appendReply', match: last })
}

/**
 * Appends the entries that the log lacks. The log is truncated only if a new entry has a different
 * term than the existing entry at the same index. An old append message that arrives late therefore
 * cannot remove newer entries.
 */
function appendNew(state: RaftState, message: Append): void {
  for (const entry of message.entries) {
    if (entry.index <= state.commit) continue
    const here = termAt(state.log, entry.index)
    if (here === entry.term) continue
    if (here !== undefined) truncateLog(state, entry.index)
    appendEntry(state, entry)
  }
}
