// Tests the rules for which run may start which release, and that every release has a stored state.

import { readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { findTestFiles, soakTests, variantTests } from '../../scripts/test/suites.ts'
import {
  releasedCommand,
  releasedCommits,
  releasedExecutable,
  selectReleases,
} from '../support/released.ts'
import { scratchDirectory } from '../support/scratch.ts'
import { stateFixtureOf } from '../support/state-fixtures.ts'

const root = join(import.meta.dirname, '../..')

/** Makes this process look like a run of the file, until the test ends. */
function pretend(t: Test, file: string, variants = ''): void {
  const { argv, env } = process
  process.argv = [process.execPath, join(root, file)]
  process.env = { ...env, VARIANTS: variants }
  t.teardown(() => {
    process.argv = argv
    process.env = env
  })
}

const runs = [
  [
    'CI runs only the last release',
    'test/e2e/cluster/released-upgrade.test.ts',
    '',
    releasedCommits.slice(-1),
  ],
  [
    'VARIANTS=all runs every release',
    'test/e2e/cluster/released-upgrade.test.ts',
    'all',
    releasedCommits,
  ],
  ['a long test runs every release', 'test/long/released-site.test.ts', '', releasedCommits],
] as const

for (const [name, file, variants, wanted] of runs) {
  t.test(name, async (t) => {
    pretend(t, file, variants)
    t.strictSame(selectReleases(...releasedCommits), wanted)
  })
}

t.test('make soak runs every file that leaves out a release in CI', async (t) => {
  const selecting = findTestFiles('test/e2e').filter((file) =>
    /\bselect(Releases|OlderOrLast)\(/.test(readFileSync(join(root, file), 'utf8')),
  )
  t.ok(selecting.includes('test/e2e/cluster/released-upgrade.test.ts'))
  t.strictSame(
    selecting.filter((file) => ![...variantTests, ...soakTests].includes(file)),
    [],
  )
})

t.test('a file in CI cannot start an older release', async (t) => {
  pretend(t, 'test/e2e/cluster/released-upgrade.test.ts')
  await t.rejects(releasedExecutable('2ebe45ec'), /but CI runs only/)
  await t.rejects(releasedCommand(scratchDirectory(t), '2ebe45ec'), /but CI runs only/)
})

t.test('every release has a small fixture from scripts/lab/state-fixture.ts', async (t) => {
  const sizeBytesMax = 500_000
  for (const commit of releasedCommits) {
    t.ok(statSync(stateFixtureOf(commit)).size < sizeBytesMax, commit)
  }
})
