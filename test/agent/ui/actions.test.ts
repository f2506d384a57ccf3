// Tests when an action has a Run button, how its effect is described, and how it is undone.

import t from 'tap'
import { judge } from '../../../agent/ui/actions.ts'
import { type Action, wordsOf } from '../../../agent/ui/protocol.ts'
import { type Plan, statusesFor } from './overviews.ts'

const scale = (replicas: number): Action => ({ type: 'scale', service: 'web', replicas })
const drain: Action = { type: 'drain', node: 'n1' }
const rollback: Action = { type: 'rollback', service: 'web' }
const withVolume = { service: { HasVolume: true } } as const
const global = { service: { Mode: 'global', HasVolume: true } } as const

const cases: readonly (Plan & { name: string; action: Action; want: RegExp })[] = [
  {
    name: 'more tasks',
    action: scale(4),
    want: /^Run: 2 more tasks .* undo: service scale web=2$/,
  },
  { name: 'one fewer', action: scale(1), want: /^Run: One task ends/ },
  { name: 'the last task stays', action: scale(0), want: /^no Run: The last task/ },
  {
    name: 'no volume is left by scaling',
    ...withVolume,
    action: scale(1),
    want: /^no Run: .*volume behind/,
  },
  { name: 'with volumes there may be more', ...withVolume, action: scale(3), want: /^Run/ },
  { name: 'somebody else was first', action: scale(2), want: /^no Run: web has 2 tasks already/ },
  {
    name: 'a service that is gone',
    action: { type: 'restart', service: 'old' },
    want: /^no Run: There is no service old/,
  },
  {
    name: 'a restart is not taken back',
    action: { type: 'restart', service: 'web' },
    want: /^Run: .* undo: none$/,
  },
  {
    name: 'a rollback names its image',
    service: { PreviousImage: 'web:1' },
    action: rollback,
    want: /^Run: Back to web:1/,
  },
  {
    name: 'a rollback to no task',
    service: { PreviousImage: 'web:1', PreviousReplicas: 0 },
    action: rollback,
    want: /^no Run: The last task/,
  },
  {
    name: 'a rollback that leaves a volume behind',
    service: { PreviousImage: 'web:1', PreviousReplicas: 1, HasVolume: true },
    action: rollback,
    want: /^no Run: A task that ends leaves its volume/,
  },
  { name: 'a rollback needs a past', action: rollback, want: /^no Run/ },
  {
    name: 'a drain',
    action: drain,
    want: /^Run: 2 tasks move .* undo: node update --availability active n1$/,
  },
  {
    name: 'a paused node is not made active',
    nodes: [{ Availability: 'pause' }],
    action: drain,
    want: /^Run: .* undo: none$/,
  },
  {
    name: 'no volume is left by a drain',
    ...withVolume,
    action: drain,
    want: /^no Run: web\.1 has its volume here/,
  },
  {
    name: 'the last node is not drained',
    nodes: [{}, { State: 'down' }],
    action: drain,
    want: /^no Run: No other node takes web\.1/,
  },
  {
    name: 'a global service has a volume on each node',
    ...global,
    tasks: [{ Slot: 0 }, { Slot: 0, NodeID: 'id-n2' }],
    action: drain,
    want: /^Run: No task has to move/,
  },
  {
    name: 'but its only task stays',
    ...global,
    tasks: [{ Slot: 0 }],
    action: drain,
    want: /^no Run: No other node takes web:/,
  },
]

for (const { name, action, want, ...plan } of cases) {
  t.test(name, async (t) => {
    const { isRefused, effect, undo } = judge(action, statusesFor(plan))
    t.match(
      `${isRefused ? 'no Run' : 'Run'}: ${effect} undo: ${undo ? wordsOf(undo).join(' ') : 'none'}`,
      want,
    )
  })
}
