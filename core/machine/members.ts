// Members: the managers as Raft has them. The leader brings Raft's membership to what the roles of the
// nodes say, takes back joins that nobody has followed up, and says who can be reached.

import { unreachable } from '../base/assert.ts'
import type { NodeId } from '../base/id.ts'
import { nextMemberStep } from '../dispatch/members.ts'
import { nextPendingJoins, pendingJoinMsMax } from '../dispatch/pending-joins.ts'
import type { Node } from '../object/node.ts'
import type { Membership } from '../raft/types.ts'
import type { Applied } from '../store/change.ts'
import type { ManagerContext } from './manager-context.ts'

/** How soon a refused change of membership is tried again. */
const retryMs = 200
/** A follower that answered no heartbeat for so long is called unreachable; on a long line, later. */
const reachableTicks = 20

export class Members {
  readonly #context: ManagerContext
  readonly #isRecoveryForced: boolean
  /** When to try the next change of Raft's membership again; Infinity: not by time. */
  #retryAtMs = Infinity
  /** When to look for pending joins that are overdue; Infinity: there are none. */
  #joinsAtMs = Infinity
  /** What Raft's membership was compared with last, and nothing was to be done. */
  #agreed: { readonly nodesIndex: number; readonly raft: readonly Membership[] } | undefined
  /** Index of the last entry that changed a node which has, or had, a place in Raft. */
  #nodesIndex = 0
  /** Raft's membership is left alone until the store has come so far. */
  #fromIndex = 0

  /** `isRecoveryForced`: a new epoch may take nodes that have followed another one. */
  constructor(context: ManagerContext, { isRecoveryForced }: { isRecoveryForced: boolean }) {
    this.#context = context
    this.#isRecoveryForced = isRecoveryForced
  }

  get wakeAtMs(): number {
    return Math.min(this.#retryAtMs, this.#joinsAtMs)
  }

  /** This manager leads now. */
  begin(nowMs: number): void {
    this.#agreed = undefined
    this.#joinsAtMs = nowMs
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
   * The first thing in a new epoch: the others that were managers are none any more. It is read from
   * the state, not told, so that a crash between the two does no harm.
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

  /** Brings Raft's membership one step nearer to the nodes' roles. */
  reconcile(nowMs: number): void {
    if (this.#retryAtMs !== Infinity && nowMs < this.#retryAtMs) return
    this.#retryAtMs = Infinity
    const { raft, store, runOwn, stepRaft, follow } = this.#context
    if (store.appliedIndex < this.#fromIndex) return
    const { membership, committedMembership: committed, id: leaderId } = raft
    const [agreed, nodesIndex] = [this.#agreed, this.#nodesIndex]
    const isSame = agreed?.raft[0] === membership && agreed.raft[1] === committed
    if (isSame && agreed.nodesIndex === nodesIndex) return
    const isReachable = (id: string): boolean => this.isReachable(id)
    const step = nextMemberStep(store.committed, { membership, committed, leaderId, isReachable })
    this.#agreed = step === undefined ? { nodesIndex, raft: [membership, committed] } : undefined
    if (step === undefined) return
    this.#retryAtMs = nowMs + retryMs
    switch (step.type) {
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

  /** Takes back joins whose node has not come: its answer was lost, and nobody asked again. */
  forgetOverdueJoins(nowMs: number): void {
    if (nowMs < this.#joinsAtMs) return
    const { raft, store, runOwn, log } = this.#context
    const { members } = raft.membership
    const isVoter = (memberId: string): boolean =>
      members.some((member) => member.id === memberId && member.isVoter)
    const { overdue, nextAtMs } = nextPendingJoins(store.newest, { nowMs, isVoter })
    this.#joinsAtMs = nextAtMs ?? Infinity
    for (const id of overdue) {
      log('warn', 'node.never-came', { node: id })
      runOwn({ type: 'node.forget', id }, nowMs)
    }
  }

  /** True if enough managers are heard of for a quorum of what remains without this one. */
  hasQuorumWithout(id: NodeId): boolean {
    const { raft, store } = this.#context
    const memberId = store.newest.get('node', id)?.memberId
    const voters = raft.membership.members.filter((member) => member.isVoter)
    const left = voters.filter((member) => member.id !== memberId)
    const reachable = left.filter((member) => this.isReachable(member.id))
    return left.length > 0 && reachable.length >= Math.floor(left.length / 2) + 1
  }

  /** True for this manager, and for one that has answered lately; only a leader can tell. */
  isReachable(id: string): boolean {
    const { raft } = this.#context
    if (id === raft.id) return true
    const follower = raft.followers.find((each) => each.id === id)
    const ticksMax = Math.max(reachableTicks, raft.electionTicks)
    return follower !== undefined && follower.heardTicksAgo <= ticksMax
  }

  /** True if a quorum was heard of so lately that there can be no other leader yet. */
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

/** A node whose join is in the log, and that has not said what it is. */
function isPendingJoin(object: Applied['after']): object is Node {
  return object?.kind === 'node' && object.description === undefined
}

function concernsRaft(object: Applied['after']): boolean {
  return object?.kind === 'node' && object.memberId !== undefined
}
