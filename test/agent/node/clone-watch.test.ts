// Tests what a machine states when it meets another machine with the same keys.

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
async function openWatch(stateDirectory: string, peerCount: number, nodeCount = 1) {
  const knocks: unknown[] = []
  const timers: (() => void)[] = []
  const after = (_ms: number, run: () => void): (() => void) => {
    timers.push(run)
    return () => undefined
  }
  const options = {
    stateDirectory,
    identity: () => ({ nodeId: 'n1', listenAddress: '127.0.0.1:2377', epoch: { counter: 7 } }),
    trust: {
      table: () => ({ rows: Array.from({ length: nodeCount }) }),
      member: () => undefined,
      managers: () => [],
    },
    peers: {
      list: () => Array.from({ length: peerCount }),
      knock: async (_id: string, address: unknown) => void knocks.push(address),
    },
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
  return { watch, pass, knocks }
}

t.test('an epoch counts after other nodes have followed it for a while', async (t) => {
  const { watch, pass } = await openWatch(makeDirectory(t), 1)
  t.equal(watch.tenure.epoch, undefined)
  pass()
  t.equal(watch.tenure.epoch, 7)
  await watch.close()
})

t.test('an epoch that other nodes have followed counts at once after a restart', async (t) => {
  const directory = makeDirectory(t)
  await (await openWatch(directory, 1)).watch.close()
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

t.test('only an admitted machine challenges another one that a search has found', async (t) => {
  const address = { host: '127.0.0.2', port: 2377 }
  for (const peerCount of [0, 1]) {
    const { watch, knocks } = await openWatch(makeDirectory(t), peerCount, 2)
    watch.checkAddress(address)
    t.same(knocks, peerCount === 0 ? [] : [address])
    await watch.close()
  }
})
