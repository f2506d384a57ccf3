// A folder for one test.

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Test } from 'tap'

/** Empty, and removed when the test ends. */
export function scratchFolder(t: Test): string {
  const folder = mkdtempSync(join(tmpdir(), 'skep-test-'))
  t.teardown(() => rmSync(folder, { recursive: true, force: true }))
  return folder
}
