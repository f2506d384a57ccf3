// Implements leadership transfer, in which the leader hands over to a follower that has the whole
// log (Raft thesis 3.10).

import { isResponding, leaderOf } from './followers.ts'
import { lastIndex } from './log.ts'
import { isVoter, memberOf, quorumOf, voterCount } from './membership.ts'
import { sendAppends } from './replication.ts'
import { logEvent, membershipOf, type RaftState, refuse, send } from './state.ts'
import type { MemberId, RefusalCause } from './types.ts'

/**
 * Starts a leadership transfer to the given member or, by default, to the most up-to-date
 * responding voter.
 */
export function startTransfer(state: RaftState, to: MemberId | undefined): void {
  const { leader } = state
  const refuseIt = (cause: RefusalCause): void => refuse(state, { what: 'transfer', ...cause })
  if (leader === undefined) {
    refuseIt({ reason: 'not-leader', text: `${state.id} is not the leader` })
    return
  }
  if (to !== undefined && !isVoter(membershipOf(state), to)) {
    const reason = memberOf(membershipOf(state), to) ? 'not-a-voter' : 'unknown-member'
    refuseIt({ reason, text: `${to} cannot become the leader: choose a voting member` })
    return
  }
  if (to === state.id) return
  const target = to ?? bestSuccessor(state)
  if (target === undefined || !isResponding(state, target)) {
    const text = `no other reachable voter can take over leadership (there are ${voterCount(membershipOf(state))} voters, and the quorum is ${quorumOf(membershipOf(state))})`
    refuseIt({ reason: 'nobody-to-take-over', text })
    return
  }
  leader.transfer = { to: target, deadline: state.now + 2 * state.electionTicks, isSent: false }
  logEvent(state, 'raft.transfer-started', { to: target })
  tickTransfer(state)
}

function bestSuccessor(state: RaftState): MemberId | undefined {
  let best: { id: MemberId; match: number } | undefined
  for (const { id, match } of leaderOf(state).progress.values()) {
    if (!isVoter(membershipOf(state), id) || !isResponding(state, id)) continue
    if (best === undefined || match > best.match) best = { id, match }
  }
  return best?.id
}

/**
 * Sends `timeoutNow` to the successor once it has caught up. Aborts the transfer at its deadline.
 */
export function tickTransfer(state: RaftState): void {
  const leader = leaderOf(state)
  const { transfer } = leader
  if (transfer === undefined) return
  const progress = leader.progress.get(transfer.to)
  if (progress === undefined || state.now >= transfer.deadline) {
    leader.transfer = undefined
    logEvent(state, 'raft.transfer-failed', { to: transfer.to })
    return
  }
  if (transfer.isSent) return
  if (progress.match < lastIndex(state.log)) {
    sendAppends(state, progress)
    return
  }
  transfer.isSent = true
  send(state, transfer.to, { type: 'timeoutNow' })
}
