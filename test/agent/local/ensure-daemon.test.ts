// Tests how `agent init` waits for the daemon that it has started.

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { run } from '../../../scripts/process.ts'

t.test('init keeps waiting for a slow daemon as long as its process is alive', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'skep-slow-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  const program = join(import.meta.dirname, 'slow-daemon.program.ts')
  const words = ['--disable-warning=ExperimentalWarning', program, 'init', directory]
  const ended = await run(process.execPath, words, { timeoutMs: 30_000 })
  t.match(ended, { stdout: 'up\n', stderr: '', code: 0 })
})
