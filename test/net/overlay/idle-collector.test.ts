// Tests when the data plane's thread pauses to shrink its heap.

import t from 'tap'
import { checkMs, IdleCollector } from '../../../net/overlay/idle-collector.ts'

/** Returns the indexes of the intervals after which the heap was shrunk. */
function intervalsShrunk(
  ...intervals: readonly { turns: number; growthBytes?: number }[]
): number[] {
  const shrunk: number[] = []
  let [bytes, interval] = [8e6, 0]
  const collector = new IdleCollector(0, {
    sizeBytes: () => bytes,
    shrink: () => {
      bytes = 5e6
      shrunk.push(interval)
    },
  })
  for (const { turns, growthBytes = 0 } of intervals) {
    bytes += growthBytes
    for (let turn = 1; turn <= turns; turn++)
      collector.noteTurn((interval + turn / turns) * checkMs)
    interval++
  }
  return shrunk
}

t.test('the heap is shrunk after the start and after growth, but never under load', async (t) => {
  const [idle, busy] = [{ turns: 10 }, { turns: 5_000, growthBytes: 4e6 }]
  t.same(intervalsShrunk(...Array(9).fill(idle)), [0])
  t.same(intervalsShrunk(idle, ...Array(7).fill(busy), idle, idle), [0, 8])
  const growing = Array(13).fill({ turns: 300, growthBytes: 4e6 })
  t.same(intervalsShrunk(...growing), [0, 6, 12], 'at most once a minute')
})
