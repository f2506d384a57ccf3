// Tests the access to paths from child processes. Opening a FIFO blocks as a hanging mount does.

import { execFileSync } from 'node:child_process'
import { readFileSync, symlinkSync } from 'node:fs'
import t from 'tap'
import { accessPath } from '../../../agent/base/path-process.ts'
import { readTextIfAny } from '../../../net/linux/kernel-files.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { waitFor } from '../../support/wait.ts'

t.setTimeout(300_000)
const [hung, healthy] = [scratchDirectory(t), scratchDirectory(t)]
execFileSync('mkfifo', [`${hung}/fifo`])

const block = (timeoutMs: number) =>
  accessPath('readBelow', [hung, `${hung}/fifo`, { bytesMax: 1 }], { timeoutMs })
/** The children that other test files of this batch have left. */
const others: string[] = []
const children = () =>
  (readFileSync(`/proc/self/task/${process.pid}/children`, 'utf8').match(/\d+/g) ?? []).filter(
    (pid) => !others.includes(pid),
  )
const awaitNoChildren = () =>
  waitFor({ what: 'the exit of all children', timeoutMs: 60_000 }, () => children().length === 0)

t.test('a child returns results and errors, and exits when it is idle', async (t) => {
  others.push(
    ...children().filter((pid) => !readTextIfAny(`/proc/${pid}/cmdline`).includes('__access')),
  )
  symlinkSync(healthy, `${healthy}/link`)
  t.equal(await accessPath('realpath', [`${healthy}/link`]), healthy)
  await t.rejects(accessPath('realpath', [`${healthy}/absent`]), { code: 'ENOENT' })
  await awaitNoChildren()
})

t.test('the operations on a hanging path share one child and one deadline', async (t) => {
  const calls = [block(1000), block(1e9), block(1e9)]
  t.equal(children().length, 1)
  const expected = { code: 'timeout', message: /did not respond within 1 seconds/ }
  await Promise.all(calls.map((call) => t.rejects(call, expected)))
  await awaitNoChildren()
  t.equal(await accessPath('realpath', [hung]), hung)
  await awaitNoChildren()
})

t.test('other paths work while one hangs, and the death of a child is reported', async (t) => {
  const blocked = block(1e9)
  const [pid] = children()
  t.equal(await accessPath('realpath', [healthy]), healthy)
  process.kill(Number(pid), 'SIGKILL')
  await t.rejects(blocked, { code: 'unavailable' })
})
