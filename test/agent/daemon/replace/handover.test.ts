// Tests what a process keeps and loses when it replaces its executable.

import { join } from 'node:path'
import t from 'tap'
import { run } from '../../../../scripts/process.ts'
import { scratchDirectory } from '../../../support/scratch.ts'

t.test('the lock, the key and the alarm survive execve, and children are reaped', async (t) => {
  const program = join(import.meta.dirname, 'handover.program.ts')
  const args = ['--disable-warning=ExperimentalWarning', program, scratchDirectory(t)]
  const ended = await run(process.execPath, args, { timeoutMs: 60_000 })
  t.equal(ended.stderr, '')
  t.same(JSON.parse(ended.stdout), {
    key: 'the unlock key',
    isKeyInEnvironment: false,
    hasVariable: false,
    hasStrayDescriptor: false,
    lockDescriptors: 1,
    hasAlarm: true,
    isLocked: true,
  })
})
