// Tests which callers proceed in each event loop iteration.

import { setImmediate as settle } from 'node:timers/promises'
import t from 'tap'
import { createTurnLimiter } from '../../../agent/base/turn-limiter.ts'

t.test(
  'a burst proceeds in order over several iterations, and a single caller does not wait',
  async (t) => {
    let timers: (() => void)[] = []
    const after = (_ms: number, callback: () => void): (() => void) => {
      timers.push(callback)
      return () => {}
    }
    const pass = createTurnLimiter({ after }, 2)
    let through: number[] = []
    /** Returns the callers that proceeded since the last call, and starts the next iteration. */
    const turn = async (): Promise<readonly number[]> => {
      await settle()
      const seen = through
      through = []
      const due = timers
      timers = []
      for (const callback of due) callback()
      return seen
    }
    for (let number = 0; number < 5; number++) void pass().then(() => through.push(number))
    t.same([await turn(), await turn(), await turn()], [[0, 1], [2, 3], [4]])
    void pass().then(() => through.push(5))
    t.same(await turn(), [5])
    t.same(await turn(), [])
    t.same(await turn(), [])
    t.equal(timers.length, 0, 'no timer remains while the limiter is idle')
  },
)
