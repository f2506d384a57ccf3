// Tests which starts wait for each other, in virtual time, and what counts as busy on the real kernel.

import { spawn } from 'node:child_process'
import { setImmediate as turn } from 'node:timers/promises'
import t from 'tap'
import { createStartGate } from '../../../agent/containers/start-gate.ts'
import { createSemaphore } from '../../../net/base/semaphore.ts'
import { isTreeBusy } from '../../../net/linux/process-tree.ts'
import { waitFor } from '../../support/wait.ts'

const { signal } = new AbortController()

function open() {
  let nowMs = 0
  const timers = new Set<{ atMs: number; run: () => void }>()
  const after = (ms: number, run: () => void) => {
    const timer = { atMs: nowMs + ms, run }
    timers.add(timer)
    return () => void timers.delete(timer)
  }
  const advance = async (ms: number): Promise<void> => {
    await turn()
    for (const endMs = nowMs + ms; nowMs < endMs; await turn()) {
      nowMs += 100
      for (const timer of [...timers]) if (timer.atMs <= nowMs && timers.delete(timer)) timer.run()
    }
  }
  const [busy, begun] = [new Set<number>(), [] as number[]]
  const gate = createStartGate({
    starts: createSemaphore(2),
    clock: { after, steadyMs: () => nowMs },
    placeCount: 2,
    isBusy: (pid) => busy.has(pid),
  })
  const start = (
    pid: number,
    { hasHealthCheck = true, work = async () => {}, on = signal } = {},
  ) => {
    busy.add(pid)
    const begin = async () => {
      begun.push(pid)
      await work()
    }
    const describe = async () => ({ hasHealthCheck, container: { pid } })
    return gate.run({ start: begin, describe }, on)
  }
  return { advance, busy, begun, start }
}

t.test('a start waits until a checked program has warmed up, but at most a minute', async (t) => {
  const { advance, busy, begun, start } = open()
  const starts = [1, 2, 3, 4, 5].map((pid) => start(pid))
  await Promise.all(starts.slice(0, 2))
  await advance(20_000)
  t.strictSame(begun, [1, 2])
  busy.delete(2)
  await advance(300)
  t.strictSame(begun, [1, 2, 3])
  await advance(41_000)
  t.strictSame(begun, [1, 2, 3, 4])
})

t.test('busy programs without a health check delay nothing', async (t) => {
  const { begun, start } = open()
  await Promise.all([1, 2, 3, 4].map((pid) => start(pid, { hasHealthCheck: false })))
  t.strictSame(begun, [1, 2, 3, 4])
})

t.test('a start that fails, hangs or is cancelled gives up its place', async (t) => {
  const { advance, begun, start } = open()
  await t.rejects(start(1, { work: () => Promise.reject(new Error('broken')) }), /broken/)
  for (const pid of [2, 3]) void start(pid, { work: () => new Promise(() => undefined) })
  const cancel = new AbortController()
  const cancelled = start(4, { on: cancel.signal })
  void start(5)
  cancel.abort(new Error('stopped'))
  await t.rejects(cancelled, /stopped/)
  await advance(10_100)
  t.strictSame(begun, [1, 2, 3, 5])
})

t.test('a process is busy while one of its descendants computes', async (t) => {
  const script = 'read a; sh -c "while :; do :; done" & read b; kill $!; wait; read c'
  const shell = spawn('sh', ['-c', script], { detached: true })
  t.teardown(() => process.kill(-shell.pid, 'SIGKILL'))
  for (const isBusy of [false, true, false]) {
    await waitFor(
      { what: `busy=${isBusy}`, timeoutMs: 60_000 },
      () => isTreeBusy(shell.pid) === isBusy,
    )
    if (isBusy) t.ok(Array.from({ length: 20 }, () => isTreeBusy(shell.pid)).every(Boolean))
    if (shell.stdin.bytesWritten < 2) shell.stdin.write('\n')
  }
})
