// Tests how the send queue orders, drops and replaces messages.

import t from 'tap'
import { decodeLimits } from '../../../net/wire/codec.ts'
import { decodeEnvelope } from '../../../net/wire/messages.ts'
import { createSendQueue, type SendQueue, urgentBytesMax } from '../../../net/wire/send-queue.ts'

function drain(queue: SendQueue): readonly unknown[] {
  const bodies: unknown[] = []
  for (const isUrgent of [true, false]) {
    for (let bytes = queue.take(isUrgent); bytes !== undefined; bytes = queue.take(isUrgent)) {
      bodies.push(decodeEnvelope(bytes, decodeLimits).body)
    }
  }
  return bodies
}

t.test('urgent messages are sent first, and each priority keeps its order', async (t) => {
  const queue = createSendQueue()
  queue.push('append', 1)
  queue.push('vote', 2, { isUrgent: true })
  queue.push('append', 3)
  queue.push('vote', 4, { isUrgent: true })
  t.same(drain(queue), [2, 4, 1, 3])
})

t.test('a large message is never treated as urgent', async (t) => {
  const queue = createSendQueue()
  queue.push('vote', 'x'.repeat(urgentBytesMax), { isUrgent: true })
  t.equal(queue.take(true), undefined)
  t.ok(queue.hasMessage(false))
})

t.test('the oldest message is dropped when the count or size limit is exceeded', async (t) => {
  const few = createSendQueue({ messagesMax: 3, bytesMax: 1_000 })
  for (const body of [1, 2, 3, 4, 5]) few.push('a', body)
  t.same(few.counts(), { dropped: 2, replaced: 0 })
  t.same(drain(few), [3, 4, 5])
  for (const body of ['x'.repeat(400), 'y'.repeat(400), 'z'.repeat(400)]) few.push('a', body)
  t.same(
    drain(few).map((body) => String(body)[0]),
    ['y', 'z'],
  )
  t.throws(() => few.push('a', 'x'.repeat(1_001)), { code: 'too-large' })
})

t.test('ordinary messages are dropped before urgent ones', async (t) => {
  const queue = createSendQueue({ messagesMax: 2, bytesMax: 1_000 })
  queue.push('vote', 1, { isUrgent: true })
  queue.push('append', 2)
  queue.push('append', 3)
  t.same(drain(queue), [1, 3])
})

t.test('a message with newer state replaces an unsent older message', async (t) => {
  const queue = createSendQueue()
  for (const body of [1, 2, 3]) {
    queue.push('heartbeat', body, { isUrgent: true, replaces: 'heartbeat' })
    queue.push('append', body * 10)
  }
  t.same(queue.counts(), { dropped: 0, replaced: 2 })
  t.same(drain(queue), [3, 10, 20, 30])
  queue.push('heartbeat', 4, { replaces: 'heartbeat' })
  t.same(drain(queue), [4], 'a message that was already sent is not replaced')
  queue.push('commit', 5, { replaces: 'commit' })
  queue.push('append', 6, { includes: 'commit' })
  queue.push('append', 7, { includes: 'commit' })
  t.same(
    drain(queue),
    [6, 7],
    'a message that holds the same state drops it, and is not dropped itself',
  )
})
