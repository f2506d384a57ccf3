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
const unlockedRoot = `WARNING: Anyone with a manager's disk can impersonate any website to the devices that trust this root. Before you install it on a device, consider "agent swarm update --autolock=true", after which managers need a key at every boot.`
const stories = [
  { words: ['demo'], expected: [unlockedRoot] },
  {
    words: ['demo', 'CLUSTER=1'],
    // Managers join one at a time, and the demo's next command follows this advice.
    expected: [
      'WARNING: A cluster with 2 managers cannot tolerate a manager failure. Add a third manager.',
      unlockedRoot,
    ],
  },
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
    t.same(
      output.split('\n').filter((line) => warning.test(line)),
      expected,
    )
  })
}
