// Tests when each of a node's addresses is dialed, and which result or error is returned.

import { getEventListeners } from 'node:events'
import t from 'tap'
import { CodedError } from '../../../core/base/error.ts'
import { dialFirst } from '../../../net/cluster/dialer.ts'
import type { Address } from '../../../net/cluster/tcp.ts'
import { manualClock } from '../../support/memory-net.ts'

interface Attempt {
  readonly host: string
  readonly signal: AbortSignal
  readonly succeed: () => void
  readonly fail: (error: CodedError) => void
}

function dialAll(...hosts: readonly string[]) {
  const clock = manualClock()
  const attempts: Attempt[] = []
  const disposed: string[] = []
  const giveUp = new AbortController()
  const first = dialFirst(
    hosts.map((host) => ({ host, port: 1, ...(host === 'tunnel' && { tunnel: () => undefined }) })),
    {
      timers: clock,
      signal: giveUp.signal,
      attempt: ({ host }: Address, signal) =>
        new Promise<string>((resolve, reject) => {
          attempts.push({ host, signal, succeed: () => resolve(host), fail: reject })
        }),
      dispose: (late) => disposed.push(late),
    },
  )
  first.catch(() => {})
  /** Advances the clock and lets pending promises run. */
  const pass = async (ms: number): Promise<readonly string[]> => {
    clock.advance(ms)
    await new Promise((resolve) => setImmediate(resolve))
    return attempts.map(({ host }) => host)
  }
  return { first, attempts, disposed, giveUp, pass }
}

const silent = new CodedError('timeout', 'no answer')

t.test('addresses are dialed 250 ms apart, and the first success wins', async (t) => {
  const { first, attempts, disposed, pass } = dialAll('a', 'b', 'c')
  t.same(await pass(0), ['a'])
  t.same(await pass(249), ['a'])
  t.same(await pass(1), ['a', 'b'])
  attempts[1]?.succeed()
  t.equal(await first, 'b')
  t.ok(attempts[0]?.signal.aborted, 'the other attempt is canceled')
  attempts[0]?.succeed()
  t.same(await pass(1_000), ['a', 'b'], 'no further attempt starts')
  t.same(disposed, ['a'], 'a late success is closed')
})

t.test('an error from a node is preferred to timeouts on other addresses', async (t) => {
  const { first, attempts, pass } = dialAll('a', 'b', 'c')
  await pass(600)
  attempts[0]?.fail(silent)
  attempts[1]?.fail(new CodedError('permission-denied', 'another cluster'))
  attempts[2]?.fail(silent)
  await t.rejects(first, { code: 'permission-denied', message: 'another cluster' })
})

t.test('the error names every address that has failed', async (t) => {
  const { first, attempts, pass } = dialAll('a', 'b')
  await pass(300)
  attempts[0]?.fail(new CodedError('unavailable', 'a is unreachable'))
  attempts[1]?.fail(new CodedError('timeout', 'b did not respond'))
  await t.rejects(first, { code: 'unavailable', message: /^a is unreachable; b did not respond$/ })
})

t.test('a failed address makes way for the next one immediately', async (t) => {
  const { attempts, pass } = dialAll('a', 'b')
  attempts[0]?.fail(new CodedError('unavailable', 'connection refused'))
  t.same(await pass(0), ['a', 'b'])
})

t.test('a canceled dial starts no further attempts', async (t) => {
  const { first, attempts, giveUp, pass } = dialAll('a', 'b')
  await pass(0)
  giveUp.abort()
  t.ok(attempts[0]?.signal.aborted)
  attempts[0]?.fail(silent)
  await t.rejects(first, { code: 'timeout' })
  t.same(await pass(1_000), ['a'])
})

t.test('a tunnel waits until the other addresses are silent or have failed', async (t) => {
  const waiting = dialAll('a', 'tunnel')
  t.same(await waiting.pass(3_000), ['a'])
  t.same(await waiting.pass(300), ['a', 'tunnel'])
  const refused = dialAll('a', 'tunnel')
  await refused.pass(0)
  refused.attempts[0]?.fail(new CodedError('unavailable', 'connection refused'))
  t.same(await refused.pass(0), ['a', 'tunnel'])
})

t.test("a firewall's block page neither prevents the tunnel nor hides its answer", async (t) => {
  const { first, attempts, pass } = dialAll('a', 'tunnel')
  await pass(0)
  attempts[0]?.fail(new CodedError('bad-request', 'the peer announces 18516 bytes'))
  t.same(await pass(0), ['a', 'tunnel'])
  attempts[1]?.fail(new CodedError('not-a-member', 'removed'))
  await t.rejects(first, { code: 'not-a-member' })
})

t.test('no tunnel is opened to a member that has refused', async (t) => {
  const { first, attempts, pass } = dialAll('a', 'tunnel')
  await pass(0)
  attempts[0]?.fail(new CodedError('permission-denied', 'refused', { detail: { refusedBy: 'm' } }))
  t.same(await pass(5_000), ['a'])
  await t.rejects(first, { code: 'permission-denied' })
})

t.test(
  'a dial through the tunnel leaves no listener, which would keep its signal alive',
  async (t) => {
    const { first, attempts, pass } = dialAll('a', 'tunnel')
    attempts[0]?.fail(silent)
    t.same(await pass(0), ['a', 'tunnel'])
    attempts[1]?.fail(silent)
    await t.rejects(first)
    t.same(
      attempts.flatMap(({ signal }) => getEventListeners(signal, 'abort')),
      [],
    )
  },
)
