// Limits the cluster's status and events to what the role `deploy` may see. The problems are found in
// the whole cluster, because a view without the other stacks would show false problems.

import type { Condition, Consequence, Status } from '../../../core/status/condition.ts'
import { combineGroups, withoutGroups } from '../../../core/status/groups.ts'
import type { View } from '../../../core/store/view.ts'
import type { ClusterEvent } from '../event-log.ts'
import { withoutOtherServices } from './stack-backend.ts'
import { stackView } from './stack-view.ts'

/** Keeps the problems and notes of the stack. A cause outside the stack is omitted. */
export function stackStatus(view: View, stack: string, status: Status): Status {
  const visible = stackView(view, stack)
  const isOwn = ({ kind, subject, serviceId }: Consequence): boolean =>
    serviceId === undefined
      ? kind.startsWith('stack') && subject === stack
      : visible.get('service', serviceId) !== undefined
  const masked = <Row extends Consequence>(row: Row): Row => ({
    ...row,
    message: withoutOtherServices(view, stack, row.message),
  })
  const narrow = (condition: Condition): readonly Condition[] => {
    const { sinceMs, isUrgent } = condition
    const follows = condition.follows.filter(isOwn).map(masked)
    if (isOwn(condition) || condition.kind === 'leader') return [{ ...masked(condition), follows }]
    return follows.map((each) => ({ ...each, title: each.message, sinceMs, isUrgent, follows: [] }))
  }
  const conditions = combineGroups(withoutGroups(status.conditions).flatMap(narrow))
  const notes = (status.notes ?? [])
    .filter(({ serviceId }) => serviceId !== undefined && visible.get('service', serviceId))
    .map((note) => ({ ...note, text: withoutOtherServices(view, stack, note.text) }))
  return { conditions, moreCount: 0, transitions: status.transitions.flatMap(narrow), notes }
}

/** Returns the event as the stack may see it. The events of removed services are hidden. */
export function stackEvents(
  view: View,
  stack: string,
  event: ClusterEvent,
): readonly ClusterEvent[] {
  const { type, id, attributes } = event
  const visible = stackView(view, stack)
  const { service = '', message } = attributes
  const object =
    type === 'task'
      ? visible.named('service', service)
      : type === 'alert'
        ? undefined
        : visible.get(type, id)
  if (object === undefined) return []
  if (message === undefined) return [event]
  return [
    {
      ...event,
      attributes: { ...attributes, message: withoutOtherServices(view, stack, message) },
    },
  ]
}
