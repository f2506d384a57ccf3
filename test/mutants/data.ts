// Lists the code that decides about deleting data and about its writers, for `make mutants`.

import type { Subject } from '../../scripts/test/mutants/subject.ts'

export const destruction: Subject = {
  sources: ['core/object/volume/destruction.ts'],
  tests: ['test/core/object/volume/destruction.test.ts'],
  harmless: [
    {
      file: 'core/object/volume/destruction.ts',
      condition: "'cause' in each",
      value: true,
      reason: 'It narrows a type. The other verdicts have no cause.',
    },
  ],
}

export const retention: Subject = {
  sources: ['core/object/volume/retention.ts'],
  tests: ['test/core/object/volume/retention.test.ts'],
  harmless: [
    {
      file: 'core/object/volume/retention.ts',
      condition: 'asker.id !== undefined',
      value: true,
      reason: 'It narrows a type. An asker without an ID has no backups of its own.',
    },
    {
      file: 'core/object/volume/retention.ts',
      condition: 'shrankFromId',
      value: true,
      reason: 'It saves a search that would find nothing.',
    },
    {
      file: 'core/object/volume/retention.ts',
      condition: 'newest === undefined',
      value: false,
      reason: 'It narrows a type. An empty history has no writers.',
    },
  ],
}

export const writers: Subject = {
  sources: [
    'core/command/swarm-hold.ts',
    'core/command/volume/second-writers.ts',
    'core/control/rollback-claims.ts',
    'core/machine/volume/task-volumes.ts',
    'core/schedule/writer-waits.ts',
    'core/spec/writers.ts',
  ],
  tests: [
    'test/core/command/swarm-hold.test.ts',
    'test/core/command/volume/second-writers.test.ts',
    'test/core/control/rollback-claims.test.ts',
    'test/core/machine/volume/task-volumes.test.ts',
    'test/core/schedule/writer-waits.test.ts',
    'test/core/spec/writers.test.ts',
    'test/core/stack/change-warnings.test.ts',
  ],
  harmless: [
    {
      file: 'core/command/swarm-hold.ts',
      condition: 'cluster === undefined',
      value: false,
      reason: 'It narrows a type. A cluster that accepts services has its cluster object.',
    },
    {
      file: 'core/command/volume/second-writers.ts',
      condition: 'gained.length === 0',
      value: false,
      reason: 'It saves a search of all services for no data.',
    },
    {
      file: 'core/machine/volume/task-volumes.ts',
      condition: 'stops.length === 0',
      value: false,
      reason: 'It saves a search of all tasks in every step of the worker.',
    },
    {
      file: 'core/machine/volume/task-volumes.ts',
      condition: 'volumes.length === 0',
      value: false,
      reason: 'It saves a search of all tasks for no volume.',
    },
    {
      file: 'core/schedule/writer-waits.ts',
      condition: 'names.length === 0',
      value: false,
      reason: 'It saves a search of all tasks for no data.',
    },
    {
      file: 'core/spec/writers.ts',
      condition: 'gained.length > 0',
      value: true,
      reason: 'It saves reading the labels. The result is empty either way.',
    },
    {
      file: 'core/spec/writers.ts',
      condition: 'paths.length === 0',
      value: false,
      reason: 'It saves reading the labels. The result is empty either way.',
    },
    {
      file: 'core/spec/writers.ts',
      condition: "mode.type === 'replicated'",
      value: true,
      reason: 'It narrows a type. The other modes have no replicas.',
    },
  ],
}

export const orders: Subject = {
  sources: ['core/machine/volume/order-decisions.ts'],
  tests: ['test/core/machine/volume/order-decisions.test.ts'],
  harmless: [],
}
