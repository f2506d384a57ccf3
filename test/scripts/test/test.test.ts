// The runner of tests, for somebody who is not root.

import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import t from 'tap'

const root = join(import.meta.dirname, '../../..')

t.test('without root it lists what it leaves out, and says what runs that', async (t) => {
  // Only the answer changes: a real other user may not be able to read this checkout.
  const asOther = ['--import', 'data:text/javascript,process.getuid=()=>1000']
  const { CI: _ci, ...env } = process.env
  const ended = spawnSync(process.execPath, [...asOther, 'scripts/test/test.ts', 'e2e'], {
    cwd: root,
    env,
    encoding: 'utf8',
    timeout: 120_000,
  })
  t.match(ended.stdout, /^skip .* test\/e2e\/machines\.test\.ts \(needs root\)$/m)
  t.match(ended.stdout, 'sudo make test runs them')
  t.not(ended.status, 0, 'nothing has run, and that is no success')
})
