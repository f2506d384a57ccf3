// Finds alert targets to which alerts cannot be delivered. A target is identified by the name of
// its secret, because its URL must never be shown.

import { minuteMs } from '../base/time.ts'
import type { TargetStatus } from '../object/alert.ts'
import type { View } from '../store/view.ts'
import { formatChoices } from './choices.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import { formatClock } from './wording.ts'

/**
 * How long an alert target must be unreachable before that is reported as a problem. During shorter
 * outages, delivery is simply retried.
 */
const unreachedMsMin = 5 * minuteMs

/** How long a dropped alert is reported. */
const droppedMsMax = 24 * 60 * minuteMs

export function findTargetConditions(
  view: View,
  circumstances: StatusContext,
): readonly FoundCondition[] {
  return (view.cluster()?.told?.targets ?? []).flatMap((status) => {
    const subject = view.get('secret', status.id)?.spec.name
    const found = subject === undefined ? undefined : problemOf(status, subject, circumstances)
    if (subject === undefined || found === undefined) return []
    return {
      id: `alert-target:${status.id}`,
      kind: 'alert-target',
      subject,
      ...found,
      isUrgent: false,
      follows: [],
      command: `agent status --test-alert ${subject}`,
    }
  })
}

function problemOf(
  { fault, dropped }: TargetStatus,
  subject: string,
  circumstances: StatusContext,
): Pick<FoundCondition, 'title' | 'sinceMs' | 'message' | 'help'> | undefined {
  const { nowMs } = circumstances
  if (fault !== undefined && (fault.isRefusal || nowMs - fault.sinceMs >= unreachedMsMin)) {
    const { reason, isRefusal, sinceMs } = fault
    const title = `${subject} ${isRefusal ? 'is rejecting alerts' : 'is not receiving alerts'}`
    return {
      title,
      sinceMs,
      message: `${title} (since ${formatClock(sinceMs, circumstances)}): ${reason}`,
      help: 'The leader keeps retrying. If the URL or the template is incorrect, remove the secret and create it again. To send a test alert, run:',
    }
  }
  if (dropped === undefined || nowMs - dropped.atMs >= droppedMsMax) return undefined
  return {
    title: `${subject} rejected an alert`,
    sinceMs: dropped.atMs,
    message: `${subject} did not receive the alert "${dropped.title}" (dropped at ${formatClock(dropped.atMs, circumstances)}): ${dropped.reason}`,
    help: formatChoices([
      "The receiver accepts other alerts, so it probably rejected this alert's text. Turn off formatting such as Markdown in the template.",
      'This message disappears after a day, or when you create the secret again.',
      'To send a test alert, run:',
    ]),
  }
}
