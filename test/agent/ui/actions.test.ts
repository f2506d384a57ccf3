// Tests when an action has a Run button, how its effect is described, and how it is undone.

import t from 'tap'
import { assessAction } from '../../../agent/ui/actions.ts'
import { type Action, wordsOf } from '../../../agent/ui/protocol.ts'
import { type Plan, statusesFor } from './overviews.ts'

const scale = (replicas: number): Action => ({ type: 'scale', service: 'web', replicas })
const drain: Action = { type: 'drain', node: 'n1' }
const rollback: Action = { type: 'rollback', service: 'web' }
const withVolume = { service: { HasVolume: true } } as const
const database = { HasVolume: true, IsDataCommon: true, ContestedVolume: 'data' } as const
const previous = { PreviousImage: 'web:1', PreviousContestedVolume: 'data' } as const
const global = { service: { Mode: 'global', HasVolume: true } } as const

const cases: readonly (Plan & { name: string; action: Action; want: RegExp })[] = [
  {
    name: 'scaling up can be run and undone',
    action: scale(4),
    want: /^Run: 2 more tasks .* undo: service scale web=2$/,
  },
  { name: 'scaling down by one task can be run', action: scale(1), want: /^Run: One task stops/ },
  {
    name: 'scaling to zero has no Run button',
    action: scale(0),
    want: /^no Run: This stops the last task/,
  },
  {
    name: 'scaling down a service with volumes has no Run button',
    ...withVolume,
    action: scale(1),
    want: /^no Run: The volume of a removed task stays/,
  },
  {
    name: 'scaling up a service with volumes can be run',
    ...withVolume,
    action: scale(3),
    want: /^Run/,
  },
  {
    name: 'a scale-up that adds a writer to a volume has no Run button',
    service: { ...database, Desired: 1 },
    action: scale(2),
    want: /^no Run: Several tasks would write to data, .*skep.volume.shared=true/,
  },
  {
    name: 'the first writer of a volume can be started',
    service: { ...database, Desired: 0 },
    action: scale(1),
    want: /^Run: .* on the node with that volume/,
  },
  {
    name: 'a second writer can be stopped, but not brought back',
    service: database,
    action: scale(1),
    want: /^Run: One task stops.* undo: none$/,
  },
  {
    name: 'a rollback that adds a writer has no Run button',
    service: { ...database, ...previous, Desired: 1, PreviousReplicas: 2 },
    action: rollback,
    want: /^no Run: Several tasks would write to data/,
  },
  {
    name: 'a rollback that keeps the number of writers can be run',
    service: { ...database, ...previous, PreviousReplicas: 2 },
    action: rollback,
    want: /^Run/,
  },
  {
    name: 'scaling to the current replica count has no Run button',
    action: scale(2),
    want: /^no Run: web already has 2 tasks/,
  },
  {
    name: 'an action on a removed service has no Run button',
    action: { type: 'restart', service: 'old' },
    want: /^no Run: Service old no longer exists/,
  },
  {
    name: 'a restart cannot be undone',
    action: { type: 'restart', service: 'web' },
    want: /^Run: .* undo: none$/,
  },
  {
    name: 'a rollback names its image',
    service: { PreviousImage: 'web:1' },
    action: rollback,
    want: /^Run: The service will be rolled back to web:1/,
  },
  {
    name: 'a rollback to zero replicas has no Run button',
    service: { PreviousImage: 'web:1', PreviousReplicas: 0 },
    action: rollback,
    want: /^no Run: This stops the last task/,
  },
  {
    name: 'a rollback that scales down a service with volumes has no Run button',
    service: { PreviousImage: 'web:1', PreviousReplicas: 1, HasVolume: true },
    action: rollback,
    want: /^no Run: The volume of a removed task stays/,
  },
  {
    name: 'a rollback without a previous version has no Run button',
    action: rollback,
    want: /^no Run/,
  },
  {
    name: 'a drain can be run and undone',
    action: drain,
    want: /^Run: 2 tasks move .* undo: node update --availability active n1$/,
  },
  {
    name: 'draining a paused node offers no undo, which would activate the node',
    nodes: [{ Availability: 'pause' }],
    action: drain,
    want: /^Run: .* undo: none$/,
  },
  {
    name: 'draining a node that stores the volume of a task has no Run button',
    ...withVolume,
    action: drain,
    want: /^no Run: Draining this node stops web\.1, because its volume is stored here/,
  },
  {
    name: 'draining the last available node has no Run button',
    nodes: [{}, { State: 'down' }],
    action: drain,
    want: /^no Run: Draining this node stops web\.1 and .* no other node/,
  },
  {
    name: 'the volumes of a global service do not prevent a drain',
    ...global,
    tasks: [{ Slot: 0 }, { Slot: 0, NodeID: 'id-n2' }],
    action: drain,
    want: /^Run: No tasks need to move/,
  },
  {
    name: 'draining the only node of a global service has no Run button',
    ...global,
    tasks: [{ Slot: 0 }],
    action: drain,
    want: /^no Run: Draining this node stops web and .* no other node/,
  },
]

for (const { name, action, want, ...plan } of cases) {
  t.test(name, async (t) => {
    const { isRefused, effect, undo } = assessAction(action, statusesFor(plan))
    t.match(
      `${isRefused ? 'no Run' : 'Run'}: ${effect} undo: ${undo ? wordsOf(undo).join(' ') : 'none'}`,
      want,
    )
  })
}
