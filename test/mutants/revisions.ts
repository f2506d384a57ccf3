// Lists the code that decides about revisions and rollbacks, for `make mutants`.

import type { Subject } from '../../scripts/test/mutants/subject.ts'

export const revisions: Subject = {
  sources: [
    'core/command/stack/apply.ts',
    'core/command/stack/rollout.ts',
    'core/object/stack-revision.ts',
    'core/stack/verdict.ts',
    'core/stack/watch.ts',
  ],
  tests: ['test/core/stack'],
  harmless: [],
}
