// Finds the bugs that the nodes have contained (core/base/bugs.ts). A bug that several nodes report
// is one problem.

import { parseBug } from '../base/bugs.ts'
import { type Node, nodeName, troubleKeyOf } from '../object/node.ts'
import type { View } from '../store/view.ts'
import { formatChoices } from './choices.ts'
import type { FoundCondition } from './condition.ts'

export function findBugConditions(view: View): readonly FoundCondition[] {
  const reports = view
    .all('node')
    .filter(({ status }) => status.state !== 'down')
    .flatMap((node) =>
      (node.description?.findings ?? []).flatMap((finding) => {
        const bug = parseBug(finding.text)
        const sinceMs = node.troublesSinceMs?.[troubleKeyOf.finding(finding)] ?? node.updatedAtMs
        return bug === undefined ? [] : bugCondition({ ...bug, sinceMs, node })
      }),
    )
    .sort((a, b) => b.sinceMs - a.sinceMs)
  // The oldest report of each bug comes last, and replaces the others.
  return [...new Map(reports.map((report) => [report.id, report])).values()]
}

/** Describes a bug. `node` is absent if the agent that computes the status has just met the bug. */
export function bugCondition(bug: {
  readonly subject: string
  readonly reason: string
  readonly sinceMs: number
  readonly node?: Node
}): FoundCondition {
  const { subject, reason, sinceMs, node } = bug
  const title = `A bug in Skep affects ${subject}`
  const where = node === undefined ? 'this node' : nodeName(node)
  return {
    id: `bug:${subject}`,
    kind: 'bug',
    subject,
    title,
    message: `${title}.`,
    // The text of an exception may quote user data, so it is kept out of alerts.
    quote: `The error on ${where} was: ${reason}`,
    sinceMs,
    isUrgent: false,
    follows: [],
    ...(node && { nodeId: node.id }),
    help: formatChoices([
      'Other work continues, and this problem clears at most 10 minutes after the last error.',
      'If it persists, undo the last change to the object or upgrade Skep.',
      `Please report the bug with the "bug.contained" line from the agent's log on ${where}.`,
    ]),
  }
}
