// Notes the tasks that still have the old value of a node label, or of a secret that such a label selects.

import { findOutdatedEnv } from '../control/outdated-env.ts'
import type { View } from '../store/view.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import { formatCount } from './wording.ts'

/** A script can change a label on every node, and that must not hide the other notes. */
const nodesMax = 3

export function findNodeEnvNotes(
  view: View,
  { nowMs, alone }: StatusContext,
): readonly FoundCondition[] {
  // A worker does not know its own labels.
  if (alone !== undefined) return []
  const all = view.all('node').flatMap((node) => findOutdatedEnv(view, node))
  return [...Map.groupBy(all, ({ serviceId }) => serviceId).values()].flatMap((entries) => {
    const isSummary = entries.length > nodesMax
    return entries
      .slice(0, isSummary ? 1 : nodesMax)
      .map(({ serviceId, serviceName, message, help, command, restart }) => ({
        id: `node-env:${serviceId}`,
        kind: 'service',
        subject: serviceName,
        serviceId,
        title: `${serviceName} has an old value on a node`,
        message: isSummary
          ? `${message} It also has old values on ${formatCount(entries.length - 1, 'other node')}, and "${restart}" replaces all its tasks.`
          : message,
        help,
        command,
        sinceMs: nowMs,
        isUrgent: false,
        isNote: true,
        follows: [],
      }))
  })
}
