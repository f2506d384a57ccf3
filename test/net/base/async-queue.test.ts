// Tests the queue that connects callbacks to a `for await` loop.

import t from 'tap'
import { createAsyncQueue } from '../../../net/base/async-queue.ts'

t.test('items come out in order, also those that come while somebody waits', async (t) => {
  const ending = new AbortController()
  const queue = createAsyncQueue({
    signal: ending.signal,
    first: ['a'],
    itemsMax: 3,
    summary: 'all',
  })
  const seen: string[] = []
  const reader = (async () => {
    for await (const item of queue) {
      seen.push(item)
      if (item === 'c') ending.abort()
    }
  })()
  queue.push('b')
  await new Promise(setImmediate)
  queue.push('c')
  await reader
  t.same(seen, ['a', 'b', 'c'])
})

t.test('a reader that is slow is told that there was more', async (t) => {
  const ending = new AbortController()
  const queue = createAsyncQueue({ signal: ending.signal, itemsMax: 2, summary: 'all' })
  for (const item of ['a', 'b', 'c', 'd', 'e']) queue.push(item)
  const seen: string[] = []
  for await (const item of queue) {
    seen.push(item)
    if (item === 'e') ending.abort()
  }
  t.same(seen, ['all', 'e'])
})
