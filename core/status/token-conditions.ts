// Reports join tokens that have recently rejected a machine. A token that has expired or is used up
// is not a problem as long as no machine presents it.

import { minuteMs } from '../base/time.ts'
import { openRejection, stateOfToken } from '../object/access/credential.ts'
import type { View } from '../store/view.ts'
import { formatChoices } from './choices.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import { formatClock } from './wording.ts'

/** This is longer than the interval at which repeated rejections are recorded. */
const recentMs = 15 * minuteMs

export function findTokenConditions(view: View, context: StatusContext): readonly FoundCondition[] {
  return view.all('credential').flatMap((token): readonly FoundCondition[] => {
    if (token.type !== 'join') return []
    if (context.nowMs - (token.rejected?.atMs ?? -Infinity) >= recentMs) return []
    const state = stateOfToken(token, context.nowMs)
    const rejected = openRejection(token, view.all('node'))
    if (rejected === undefined || (state !== 'expired' && state !== 'used-up')) return []
    const title = `Join token ${token.name} ${state === 'expired' ? 'has expired' : 'is used up'}`
    return [
      {
        id: `join-token:${token.id}`,
        kind: 'join-token',
        subject: `Join token ${token.name}`,
        title,
        message: `${title}, so the machine at ${rejected.address} could not join at ${formatClock(rejected.atMs, context)}.`,
        sinceMs: rejected.atMs,
        isUrgent: false,
        follows: [],
        help: formatChoices([
          'To admit the machine, run "agent token create NAME" and give the new token to the machine.',
          `To dismiss this warning, run "agent token rm ${token.name}".`,
          'To see the settings of the old token, run:',
        ]),
        command: `agent token inspect ${token.name}`,
      },
    ]
  })
}
