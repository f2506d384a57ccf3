// Tests the queue that connects callbacks to a `for await` loop.

import t from 'tap'
import { createAsyncQueue } from '../../../net/base/async-queue.ts'

t.test('items are yielded in order, including those pushed while the reader waits', async (t) => {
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

t.test('a slow reader gets the summary item in place of the dropped items', async (t) => {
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
