// Tests when a joining node repeats its request.

import t from 'tap'
import { askUntilAnswered } from '../../../agent/node/join-cluster.ts'
import { CodedError, type ErrorCode } from '../../../core/base/error.ts'

const answerMs = 2_500

/** Asks a slow manager that fails with `code` until `untilMs`. Returns the outcome and its time. */
async function ask(code: ErrorCode, untilMs: number): Promise<readonly [unknown, number]> {
  let nowMs = 0
  const clock = {
    steadyMs: () => nowMs,
    sleep: async (ms: number) => {
      nowMs += ms
    },
    randomBytes: (count: number) => new Uint8Array(count),
  }
  const call = async ({ timeoutMs }: { readonly timeoutMs: number }): Promise<string> => {
    nowMs += Math.min(answerMs, timeoutMs)
    if (timeoutMs < answerMs) throw new CodedError('timeout', 'no response')
    if (nowMs < untilMs) throw new CodedError(code, 'refused')
    return 'granted'
  }
  const asking = askUntilAnswered({ call } as never, {} as never, clock as never)
  return [await asking.catch((error: CodedError) => error.code), nowMs]
}

t.test('a join outlasts an election', async (t) => {
  t.match(await ask('no-leader', 8_000), ['granted'])
})

t.test('without a quorum, a join ends in time and names that cause', async (t) => {
  const [outcome, ms] = await ask('no-leader', Infinity)
  t.equal(outcome, 'no-leader')
  t.ok(ms <= 15_000)
})

t.test('a refusal is not repeated', async (t) => {
  t.strictSame(await ask('invalid-argument', Infinity), ['invalid-argument', answerMs])
})

t.test("only a silent private address leads to advice about the cluster's subnets", async (t) => {
  for (const [host, code, isAdvised] of [
    ['10.0.0.4', 'timeout', true],
    ['10.0.0.4', 'unavailable', false],
    ['manager.example.com', 'timeout', false],
  ] as const) {
    const addresses = [{ host, port: 2377 }]
    const call = () => Promise.reject(new CodedError(code, 'x', { detail: { isUnsent: true } }))
    const message = await askUntilAnswered(
      { call } as never,
      { addresses, token: { addresses } } as never,
      { steadyMs: () => 0 } as never,
    ).then(String, (error: CodedError) => error.message)
    t.equal(message.includes('subnet of a cluster network'), isAdvised, `${host} ${code}`)
  }
})
