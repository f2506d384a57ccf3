// Tests how many jobs the runner starts at a time.

import { setImmediate as nextTurn } from 'node:timers/promises'
import t from 'tap'
import { type Limits, Pool } from '../../../scripts/test/pool.ts'

function openPool(tasks: readonly Limits[]) {
  let idleShare = 0
  const pool = new Pool(() => idleShare)
  const ends: (() => void)[] = []
  for (const limits of tasks)
    void pool.run(limits, () => new Promise<void>((end) => ends.push(end)))
  const startedCount = async (): Promise<number> => {
    await nextTurn()
    return ends.length
  }
  return {
    startedCount,
    sample(share: number): Promise<number> {
      idleShare = share
      pool.sample()
      idleShare = 0
      return startedCount()
    },
    end(index: number): Promise<number> {
      ends[index]()
      return startedCount()
    },
  }
}

t.test('further tasks start one by one, only while the CPUs are idle, up to a limit', async (t) => {
  const pool = openPool(Array(9).fill({ concurrency: 2, concurrencyMax: 4 }))
  t.equal(await pool.startedCount(), 2)
  t.equal(await pool.sample(0.1), 2)
  t.strictSame([await pool.sample(0.9), await pool.sample(0.9), await pool.sample(0.9)], [3, 4, 4])
  t.strictSame([await pool.end(0), await pool.end(1), await pool.end(2)], [4, 4, 5])
})

t.test('a task that must start alone waits, and later tasks do not overtake it', async (t) => {
  const pool = openPool([
    { concurrency: 2 },
    { concurrency: 1 },
    { concurrency: 1 },
    { concurrency: 3 },
  ])
  t.equal(await pool.sample(1), 1)
  t.equal(await pool.end(0), 2)
})
