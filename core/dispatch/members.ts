// Computes the changes that make Raft's membership match the nodes' roles, one change at a time.
//
//   role manager, key known      -> add as learner -> promote once it has caught up
//   role worker, or node removed -> remove (a leader transfers leadership first) -> retire its key

import type { NodeId } from '../base/id.ts'
import { hasQuorum } from '../raft/membership.ts'
import type { Membership, MembershipChange } from '../raft/types.ts'
import type { View } from '../store/view.ts'

export type MemberStep =
  | { readonly type: 'change'; readonly change: MembershipChange }
  /**
   * The leader itself must be removed from Raft. It first transfers leadership to another manager,
   * which then performs the removal.
   */
  | { readonly type: 'transfer' }
  /** Raft has removed this member, so the member's manager key must no longer be accepted. */
  | { readonly type: 'retire'; readonly id: NodeId; readonly memberId: string }
  /** A member must be removed, but the others might not form a quorum without it. */
  | { readonly type: 'wait' }

interface RaftView {
  /** The membership in effect, and the last committed membership. */
  readonly membership: Membership
  readonly committed: Membership
  readonly leaderId: string
  readonly isReachable: (memberId: string) => boolean
  /**
   * Whether the member has stored the latest change of a role. A member that failed just before that
   * change still counts as reachable, but is not informed.
   */
  readonly isInformed: (memberId: string) => boolean
}

/**
 * Returns the next step for changing Raft's membership, or undefined if the membership already
 * matches the nodes' roles.
 */
export function nextMemberStep(view: View, raft: RaftView): MemberStep | undefined {
  const { members, removed } = raft.membership
  for (const { id, spec, memberId } of view.all('node')) {
    if (memberId === undefined) continue
    const isIn = [...members, ...raft.committed.members].some((each) => each.id === memberId)
    const isOver = spec.role === 'worker' || raft.committed.removed.includes(memberId)
    if (!isIn && isOver) return { type: 'retire', id, memberId }
  }
  const wanted = new Set<string>()
  // A learner that is unreachable or behind is promoted last, so that it does not delay other
  // learners. A learner that has never connected is promoted only after all pending removals of
  // members are done.
  let silent: MemberStep | undefined
  let neverCame: MemberStep | undefined
  for (const { spec, description, memberId: id, managerAddress: address } of view.all('node')) {
    if (spec.role !== 'manager' || id === undefined || address === undefined) continue
    wanted.add(id)
    if (removed.includes(id)) continue
    const member = members.find((each) => each.id === id)
    if (member === undefined) return { type: 'change', change: { type: 'addLearner', id, address } }
    if (member.address !== address) {
      return { type: 'change', change: { type: 'changeAddress', id, address } }
    }
    if (member.isVoter) continue
    const promotion: MemberStep = { type: 'change', change: { type: 'promote', id } }
    if (raft.isReachable(id) && raft.isInformed(id)) return promotion
    if (description === undefined && !raft.isReachable(id)) neverCame = promotion
    else silent = promotion
  }
  const learner = members.find(({ id, isVoter }) => !isVoter && !wanted.has(id))
  if (learner !== undefined) return { type: 'change', change: { type: 'remove', id: learner.id } }
  // A voter is removed after the promotions, so that its replacement can vote first.
  return silent ?? nextRemoval(raft, wanted) ?? neverCame
}

/** Returns the nodes that have a manager's identity but no vote, because their role is changing. */
export function nonVoterIdsOf(view: View, { members }: Membership): readonly NodeId[] {
  const isVoter = (memberId: string): boolean =>
    members.some((each) => each.id === memberId && each.isVoter)
  return view
    .all('node')
    .flatMap(({ id, memberId }) => (memberId === undefined || isVoter(memberId) ? [] : id))
}

function nextRemoval(raft: RaftView, wanted: ReadonlySet<string>): MemberStep | undefined {
  const { membership, leaderId } = raft
  const leaving = membership.members.filter((member) => !wanted.has(member.id))
  const others = leaving.filter((member) => member.id !== leaderId)
  const next = others.find(({ id }) => {
    const rest = { ...membership, members: membership.members.filter((each) => each.id !== id) }
    return hasQuorum(rest, (each) => raft.isReachable(each) && raft.isInformed(each))
  })
  if (next !== undefined) return { type: 'change', change: { type: 'remove', id: next.id } }
  if (others.length > 0) return { type: 'wait' }
  return leaving.length > 0 && wanted.size > 0 ? { type: 'transfer' } : undefined
}
