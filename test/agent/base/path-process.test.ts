// Tests the access to paths from child processes. Opening a FIFO blocks as a hanging mount does.

import { execFileSync } from 'node:child_process'
import { closeSync, openSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { accessPath } from '../../../agent/base/path-process.ts'
import { shareFile } from '../../../agent/base/shared-file.ts'
import { withMemoryFile } from '../../../agent/volume/stores/file-contents.ts'
import { readTextIfAny } from '../../../net/linux/kernel-files.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { waitFor } from '../../support/wait.ts'

const [hung, healthy] = [scratchDirectory(t), scratchDirectory(t)]
execFileSync('mkfifo', [`${hung}/fifo`])

const block = (timeoutMs: number) =>
  withMemoryFile((fd) =>
    accessPath('readBelow', [hung, `${hung}/fifo`, shareFile(fd), { bytesMax: 1 }], { timeoutMs }),
  )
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

t.test('a child that has died unnoticed while it was idle fails no operation', async (t) => {
  await accessPath('realpath', [healthy])
  const [pid] = children()
  process.kill(Number(pid), 'SIGKILL')
  // This wait blocks the event loop, as a stall of the agent does.
  const deadlineMs = performance.now() + 60_000
  while (!/^State:\tZ.*^Threads:\t1$/ms.test(readFileSync(`/proc/${pid}/status`, 'utf8'))) {
    if (performance.now() > deadlineMs) throw new Error(`process ${pid} has not ended`)
  }
  t.equal(await accessPath('realpath', [healthy]), healthy)
  await awaitNoChildren()
})

t.test('a waiting operation never uses the file that has taken over its descriptor', async (t) => {
  writeFileSync(`${healthy}/source`, 'x')
  const fd = openSync(`${healthy}/first`, 'w')
  const file = shareFile(fd)
  const read = () => accessPath('readBelow', [healthy, `${healthy}/source`, file, { bytesMax: 1 }])
  const [running, waiting] = [read(), read()]
  closeSync(fd)
  t.equal(openSync(`${healthy}/second`, 'w'), fd)
  t.equal(await running, 1)
  await t.rejects(waiting, { code: 'unavailable' })
  closeSync(fd)
  await t.rejects(read(), { code: 'unavailable' }, 'a closed descriptor fails as well')
  t.equal(readFileSync(`${healthy}/second`, 'utf8'), '')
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
