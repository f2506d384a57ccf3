// Lists the managers that vote. Every decision and message about the quorum outside Raft uses this list,
// because a node's role says only what the node is meant to become.

import type { NodeId } from '../base/id.ts'
import { type Node, nodeName } from '../object/node.ts'
import type { View } from './view.ts'

export interface Voting {
  /** The managers without a vote in this manager's Raft log. The store does not show them. */
  readonly nonVoterIds?: readonly NodeId[]
}

/** A change of role takes seconds, unless NAT or an unreachable manager prevents it. */
export const roleChangeMs = 30_000

/** A manager counts from the end of its promotion to the end of its demotion. */
export function votersOf(view: View, { nonVoterIds = [] }: Voting): readonly Node[] {
  return view
    .all('node')
    .filter(({ id, memberId }) => memberId !== undefined && !nonVoterIds.includes(id))
}

export function quorumOf(voterCount: number): number {
  return Math.floor(voterCount / 2) + 1
}

/**
 * Counts the managers on which a warning can rely: the voters that are not being demoted, and the nodes that
 * `isComing` expects to vote soon. The remark names the other managers, and is empty or starts with a space.
 */
export function countManagers(
  view: View,
  voting: Voting,
  isComing: (node: Node) => boolean = () => false,
): { readonly count: number; readonly remark: string } {
  const voterIds = votersOf(view, voting).map(({ id }) => id)
  const managers = view.all('node').filter(({ spec }) => spec.role === 'manager')
  const names = managers
    .filter((node) => !voterIds.includes(node.id) && !isComing(node))
    .map(nodeName)
  const remark = ` Managers whose promotion has not finished do not count: ${names.join(', ')}.`
  return { count: managers.length - names.length, remark: names.length === 0 ? '' : remark }
}
