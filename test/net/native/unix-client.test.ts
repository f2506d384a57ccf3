// The HTTP client of the commands falls back to node:net on a Node that lacks the private bindings.

import { join } from 'node:path'
import t from 'tap'
import { run } from '../../../scripts/process.ts'

const clientTests = join(import.meta.dirname, '../../agent/cli/client/unix-http.test.ts')
const timeoutMs = 60_000

const otherNodes = {
  'process.binding is absent': 'delete process.binding',
  'a binding is no longer exposed': 'process.binding = (name) => { throw new Error(name) }',
  'a binding lacks a member': `const { binding } = process
    process.binding = (name) => ({ ...binding(name), WriteWrap: undefined })`,
}

for (const [condition, preload] of Object.entries(otherNodes)) {
  t.test(`all tests of the HTTP client pass when ${condition}`, async (t) => {
    const url = `data:text/javascript,${encodeURIComponent(preload)}`
    // The child must not inherit tap's settings, such as a filter on test names.
    const options = { timeoutMs, env: {} }
    const { code, stdout, stderr } = await run(
      process.execPath,
      ['--import', url, clientTests],
      options,
    )
    t.equal(code, 0, 'the tests pass', { stdout, stderr })
  })
}
