// Implements linearizable reads that bypass the log (ReadIndex, Raft thesis 6.4).
//
// A read waits for three conditions. First, the leader must have committed an entry in its own
// term, because its commit index may be outdated until then. Second, a quorum must respond to a
// heartbeat that was sent after the read arrived. This proves that the leader has not been
// replaced. Finally, the application must apply all entries up to the read index.
//
// Reads that arrive while a heartbeat round is in flight share the next round.

import { present } from '../base/assert.ts'
import { hasQuorum } from './membership.ts'
import { membershipOf, type RaftState, refuse } from './state.ts'

/**
 * Registers a read request. A later Raft update reports the result by listing the same `context` in
 * either `reads` or `refused`.
 */
export function requestRead(state: RaftState, context: number): void {
  const { leader } = state
  if (leader === undefined) {
    const text = `${state.id} is not the leader; send the request to ${state.leaderId ?? 'the next leader'}`
    refuse(state, { what: 'read', reason: 'not-leader', text, context })
    return
  }
  const { readsMax } = state.config.limits
  if (leader.reads.length >= readsMax) {
    const text = `${leader.reads.length} reads are pending, and the limit is ${readsMax}: try again later`
    refuse(state, { what: 'read', reason: 'too-many-reads', text, context })
    return
  }
  const index = state.commit >= leader.firstIndex ? state.commit : undefined
  leader.reads.push({ context, index, round: leader.round + 1 })
}

/**
 * Assigns a read index to the reads that were waiting for the leader to commit the first entry of
 * its term.
 */
export function assignReadIndexes(state: RaftState): void {
  const leader = present(state.leader, 'the leader state')
  if (state.commit < leader.firstIndex) return
  for (const read of leader.reads) read.index ??= state.commit
  confirmReads(state)
}

/**
 * Confirms each pending read for which a quorum has acknowledged the required round of heartbeats.
 */
export function confirmReads(state: RaftState): void {
  const leader = present(state.leader, 'the leader state')
  const membership = membershipOf(state)
  while (leader.reads.length > 0) {
    const read = leader.reads[0]
    if (read === undefined || read.index === undefined) return
    const { round, index, context } = read
    const isConfirmed = hasQuorum(membership, (id) =>
      id === state.id ? leader.round >= round : (leader.progress.get(id)?.roundAcked ?? 0) >= round,
    )
    if (!isConfirmed) return
    leader.reads.shift()
    state.out.reads.push({ context, index })
  }
}

/**
 * Returns the number of the heartbeat round that must be sent to confirm the pending reads. Returns
 * 0 if no read is pending or a round is still in flight.
 */
export function roundOfNewestRead(state: RaftState): number {
  const leader = present(state.leader, 'the leader state')
  const oldest = leader.reads[0]
  if (oldest === undefined) return 0
  // While the oldest read is waiting for responses to a heartbeat round, no new round is started.
  // Newer reads wait for the following round.
  return oldest.round > leader.round ? oldest.round : 0
}
