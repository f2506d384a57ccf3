// Tests which heartbeats are relayed to the leader together, using a manual clock.

import t from 'tap'
import { createHeartbeatBatcher } from '../../../agent/manager/heartbeat-batcher.ts'
import type { NodeId } from '../../../core/base/id.ts'

/**
 * Returns the relayed batches as `time: nodes`. `arrivals` lists the time and node of each
 * heartbeat.
 */
function play(arrivals: readonly (readonly [number, string])[]): readonly string[] {
  let nowMs = 0
  const timers: { readonly atMs: number; readonly call: () => void }[] = []
  const letters: string[] = []
  const beat = createHeartbeatBatcher({
    clock: {
      steadyMs: () => nowMs,
      after: (ms, call) => {
        timers.push({ atMs: nowMs + ms, call })
        return () => {}
      },
    },
    relay: async (_to, { beats }) => {
      letters.push(`${nowMs}: ${beats.map(({ nodeId }) => nodeId).join(' ')}`)
      return { seqs: beats.map(() => 0), isQuorate: true }
    },
  })
  for (nowMs = 0; nowMs < 2_000; nowMs++) {
    for (const { atMs, call } of timers) if (atMs === nowMs) call()
    for (const [atMs, nodeId] of arrivals) {
      if (atMs === nowMs) void beat('leader' as NodeId, { nodeId: nodeId as NodeId, session: 's' })
    }
  }
  return letters
}

t.test('the first heartbeat after a pause is relayed immediately', async (t) => {
  t.same(
    play([
      [10, 'a'],
      [400, 'b'],
      [1_010, 'a'],
    ]),
    ['10: a', '400: b', '1010: a'],
  )
})

t.test('heartbeats within 50 ms of the last batch are relayed together', async (t) => {
  const many = ['b', 'c', 'd', 'e'].map((id, index) => [110 + 10 * index, id] as const)
  t.same(play([[100, 'a'], ...many, [155, 'f']]), ['100: a', '150: b c d e', '200: f'])
})
