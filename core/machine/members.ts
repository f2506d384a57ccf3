// Manages Raft's membership on the leader. It makes the membership match the nodes' roles, removes
// nodes that never completed their join, moves leadership away from a drained node, and reports
// which managers are reachable.

import { unreachable } from '../base/assert.ts'
import type { NodeId } from '../base/id.ts'
import { nextMemberStep } from '../dispatch/members.ts'
import { nextPendingJoins, pendingJoinMsMax } from '../dispatch/pending-joins.ts'
import { type Node, nodeOfMember } from '../object/node.ts'
import { upgradeId } from '../object/upgrade.ts'
import { trialOf } from '../object/upgrade-state.ts'
import { hasQuorum, isVoter } from '../raft/membership.ts'
import type { Membership } from '../raft/types.ts'
import type { Applied } from '../store/change.ts'
import type { ManagerContext } from './manager-context.ts'

/** The delay before a rejected membership change is retried. */
const retryMs = 200
/**
 * A follower is unreachable if it has not responded for this many ticks, or for the election
 * timeout if that is longer.
 */
const reachableTicks = 20
/**
 * A drained manager leads for at least this long. Its predecessor may have handed over because it is
 * stopping, and still appears to be healthy during that time.
 */
const drainedLeadMsMin = 3_000
/**
 * The limits of the pause between two attempts of a drained manager to hand over. The pause is long
 * because the cluster accepts no writes during an attempt. It doubles while the attempts fail or
 * leadership keeps coming back.
 */
const handOverPauseMsMin = 30_000
const handOverPauseMsMax = 16 * 60_000

export class Members {
  readonly #context: ManagerContext
  readonly #isRecoveryForced: boolean
  /** The time of the next attempt to change the membership, or Infinity if none is scheduled. */
  #retryAtMs = Infinity
  /** The time of the next check for overdue joins, or Infinity if no joins are pending. */
  #joinsAtMs = Infinity
  /**
   * The inputs of the last comparison between Raft's membership and the nodes' roles. They are
   * stored only if that comparison found nothing to change.
   */
  #agreed: { readonly nodesIndex: number; readonly raft: readonly Membership[] } | undefined
  /** The index of the last log entry that changed a node that is, or used to be, a Raft member. */
  #nodesIndex = 0
  /** Raft's membership is not changed until the store has applied the log up to this index. */
  #fromIndex = 0
  /** The earliest time at which a drained leader may try to hand over. */
  #handOverAtMs = -Infinity
  #handOverPauseMs = handOverPauseMsMin
  #handedOverAtMs = -Infinity
  #handOverCount = 0

  /**
   * If `isRecoveryForced` is true, nodes can switch to a recovery's new epoch from any epoch, not
   * only from the epoch that was recovered.
   */
  constructor(context: ManagerContext, { isRecoveryForced }: { isRecoveryForced: boolean }) {
    this.#context = context
    this.#isRecoveryForced = isRecoveryForced
  }

