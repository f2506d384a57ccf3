// Locates the stored state of each release, which scripts/lab/state-fixture.ts records.

import { join } from 'node:path'
import type { ReleasedCommit } from './released.ts'

export function stateFixtureOf(commit: ReleasedCommit): string {
  return join(import.meta.dirname, `../e2e/fixtures/state-${commit}.tar.gz`)
}
