// Tests when each of a node's addresses is dialed, and which result or error is returned.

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
    hosts.map((host) => ({ host, port: 1 })),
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

t.test('each address is tried 300 ms after the one before, the first answer wins', async (t) => {
  const { first, attempts, disposed, pass } = dialAll('a', 'b', 'c')
  t.same(await pass(0), ['a'])
  t.same(await pass(299), ['a'])
  t.same(await pass(1), ['a', 'b'])
  attempts[1]?.succeed()
  t.equal(await first, 'b')
  t.ok(attempts[0]?.signal.aborted, 'the other attempt is given up')
  attempts[0]?.succeed()
  t.same(await pass(1_000), ['a', 'b'], 'and no further one begins')
  t.same(disposed, ['a'], 'what comes late all the same is ended')
})

t.test('the answer of a node says more than the silence of others', async (t) => {
  const { first, attempts, pass } = dialAll('a', 'b', 'c')
  await pass(600)
  attempts[0]?.fail(silent)
  attempts[1]?.fail(new CodedError('permission-denied', 'another cluster'))
  attempts[2]?.fail(silent)
  await t.rejects(first, { code: 'permission-denied', message: 'another cluster' })
})

t.test('a dial that is given up ends at once', async (t) => {
  const { first, attempts, giveUp, pass } = dialAll('a', 'b')
  await pass(0)
  giveUp.abort()
  t.ok(attempts[0]?.signal.aborted)
  attempts[0]?.fail(silent)
  await t.rejects(first, { code: 'timeout' })
  t.same(await pass(1_000), ['a'])
})
