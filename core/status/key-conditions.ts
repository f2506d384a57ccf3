// Reports access keys that expire soon or have expired, because the jobs that use them will fail.

import { dayMs, formatDay } from '../base/time.ts'
import type { View } from '../store/view.ts'
import { formatChoices } from './choices.ts'
import type { FoundCondition, StatusContext } from './condition.ts'

const warningMs = 10 * dayMs
/** A key with a shorter lifetime is temporary, so its expiry is intended. */
const lifetimeMinMs = 28 * dayMs

export function findKeyConditions(view: View, context: StatusContext): readonly FoundCondition[] {
  return view.all('credential').flatMap((key): readonly FoundCondition[] => {
    if (key.type !== 'key' || key.ended !== undefined || key.expiresAtMs === undefined) return []
    const sinceMs = key.expiresAtMs - warningMs
    if (context.nowMs < sinceMs || key.expiresAtMs - key.createdAtMs < lifetimeMinMs) return []
    const subject = `Access key ${key.name}`
    const day = formatDay(key.expiresAtMs + (context.utcOffsetMs ?? 0))
    const isExpired = context.nowMs >= key.expiresAtMs
    return [
      {
        id: `access-key:${key.id}`,
        kind: 'access-key',
        subject,
        title: `${subject} ${isExpired ? 'has expired' : 'expires soon'}`,
        message: isExpired
          ? `${subject} expired on ${day}, so its clients are rejected.`
          : `${subject} expires on ${day}. Its clients will then be rejected.`,
        sinceMs,
        isUrgent: false,
        follows: [],
        help: formatChoices([
          'Create a new key with "agent key create" and give it to the clients.',
          `Then end this warning with "agent key rm ${key.name}".`,
          "To see the key's role, run:",
        ]),
        command: 'agent key ls',
      },
    ]
  })
}
