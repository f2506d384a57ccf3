// Provides a temporary directory for one test.

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Test } from 'tap'

/** Returns an empty directory that is removed when the test finishes. */
export function scratchDirectory(t: Test): string {
  const directory = mkdtempSync(join(tmpdir(), 'skep-test-'))
  t.teardown(() => rmSync(directory, { recursive: true, force: true }))
  return directory
}
