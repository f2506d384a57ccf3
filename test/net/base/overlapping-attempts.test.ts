// Tests the order and the ends of overlapping connection attempts, in virtual time.

import { setImmediate as turn } from 'node:timers/promises'
import t from 'tap'
import {
  attemptDelayMs,
  interleaveFamilies,
  overlapAttempts,
} from '../../../net/base/overlapping-attempts.ts'
import { manualClock } from '../../support/memory-net.ts'

function start(addresses: readonly string[]) {
  const [clock, caller] = [manualClock(), new AbortController()]
  const attempts = new Map<string, PromiseWithResolvers<string> & { signal: AbortSignal }>()
  const discarded: string[] = []
  const outcome = overlapAttempts(addresses, {
    clock,
    signal: caller.signal,
    discard: (result: string) => void discarded.push(result),
    attempt: (address, signal) => {
      const attempt = { ...Promise.withResolvers<string>(), signal }
      attempts.set(address, attempt)
      return attempt.promise
    },
  })
  outcome.catch(() => undefined)
  return {
    clock,
    caller,
    outcome,
    discarded,
    started: () => [...attempts.keys()],
    cancelled: () => [...attempts].filter(([, { signal }]) => signal.aborted).map(([key]) => key),
    succeed: (address: string) => turn(attempts.get(address)?.resolve(address)),
    fail: (address: string) => turn(attempts.get(address)?.reject(address)),
  }
}

t.test('a slow attempt still wins after the later attempts have started or failed', async (t) => {
  const race = start(['a', 'b', 'c'])
  race.clock.advance(attemptDelayMs - 1)
  t.same(race.started(), ['a'])
  race.clock.advance(1)
  t.same(race.started(), ['a', 'b'])
  await race.fail('b')
  t.same(race.started(), ['a', 'b', 'c'], 'a failure starts the next attempt immediately')
  race.clock.advance(60_000)
  t.same(race.cancelled(), [])
  await race.succeed('a')
  t.equal(await race.outcome, 'a')
  t.same(race.cancelled(), ['c'])
  await race.succeed('c')
  t.same(race.discarded, ['c'])
})

t.test('no further attempt starts after a success', async (t) => {
  const race = start(['a', 'b'])
  await race.succeed('a')
  race.clock.advance(60_000)
  t.same(race.started(), ['a'])
})

t.test(
  'the errors are reported in order, and only after the last attempt has failed',
  async (t) => {
    const race = start(['a', 'b'])
    race.clock.advance(attemptDelayMs)
    await race.fail('b')
    await race.fail('a')
    await t.rejects(race.outcome, { errors: ['a', 'b'] })
  },
)

t.test('an abort cancels every attempt and starts no other', async (t) => {
  const race = start(['a', 'b', 'c'])
  race.clock.advance(attemptDelayMs)
  race.caller.abort(new Error('enough'))
  await race.fail('a')
  race.clock.advance(60_000)
  await t.rejects(race.outcome, { message: 'enough' })
  t.same([race.started(), race.cancelled()], Array(2).fill(['a', 'b']))
})

t.test("the address families alternate, starting with the resolver's first choice", async (t) => {
  t.same(interleaveFamilies(['::1', '::2', '::3', '1', '1']), ['::1', '1', '::2', '::3'])
  t.same(interleaveFamilies(['1', '2', '::1', '::2']), ['1', '::1', '2', '::2'])
})
