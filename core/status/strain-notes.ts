// Keeps a note of each node's stalls and dropouts for an hour. They are over when a user looks, but they
// explain requests that have waited or failed.

import { dropoutNoteMs, type Node, nodeName } from '../object/node.ts'
import type { View } from '../store/view.ts'
import type { StatusContext } from './condition.ts'
import { formatAge, formatCount, formatNames } from './wording.ts'

export function strainNotes(view: View, { nowMs }: StatusContext): readonly string[] {
  const nodes = view.all('node').filter(({ status }) => status.state !== 'down')
  // The longest stalls come first, because a long list is cut short.
  const stalled = nodes
    .filter(({ description }) => description?.stallSeconds !== undefined)
    .sort((a, b) => stallMsOf(b) - stallMsOf(a) || (nodeName(a) < nodeName(b) ? -1 : 1))
    .map((node) => `${nodeName(node)} (up to ${formatAge(stallMsOf(node))})`)
  const dropped = nodes.filter(
    ({ dropouts }) => dropouts && nowMs - dropouts.endedAtMs < dropoutNoteMs,
  )
  const series = dropped.flatMap(({ dropouts }) => dropouts ?? [])
  const count = series.reduce((sum, each) => sum + each.count, 0)
  const longestMs = Math.max(...series.map((each) => each.longestMs))
  const ageMs = nowMs - Math.max(...series.map(({ endedAtMs }) => endedAtMs))
  const notes: string[] = []
  if (stalled.length > 0) {
    notes.push(
      `The agent or a disk on ${formatNames(stalled)} stalled in the last hour, so clients or changes may have waited. If this recurs, check the disk, and look for a shortage with "agent top".`,
    )
  }
  if (dropped.length > 0) {
    notes.push(
      `${namesOf(dropped)} had ${formatCount(count, 'dropout')} of up to ${formatAge(longestMs)}, most recently ${formatAge(ageMs)} ago. If this recurs, check the network link.`,
    )
  }
  return notes
}

function stallMsOf({ description }: Node): number {
  return 1_000 * (description?.stallSeconds ?? 0)
}

function namesOf(nodes: readonly Node[]): string {
  return formatNames(nodes.map(nodeName).sort())
}
