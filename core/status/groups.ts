// Combines the same problem on many nodes into one entry, so that the status of a fleet stays short.

import type { Condition, Consequence } from './condition.ts'
import { formatCount, formatNames } from './wording.ts'

/** Up to this many nodes get an entry each. */
export const separateNodesMax = 3

/** Follows the kind in the ID of a group, as in "node-group". */
export const groupMark = '-group'

/** Replaces the members of each large group with one condition. */
export function combineGroups(conditions: readonly Condition[]): Condition[] {
  // Any consequence that is not routine keeps its node apart, so that it is seen and sends an alert.
  const all = conditions.map((each): Condition => {
    const { group: _group, ...alone } = each
    return each.follows.every(({ routine }) => routine !== undefined) ? each : alone
  })
  return [...Map.groupBy(all, ({ group }) => group?.id).values()].flatMap(combine)
}

function combine(members: readonly Condition[]): readonly Condition[] {
  const newestFirst = members.toSorted((a, b) => b.sinceMs - a.sinceMs || (a.id < b.id ? -1 : 1))
  const [first] = newestFirst
  const founder = newestFirst.at(-separateNodesMax - 1)
  if (first?.group === undefined || founder === undefined) return members
  const { predicate, nodeName: _name, hasExample, ...fields } = first.group
  const title = `${members.length} nodes ${predicate}`
  const names = formatNames(
    newestFirst.flatMap(({ group }) => group?.nodeName ?? []),
    6,
  )
  return [
    {
      ...fields,
      kind: first.kind,
      title,
      message: `${title}: ${names}.${hasExample ? ` For example, ${first.message}` : ''}`,
      sinceMs: founder.sinceMs,
      isUrgent: members.some(({ isUrgent }) => isUrgent),
      follows: countConsequences(fields.id, members),
      members,
    },
  ]
}

function countConsequences(id: string, members: readonly Condition[]): readonly Consequence[] {
  const byKind = Map.groupBy(
    members.flatMap(({ follows }) => follows),
    ({ kind }) => kind,
  )
  return [...byKind].map(([kind, [first]]) => {
    const { length } = members.filter(({ follows }) => follows.some((each) => each.kind === kind))
    const subject = formatCount(length, 'node')
    return {
      id: `${id}:${kind}`,
      kind,
      subject,
      message: `${first?.routine} on ${length} of these nodes.`,
    }
  })
}

/** Returns the conditions with one entry for each node, which is what programs expect. */
export function withoutGroups(conditions: readonly Condition[]): readonly Condition[] {
  return conditions.flatMap((each) => each.members ?? each)
}

export function isGroupId(id: string): boolean {
  return id.split(':', 1).join().endsWith(groupMark)
}
