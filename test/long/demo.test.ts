// Runs `make demo` as the README tells a new user to. The demo checks its own steps.

import { join } from 'node:path'
import t from 'tap'
import { cacheDirectory } from '../../scripts/lab/packages.ts'
import { run } from '../../scripts/process.ts'

const root = join(import.meta.dirname, '../..')
/** Docker's warning about a missing digest does not contain the word "warning". */
const warning = /\bwarning\b|could not be accessed on a registry/i

/** A new user lacks the Docker engine that the tests have unpacked, so the demo loads its images. */
const path = (process.env['PATH'] ?? '')
  .split(':')
  .filter((each) => !each.startsWith(cacheDirectory))
const env = { ...process.env, PATH: path.join(':') }

/** The demo exports the root certificate of a cluster without autolock, and gives it only to its own client. */
const unlockedRoot = /can impersonate any website/
/** Managers join one at a time, and the demo's next command follows this advice. */
const twoManagers = /A cluster with 2 managers/
const stories = [
  { words: ['demo'], expected: [unlockedRoot] },
  { words: ['demo', 'CLUSTER=1'], expected: [twoManagers, unlockedRoot] },
]

for (const { words, expected } of stories) {
  t.test(`make ${words.join(' ')} succeeds and prints no avoidable warning`, async (t) => {
    const { code, stdout, stderr } = await run('make', words, {
      timeoutMs: 600_000,
      cwd: root,
      env,
    })
    const output = stdout + stderr
    t.equal(code, 0, 'the demo succeeds', { output })
    t.match(stdout, /^Verified in /m)
    const warnings = output.split('\n').filter((line) => warning.test(line))
    t.same(
      warnings.map((line) => expected.find((pattern) => pattern.test(line)) ?? line),
      expected,
    )
  })
}