  get wakeAtMs(): number {
    return Math.min(this.#retryAtMs, this.#joinsAtMs)
  }

  /** Called when this manager becomes the leader. */
  begin(nowMs: number): void {
    this.#agreed = undefined
    this.#joinsAtMs = nowMs
    // The pause outlasts the term, because a successor that loses its election deposes this leader.
    this.#handOverAtMs = Math.max(this.#handOverAtMs, nowMs + drainedLeadMsMin)
    this.#recover(nowMs)
  }

  end(): void {
    this.#retryAtMs = Infinity
    this.#joinsAtMs = Infinity
  }

  follow(applied: readonly Applied[]): void {
    const { store, isReady } = this.#context
    for (const { before, after } of applied) {
      if (concernsRaft(before) || concernsRaft(after)) this.#nodesIndex = store.appliedIndex
      if (!isReady() || !isPendingJoin(after)) continue
      this.#joinsAtMs = Math.min(this.#joinsAtMs, after.updatedAtMs + pendingJoinMsMax)
    }
  }

  /**
   * Records a new epoch after a recovery, which demotes all other managers. The stored state shows
   * whether the epoch has been recorded. If the manager crashes in the middle of a recovery, this
   * step therefore runs after the restart.
   */
  #recover(nowMs: number): void {
    const { raft, store, runOwn, log } = this.#context
    const { id: memberId, epoch } = raft
    const cluster = store.newest.cluster()
    if (cluster === undefined || epoch.counter <= (cluster.epoch?.counter ?? 1)) return
    const mark = { counter: epoch.counter, isForced: this.#isRecoveryForced }
    runOwn({ type: 'cluster.recover', epoch: mark, memberId }, nowMs)
    this.#fromIndex = raft.lastIndex
    log('warn', 'cluster.recovered', { epoch: epoch.counter, manager: memberId })
  }

  run(nowMs: number): void {
    this.#reconcile(nowMs)
    this.#forgetOverdueJoins(nowMs)
  }

  /** Performs the next step that brings Raft's membership closer to the nodes' roles. */
  #reconcile(nowMs: number): void {
    if (this.#retryAtMs !== Infinity && nowMs < this.#retryAtMs) return
    this.#retryAtMs = Infinity
    const { raft, store, runOwn, stepRaft, follow } = this.#context
    if (store.appliedIndex < this.#fromIndex) return
    const { membership, committedMembership: committed, id: leaderId } = raft
    const [agreed, nodesIndex] = [this.#agreed, this.#nodesIndex]
    const isSame = agreed?.raft[0] === membership && agreed.raft[1] === committed
    if (isSame && agreed.nodesIndex === nodesIndex) return this.#handOverIfDrained(nowMs)
    const step = nextMemberStep(store.committed, {
      membership,
      committed,
      leaderId,
      isReachable: (id) => this.isReachable(id),
      isInformed: (id) =>
        id === leaderId ||
        raft.followers.some((each) => each.id === id && each.match >= nodesIndex),
    })
    this.#agreed = step === undefined ? { nodesIndex, raft: [membership, committed] } : undefined
    if (step === undefined) return
    this.#retryAtMs = nowMs + retryMs
    switch (step.type) {
      case 'wait':
        return
      case 'retire':
        return runOwn({ type: 'node.retire', id: step.id, memberId: step.memberId }, nowMs)
      case 'transfer':
        return follow(stepRaft({ type: 'transferRequested' }))
      case 'change':
        return follow(stepRaft({ type: 'membershipProposed', change: step.change }))
      default:
        return unreachable(step)
    }
  }

  /**
   * Transfers leadership from a drained node to an active one. A drained manager is about to be
   * switched off, or is a small machine that exists only to provide a third vote.
   */
  #handOverIfDrained(nowMs: number): void {
    const { raft, store, stepRaft, follow } = this.#context
    const nodeOf = (id: string): Node | undefined => store.committed.get('node', nodeOfMember(id))
    if (nowMs < this.#handOverAtMs || nodeOf(raft.id)?.spec.availability !== 'drain') return
    // A manager on trial must lead, so that a fault in the new executable's leader code shows.
    if (trialOf(store.newest.get('upgrade', upgradeId), nodeOfMember(raft.id))) return
    const candidates = raft.followers.filter(({ id, state, match, heardTicksAgo }) => {
      const node = nodeOf(id)
      const isActive = node?.spec.availability === 'active' && node.status.state === 'ready'
      const isCurrent = state === 'replicate' && match >= raft.commit
      const isHeard = heardTicksAgo < raft.electionTicksMin
      return isActive && isCurrent && isHeard && isVoter(raft.membership, id)
    })
    // The candidates take turns, because one of them may be unable to reach a quorum.
    const successor = candidates[this.#handOverCount % candidates.length]
    if (successor === undefined) return
    const isRepeated = nowMs < this.#handedOverAtMs + 2 * this.#handOverPauseMs
    const pauseMs = isRepeated ? 2 * this.#handOverPauseMs : handOverPauseMsMin
    this.#handOverPauseMs = Math.min(pauseMs, handOverPauseMsMax)
    this.#handedOverAtMs = nowMs
    this.#handOverAtMs = nowMs + this.#handOverPauseMs
    this.#handOverCount += 1
    follow(stepRaft({ type: 'transferRequested', to: successor.id }))
  }

  /**
   * Removes nodes that never connected after joining, for example because the join response was
   * lost and the node did not retry.
   */
  #forgetOverdueJoins(nowMs: number): void {
    if (nowMs < this.#joinsAtMs) return
    const { raft, store, runOwn, log } = this.#context
    const { overdue, nextAtMs } = nextPendingJoins(store.newest, {
      nowMs,
      isVoter: (memberId) => isVoter(raft.membership, memberId),
    })
    this.#joinsAtMs = nextAtMs ?? Infinity
    for (const id of overdue) {
      log('warn', 'node.never-came', { node: id })
      runOwn({ type: 'node.forget', id }, nowMs)
    }
  }

  /**
   * Reports whether the reachable managers would still form a quorum if this node were removed, both now and
   * after the demotions that have not finished.
   */
  hasQuorumWithout(id: NodeId): boolean {
    const { raft, store } = this.#context
    const memberId = store.newest.get('node', id)?.memberId
    const voters = raft.membership.members.filter((member) => member.isVoter)
    const left = voters.filter((member) => member.id !== memberId)
    const staying = left.filter(
      (member) => store.newest.get('node', nodeOfMember(member.id))?.spec.role !== 'worker',
    )
    return [left, staying].every((members) =>
      hasQuorum({ ...raft.membership, members }, (each) => this.isReachable(each)),
    )
  }

  /**
   * Reports whether a member is this manager or has responded recently. Only the leader knows this
   * for other members.
   */
  isReachable(id: string): boolean {
    const { raft } = this.#context
    if (id === raft.id) return true
    const follower = raft.followers.find((each) => each.id === id)
    const ticksMax = Math.max(reachableTicks, raft.electionTicks)
    return follower !== undefined && follower.heardTicksAgo <= ticksMax
  }

  /**
   * Whether this leader has heard from a quorum recently enough to be sure that no other leader has
   * been elected.
   */
  get isQuorate(): boolean {
    const { id, membership, followers, electionTicksMin } = this.#context.raft
    const voters = membership.members.filter((member) => member.isVoter)
    const heard = voters.filter((voter) => {
      const follower = followers.find((each) => each.id === voter.id)
      return (
        voter.id === id || (follower !== undefined && follower.heardTicksAgo < electionTicksMin)
      )
    })
    return heard.length > voters.length / 2
  }
}

/** Reports whether the object is a node that has joined but has not sent its description yet. */
function isPendingJoin(object: Applied['after']): object is Node {
  return object?.kind === 'node' && object.description === undefined
}

function concernsRaft(object: Applied['after']): boolean {
  return object?.kind === 'node' && object.memberId !== undefined
}
