// Tests the detection of the first change in a tree of directories.

import { appendFileSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { watchForChange } from '../../../../agent/volume/copies/change-watch.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { waitFor } from '../../../support/wait.ts'

t.test('a write in a subdirectory is a change, and a read is not', async (t) => {
  const root = scratchDirectory(t)
  mkdirSync(`${root}/a/b`, { recursive: true })
  writeFileSync(`${root}/a/b/file`, 'x')
  const changed = new AbortController()
  t.teardown(() => changed.abort())
  await watchForChange([root], changed)
  readFileSync(`${root}/a/b/file`)
  // Events arrive in order, so the event of a later change proves that the read caused none.
  const later = new AbortController()
  mkdirSync(`${root}-later`)
  await watchForChange([`${root}-later`], later)
  rmdirSync(`${root}-later`)
  await waitFor({ what: 'the later change', timeoutMs: 30_000 }, async () => later.signal.aborted)
  t.notOk(changed.signal.aborted)
  appendFileSync(`${root}/a/b/file`, 'y')
  await waitFor({ what: 'the change', timeoutMs: 30_000 }, async () => changed.signal.aborted)
})

t.test('a tree that cannot be watched counts as changed', async (t) => {
  const changed = new AbortController()
  await watchForChange([`${scratchDirectory(t)}/missing`], changed)
  t.ok(changed.signal.aborted)
})
