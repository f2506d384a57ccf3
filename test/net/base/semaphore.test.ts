// Tests the semaphore that limits concurrent operations.

import t from 'tap'
import { createSemaphore } from '../../../net/base/semaphore.ts'

const never = new AbortController().signal

interface Work {
  readonly run: () => Promise<string>
  readonly end: () => void
  readonly hasBegun: () => boolean
}

function work(name: string): Work {
  const { promise, resolve } = Promise.withResolvers<string>()
  let hasBegun = false
  const run = (): Promise<string> => {
    hasBegun = true
    return promise
  }
  return { run, end: () => resolve(name), hasBegun: () => hasBegun }
}

async function settle(): Promise<void> {
  for (let turn = 0; turn < 10; turn++) await Promise.resolve()
}

t.test('a semaphore of two runs two operations at a time, in order', async (t) => {
  const slots = createSemaphore(2)
  const all = ['a', 'b', 'c', 'd'].map(work)
  const results = all.map((one) => slots.run(one.run, never))
  const begun = (): boolean[] => all.map((one) => one.hasBegun())
  await settle()
  t.strictSame(begun(), [true, true, false, false])
  all[1]?.end()
  await settle()
  t.strictSame(begun(), [true, true, true, false])
  for (const one of all) one.end()
  t.strictSame(await Promise.all(results), ['a', 'b', 'c', 'd'])
})

t.test('an operation that throws releases its slot', async (t) => {
  const slots = createSemaphore(1)
  await t.rejects(
    slots.run(async () => Promise.reject(new Error('x')), never),
    { message: 'x' },
  )
  t.equal(await slots.run(async () => 'y', never), 'y')
})

t.test('an aborted waiter leaves the queue without affecting other waiters', async (t) => {
  const slots = createSemaphore(1)
  const [first, second, third] = [work('1'), work('2'), work('3')]
  const controller = new AbortController()
  const running = slots.run(first.run, never)
  const givenUp = slots.run(second.run, controller.signal)
  const waiting = slots.run(third.run, never)
  controller.abort(new Error('enough'))
  await t.rejects(givenUp, { message: 'enough' })
  first.end()
  third.end()
  t.strictSame(await Promise.all([running, waiting]), ['1', '3'])
  t.notOk(second.hasBegun())
  await t.rejects(slots.run(second.run, controller.signal), { message: 'enough' })
})
