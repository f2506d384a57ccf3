// Defines the cluster's membership and the rules for changing it. Only one member changes at a time
// (Raft thesis 4.1-4.2), so every quorum of the old configuration overlaps every quorum of the new
// configuration.

import type { Member, MemberId, Membership, MembershipChange, RefusalCause } from './types.ts'

export function memberOf(membership: Membership, id: MemberId): Member | undefined {
  for (const member of membership.members) if (member.id === id) return member
  return undefined
}

export function isVoter(membership: Membership, id: MemberId): boolean {
  return memberOf(membership, id)?.isVoter ?? false
}

export function voterCount(membership: Membership): number {
  let count = 0
  for (const member of membership.members) if (member.isVoter) count++
  return count
}

/** Returns the size of a quorum, which is more than half of the voters. */
export function quorumOf(membership: Membership): number {
  return Math.floor(voterCount(membership) / 2) + 1
}

/** Reports whether the voters that satisfy `has` form a quorum. */
export function hasQuorum(membership: Membership, has: (id: MemberId) => boolean): boolean {
  let count = 0
  for (const member of membership.members) if (member.isVoter && has(member.id)) count++
  return count >= quorumOf(membership)
}

/** Returns the highest value, such as a log index, that a quorum of voters has reached. */
export function quorumValue(membership: Membership, reached: (id: MemberId) => number): number {
  const values: number[] = []
  for (const member of membership.members) {
    if (!member.isVoter) continue
    const value = reached(member.id)
    let at = values.length
    while (at > 0 && (values[at - 1] ?? 0) < value) at--
    values.splice(at, 0, value)
  }
  return values[quorumOf(membership) - 1] ?? 0
}

/** The information that the leader needs to validate a membership change. */
export interface ChangeView {
  readonly isReachable: (id: MemberId) => boolean
  readonly entriesBehind: (id: MemberId) => number
  readonly entriesBehindMax: number
  readonly membersMax: number
  readonly removedKept: number
}

/** Returns the membership after the change, or the reason why the change is rejected. */
export function changeMembership(
  now: Membership,
  change: MembershipChange,
  view: ChangeView,
): Membership | RefusalCause {
  const verdict = checkMemberChange(now, change, view)
  if (verdict !== undefined) return verdict
  const next = applyChange(now, change, view.removedKept)
  if (voterCount(next) === 0) {
    return {
      reason: 'last-voter',
      text: `${change.id} is the last voter: promote another member first`,
    }
  }
  const changesVoters = change.type !== 'addLearner' && change.type !== 'changeAddress'
  if (changesVoters && isVoter(now, change.id) !== isVoter(next, change.id)) {
    if (!hasQuorum(next, view.isReachable)) {
      return {
        reason: 'quorum-unreachable',
        text:
          `${change.type} ${change.id} would leave ${voterCount(next)} voters, of which ` +
          `${quorumOf(next)} must be reachable; restore or remove the unreachable members first`,
      }
    }
  }
  return next
}

function checkMemberChange(
  now: Membership,
  change: MembershipChange,
  view: ChangeView,
): RefusalCause | undefined {
  const member = memberOf(now, change.id)
  const { id } = change
  if (change.type === 'addLearner') {
    if (member !== undefined) return { reason: 'already-member', text: `${id} is already a member` }
    if (now.removed.includes(id)) {
      return { reason: 'removed-before', text: `${id} was removed: join under a new member id` }
    }
    if (now.members.length >= view.membersMax) {
      return {
        reason: 'too-many-members',
        text: `the cluster has ${now.members.length} members, and the limit is ${view.membersMax}: remove a member first`,
      }
    }
    return undefined
  }
  if (member === undefined) return { reason: 'unknown-member', text: `${id} is not a member` }
  if (change.type === 'demote' && !member.isVoter) {
    return { reason: 'not-a-voter', text: `${id} is already a learner` }
  }
  if (change.type !== 'promote') return undefined
  if (member.isVoter) return { reason: 'not-a-learner', text: `${id} is already a voter` }
  const behind = view.entriesBehind(id)
  if (behind > view.entriesBehindMax || !view.isReachable(id)) {
    return {
      reason: 'learner-behind',
      text: `${id} is unreachable or too far behind the leader (${behind} entries, the limit is ${view.entriesBehindMax}): try again later`,
    }
  }
  return undefined
}

function applyChange(now: Membership, change: MembershipChange, removedKept: number): Membership {
  const replace = (edit: (member: Member) => Member): Membership => ({
    members: now.members.map((member) => (member.id === change.id ? edit(member) : member)),
    removed: now.removed,
  })
  switch (change.type) {
    case 'addLearner': {
      const learner = { id: change.id, address: change.address, isVoter: false }
      return { members: [...now.members, learner], removed: now.removed }
    }
    case 'promote':
      return replace((member) => ({ ...member, isVoter: true }))
    case 'demote':
      return replace((member) => ({ ...member, isVoter: false }))
    case 'changeAddress':
      return replace((member) => ({ ...member, address: change.address }))
    case 'remove':
      return {
        members: now.members.filter((member) => member.id !== change.id),
        removed: [...now.removed, change.id].slice(-removedKept),
      }
  }
}

/** Estimates the size of a configuration entry that holds this membership. */
export function membershipSizeBytes(membership: Membership): number {
  let sizeBytes = 16
  for (const member of membership.members) sizeBytes += member.id.length + member.address.length + 8
  for (const id of membership.removed) sizeBytes += id.length + 2
  return sizeBytes
}
