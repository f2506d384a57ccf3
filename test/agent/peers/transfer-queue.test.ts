// Tests with a manual clock how many transfers a node sends concurrently.

import { setImmediate } from 'node:timers/promises'
import t from 'tap'
import {
  fastTransfersMax,
  stallMsMax,
  TransferQueue,
  transfersMax,
} from '../../../agent/peers/transfer-queue.ts'
import { untilAborted } from '../../../net/base/abort.ts'
import { manualClock } from '../../support/memory-net.ts'

/** Sends 50 pieces to each receiver, which needs the given time for one piece. */
async function sendAll(piecesMs: readonly number[]) {
  const clock = manualClock()
  const queue = new TransferQueue(clock)
  const ends = new Map<number, { atMs: number; code: string }>()
  let [active, activeMax] = [0, 0]
  for (const [index, pieceMs] of piecesMs.entries()) {
    const closing = new AbortController()
    const { signal } = closing
    const write = () =>
      untilAborted(new Promise<void>((done) => clock.after(pieceMs, done)), signal)
    const end = (code: string) => ends.set(index, { atMs: clock.steadyMs(), code })
    queue
      .run(`n${index}`, { signal, write, reset: (error) => closing.abort(error) }, async (sink) => {
        activeMax = Math.max(activeMax, ++active)
        for (let count = 0; count < 50; count++) await sink.write(Uint8Array.of(1))
        active--
      })
      .then(
        () => end('sent'),
        ({ code }) => end(code),
      )
  }
  for (await setImmediate(); ends.size < piecesMs.length; await setImmediate()) clock.advance(10)
  return { ends, activeMax }
}

t.test('fast receivers are served a few at a time, and slow ones up to a limit', async (t) => {
  t.equal((await sendAll(Array(40).fill(10))).activeMax, fastTransfersMax)
  t.equal((await sendAll(Array(40).fill(200))).activeMax, transfersMax)
})

t.test('slow and vanished receivers delay the next one by a second', async (t) => {
  for (const [pieceMs, first] of [
    [500, { atMs: 25_000, code: 'sent' }],
    [3_000, { atMs: 150_000, code: 'sent' }],
    [Infinity, { atMs: stallMsMax, code: 'timeout' }],
  ] as const) {
    const { ends } = await sendAll([...Array(fastTransfersMax).fill(pieceMs), 10])
    t.same([ends.get(0), ends.get(fastTransfersMax)], [first, { atMs: 1_500, code: 'sent' }])
  }
})

t.test("a node's next layer overtakes the nodes that have not begun", async (t) => {
  const queue = new TransferQueue(manualClock())
  const stream = { signal: new AbortController().signal, write: setImmediate }
  const order: string[] = []
  const fetchImage = async (node: string) => {
    for (const layer of [1, 2]) {
      await queue.run(node, stream, (sink) => sink.write(Uint8Array.of(layer)))
      order.push(`${node} ${layer}`)
    }
  }
  await Promise.all(Array.from({ length: 40 }, (_, at) => fetchImage(`n${at}`)))
  t.ok(order.indexOf('n0 2') < order.indexOf('n20 1'))
})
