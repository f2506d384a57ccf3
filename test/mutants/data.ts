// Lists the code that decides about deleting data and about its writers, for `make mutants`.

import type { Subject } from '../../scripts/test/mutants/subject.ts'

export const destruction: Subject = {
  sources: ['core/object/volume/destruction.ts'],
  tests: ['test/core/object/volume/destruction.test.ts'],
  harmless: [],
}

export const retention: Subject = {
  sources: ['core/object/volume/retention.ts'],
  tests: ['test/core/object/volume/retention.test.ts'],
  harmless: [],
}

export const writers: Subject = {
  sources: [
    'core/command/volume/second-writers.ts',
    'core/control/rollback-claims.ts',
    'core/schedule/writer-waits.ts',
    'core/spec/writers.ts',
  ],
  tests: ['test/core/stack/protections.test.ts', 'test/core/stack/revisions.test.ts'],
  harmless: [],
}
