// Tests which epoch a machine states when it meets another machine with the same keys.

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import t, { type Test } from 'tap'
import { CloneWatch, type CloneWatchOptions } from '../../../agent/node/clone-watch.ts'

function makeDirectory(t: Test): string {
  const directory = mkdtempSync(`${tmpdir()}/skep-clone-watch-`)
  t.teardown(() => rmSync(directory, { recursive: true }))
  return directory
}

/** Opens the watch of a manager that was restored into epoch 7 and has a session. */
async function openWatch(stateDirectory: string, peerCount: number) {
  const timers: (() => void)[] = []
  const after = (_ms: number, run: () => void): (() => void) => {
    timers.push(run)
    return () => undefined
  }
  const options = {
    stateDirectory,
    identity: () => ({ nodeId: 'n1', listenAddress: '127.0.0.1:2377', epoch: { counter: 7 } }),
    trust: { table: () => ({ rows: [{}] }), member: () => undefined, managers: () => [] },
    peers: { list: () => Array.from({ length: peerCount }), knock: async () => undefined },
    hasSession: () => true,
    onCopy: () => undefined,
    clock: { after, bootMs: () => 1_000 },
  }
  const watch = new CloneWatch(options as unknown as CloneWatchOptions)
  await watch.open()
  watch.noteAdmission()
  const pass = (): void => {
    for (const run of timers.splice(0)) run()
  }
  return { watch, pass }
}

t.test('an epoch counts after other nodes have followed it, and is remembered', async (t) => {
  const directory = makeDirectory(t)
  const { watch, pass } = await openWatch(directory, 1)
  t.equal(watch.tenure.epoch, undefined)
  pass()
  t.equal(watch.tenure.epoch, 7)
  await watch.close()
  const again = await openWatch(directory, 0)
  t.equal(again.watch.tenure.epoch, 7)
  await again.watch.close()
})

t.test('an epoch does not count on a machine that is alone', async (t) => {
  const { watch, pass } = await openWatch(makeDirectory(t), 0)
  pass()
  t.equal(watch.tenure.epoch, undefined)
  await watch.close()
})

t.test('a restored machine that meets its running original stays a copy', async (t) => {
  const directory = makeDirectory(t)
  const { watch, pass } = await openWatch(directory, 1)
  watch.noteOriginal('127.0.0.2')
  pass()
  await watch.close()
  const again = await openWatch(directory, 1)
  t.same(again.watch.tenure, { heldMs: 0, isCopy: true })
  await again.watch.close()
})
