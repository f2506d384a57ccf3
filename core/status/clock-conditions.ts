// Reports the nodes whose clocks are wrong. The leader compares the clocks
// (core/machine/node-clocks.ts), and this file describes the result.

import { dayMs, formatDay } from '../base/time.ts'
import { nodeName } from '../object/node.ts'
import type { WrongClock } from '../object/node-clock.ts'
import { commandOnNode } from '../store/node-commands.ts'
import type { View } from '../store/view.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import { formatAge } from './wording.ts'

export function findClockConditions(
  view: View,
  { nowMs, wrongClocks = [] }: StatusContext,
): readonly FoundCondition[] {
  return wrongClocks.flatMap((wrong) => {
    const node = view.get('node', wrong.nodeId)
    if (node === undefined) return []
    const name = nodeName(node)
    const other = view.get('node', wrong.otherId ?? '')
    const otherName = other === undefined ? 'another node' : nodeName(other)
    const isUndecided = wrong.reason === 'undecided'
    return {
      id: `clock:${node.id}`,
      kind: 'clock',
      subject: name,
      nodeId: node.id,
      title: isUndecided
        ? `${name} and ${otherName} disagree about the time`
        : `${name} has a wrong clock`,
      message: `${problemOf(wrong, { name, otherName, nowMs })} ${consequenceOf(wrong)}`,
      sinceMs: wrong.sinceMs,
      isUrgent: false,
      follows: [],
      help: isUndecided
        ? `Compare "${commandOnNode(view, node, 'date -u')}" with the time of ${otherName}, and enable time synchronization (NTP) on the machine whose clock is wrong.`
        : `Set the clock of ${name}, and enable time synchronization (NTP) there, for example with "${commandOnNode(view, node, 'timedatectl set-ntp true')}".`,
    }
  })
}

function problemOf(
  { reason, aheadMs, errorMs }: WrongClock,
  at: { readonly name: string; readonly otherName: string; readonly nowMs: number },
): string {
  const { name, otherName, nowMs } = at
  const difference = `${formatSpan(Math.abs(errorMs))} ${errorMs > 0 ? 'ahead of' : 'behind'}`
  switch (reason) {
    case 'unset':
      return `${name} has a wrong clock: its date is ${formatDay(nowMs + aheadMs)}, which is before this version of Skep was built.`
    case 'outvoted':
      return `${name} has a wrong clock: it is ${difference} the clocks of most other nodes.`
    case 'synchronized':
      return `${name} has a wrong clock: it is ${difference} the synchronized clock of ${otherName}.`
    case 'undecided':
      return `${name} and ${otherName} disagree about the time: the clock of ${name} is ${difference} the clock of ${otherName}.`
  }
}

function consequenceOf({ reason, aheadMs, errorMs, otherId }: WrongClock): string {
  const isFollowed = otherId === undefined || Math.abs(aheadMs) < Math.abs(errorMs) / 2
  if (isFollowed) return 'Dates and scheduled jobs are wrong until the clock is corrected.'
  return reason === 'undecided'
    ? 'Dates in logs, and possibly the times of scheduled jobs, are wrong.'
    : 'Its containers and logs use the wrong date, and it may reject TLS certificates.'
}

const yearMs = 365.25 * dayMs

function formatSpan(ms: number): string {
  return ms < 2 * yearMs ? formatAge(ms) : `${Math.round(ms / yearMs)} years`
}
