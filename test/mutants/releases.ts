// Lists the code that judges slots and versions, for `make mutants`.

import type { Subject } from '../../scripts/test/mutants/subject.ts'

export const releases: Subject = {
  sources: ['trial', 'failure', 'obstacle', 'slot-state', 'judge', 'last-good'].map(
    (name) => `core/control/version/${name}.ts`,
  ),
  tests: ['test/core/control/version'],
  harmless: [
    {
      file: 'core/control/version/failure.ts',
      condition: 'service',
      value: true,
      reason: 'It narrows the type. The failures of a removed service have no reader.',
    },
    {
      file: 'core/control/version/failure.ts',
      condition: 'sinceIndex === undefined',
      value: false,
      reason: 'It narrows the type. Without a rollout, all comparisons below are false.',
    },
    {
      file: 'core/control/version/obstacle.ts',
      condition: 'own !== undefined',
      value: false,
      reason: 'It saves the states of the awaited slots, because the task has no other node.',
    },
    {
      file: 'core/control/version/failure.ts',
      condition: 'client.nodeId',
      value: true,
      reason: 'It narrows the type. The task of a global service has a node.',
    },
    {
      file: 'core/control/version/obstacle.ts',
      condition: 'number === 0 || active.length > 1',
      value: true,
      reason: 'It saves the same search for further replicas.',
    },
    {
      file: 'core/control/version/obstacle.ts',
      condition: '!wouldTake(view, withTasks(node, []), wanted)',
      value: false,
      reason: 'It saves the examination of the tasks on a node.',
    },
    {
      file: 'core/control/version/obstacle.ts',
      condition: 'service',
      value: true,
      reason: 'It narrows the type. Without a service, no slot was found either.',
    },
    {
      file: 'core/control/version/obstacle.ts',
      condition: 'slot',
      value: true,
      reason: 'It narrows the type. A task that uses room belongs to a slot.',
    },
    {
      file: 'core/control/version/obstacle.ts',
      condition: 'nodeId === undefined',
      value: false,
      reason: 'It narrows the type. The task of a global service has a node.',
    },
    {
      file: 'core/control/version/slot-state.ts',
      condition: 'service.job',
      value: true,
      reason: 'It saves a copy of the list. Other tasks have no iteration.',
    },
    {
      file: 'core/control/version/slot-state.ts',
      condition: "state.type === 'blocked'",
      value: true,
      reason: 'It narrows the type. Other states have no such time.',
    },
    {
      file: 'core/control/version/judge.ts',
      condition: "state.type === 'failed'",
      value: true,
      reason: 'It narrows the type. Other states are never blamed.',
    },
    {
      file: 'core/control/version/judge.ts',
      condition: 'node === undefined',
      value: false,
      reason: 'It narrows the type. The slot of a removed node is absent, and has not failed.',
    },
  ],
}
