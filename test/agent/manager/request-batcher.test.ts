// Tests which requests are batched together, using a simulated event loop.

import t from 'tap'
import { createRequestBatcher } from '../../../agent/manager/request-batcher.ts'

/**
 * Returns the batches as `iteration: requests`. `turns` lists the requests that arrive in each
 * iteration.
 */
function play(turns: readonly (readonly string[])[], turnMs = 0.1): readonly string[] {
  let nowMs = 0
  let now: (() => void)[] = []
  let next: (() => void)[] = []
  const handed: string[] = []
  let turn = 0
  const clock = {
    steadyMs: () => nowMs,
    soon: (call: () => void) => void now.push(call),
    nextTurn: (call: () => void) => void next.push(call),
  }
  const take = createRequestBatcher<string>(clock, (all) =>
    handed.push(`${turn}: ${all.join(' ')}`),
  )
  for (; turn < turns.length || now.length > 0; turn++) {
    for (const one of turns[turn] ?? []) take(one)
    for (const call of now) call()
    now = next
    next = []
    nowMs += turnMs
  }
  return handed
}

t.test('a single request is passed on at the end of the same iteration', async (t) => {
  t.same(play([['a'], [], ['b'], ['c']]), ['0: a', '2: b', '3: c'])
})

t.test('requests are collected as long as each iteration brings more', async (t) => {
  t.same(play([['a', 'b'], ['c'], ['d', 'e'], [], ['f']]), ['3: a b c d e', '5: f'])
})

t.test('the first request of a batch waits at most 2 ms', async (t) => {
  const busy = Array.from({ length: 6 }, (_, turn) => [`${turn}a`, `${turn}b`])
  t.same(play(busy, 1), ['2: 0a 0b 1a 1b 2a 2b', '5: 3a 3b 4a 4b 5a 5b'])
})
