// Finds alert targets to which alerts cannot be delivered. A target is identified by the name of
// its secret, because its URL must never be shown.

import { minuteMs } from '../base/time.ts'
import type { View } from '../store/view.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import { formatClock } from './wording.ts'

/**
 * How long an alert target must be unreachable before that is reported as a problem. During shorter
 * outages, delivery is simply retried.
 */
const unreachedMsMin = 5 * minuteMs

export function findTargetConditions(
  view: View,
  circumstances: StatusContext,
): readonly FoundCondition[] {
  return (view.cluster()?.told?.targets ?? []).flatMap(({ id, fault }) => {
    const subject = view.get('secret', id)?.spec.name
    if (subject === undefined || fault === undefined) return []
    const { reason, isRefusal, sinceMs } = fault
    if (!isRefusal && circumstances.nowMs - sinceMs < unreachedMsMin) return []
    const title = `${subject} ${isRefusal ? 'is rejecting alerts' : 'is not receiving alerts'}`
    return {
      id: `alert-target:${id}`,
      kind: 'alert-target',
      subject,
      title,
      sinceMs,
      message: `${title} (since ${formatClock(sinceMs, circumstances)}): ${reason}`,
      isUrgent: false,
      follows: [],
      help: 'The leader keeps retrying. If the URL is incorrect, remove the secret and create it again. To send a test alert, run:',
      command: `agent status --test-alert ${subject}`,
    }
  })
}
