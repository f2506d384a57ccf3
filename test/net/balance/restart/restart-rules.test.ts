// Tests which connections a stopping agent closes, and which datagrams are sent again.

import t from 'tap'
import { finishFlows } from '../../../../net/balance/restart/finish-flows.ts'
import {
  HeldDatagrams,
  UnansweredDatagrams,
} from '../../../../net/balance/restart/held-datagrams.ts'
import { waitFor } from '../../../support/wait.ts'

t.test('a connection is closed only when no response is expected on it', async (t) => {
  const rows = [
    { isAwaited: true, idleMs: 900, elapsedMs: 1_500, isEnded: false },
    { isAwaited: true, idleMs: 60_000, elapsedMs: 0, isEnded: true },
    { isAwaited: false, idleMs: 10, elapsedMs: 0, isEnded: false },
    { isAwaited: false, idleMs: 600, elapsedMs: 0, isEnded: true },
    { isAwaited: false, idleMs: 10, elapsedMs: 1_000, isEnded: true },
  ]
  for (const row of rows) {
    let isEnded = false
    const flow = {
      activeAtMs: () => -row.idleMs,
      isAwaited: () => row.isAwaited,
      end: () => {
        isEnded = true
      },
      destroy: () => t.fail('the connection was reset'),
    }
    const isDone = finishFlows([flow], { nowMs: 0, elapsedMs: row.elapsedMs })
    t.same([isEnded, isDone], [row.isEnded, row.isEnded], JSON.stringify(row))
  }
})

t.test('one-way datagrams are repeated only if the flow was refused', async (t) => {
  const unanswered = new UnansweredDatagrams()
  const repeated = (isRefused: boolean) => unanswered.toRepeat(isRefused).map(({ data }) => data[0])
  const buffer = Uint8Array.of(1)
  unanswered.noteSent(buffer, 0)
  buffer[0] = 2
  unanswered.noteSent(buffer, 0)
  t.same([repeated(false), repeated(true)], [[], [1, 2]])
  unanswered.noteResponse()
  t.same(repeated(false), [2], 'a task that responds gets the unanswered datagram again')
  for (let count = 0; count < 100; count++) unanswered.noteSent(buffer, 0)
  t.same(repeated(true), [], 'a stream is not repeated')
})

t.test('held datagrams keep their order, and are limited in number and in age', async (t) => {
  const sent: number[] = []
  let [nowMs, dropped, isReachable] = [0, 0, false]
  const held = new HeldDatagrams<number>({
    clock: { nowMs: () => nowMs },
    holdMs: 100,
    send: (_, from) => isReachable && sent.push(from) > 0,
    onDropped: () => {
      dropped += 1
    },
  })
  t.teardown(() => held.close())
  const data = new Uint8Array(1024 * 1024)
  for (const atMs of [0, 50, 60, 70, 80]) held.add({ data, atMs }, atMs)
  t.equal(dropped, 1, 'the fifth megabyte does not fit')
  nowMs = 100
  await waitFor({ what: 'expiry', timeoutMs: 10_000 }, () => dropped === 2)
  isReachable = true
  await waitFor({ what: 'delivery', timeoutMs: 10_000 }, () => held.size === 0)
  t.same(sent, [50, 60, 70])
})
