// Tests that a container's processes are identified by more than their IDs, and how they are
// listed.

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import t from 'tap'
import { openProcess, readProcesses } from '../../../../agent/containers/runtime/processes.ts'
import { waitFor } from '../../../support/wait.ts'

t.test('a process that does not belong to the container cannot be opened', async (t) => {
  const id = 'c'.repeat(64)
  for (const pid of [process.pid, 2 ** 22 + 1]) {
    t.throws(() => openProcess(pid, id), { code: 'conflict', message: /is not running/ })
  }
})

t.test('a long command line is truncated', async (t) => {
  const child = spawn('sleep', ['100', '0'.repeat(100_000)])
  t.teardown(() => child.kill('SIGKILL'))
  await once(child, 'spawn')
  // The kernel publishes the arguments a moment after the exec that the event reports.
  const found = await waitFor({ what: 'arguments', timeoutMs: 20_000 }, () =>
    readProcesses([child.pid ?? 0], 0).find(({ command }) => command !== '[sleep]'),
  )
  t.match(found.command, /^sleep 100 0+$/)
  t.equal(found.command.length, 4_096)
})
