// Tests when the agent of a Docker node leaves the lookup of an image to Docker.

import t from 'tap'
import { createImageLookup } from '../../../../agent/api/proxy/distribution.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { manualClock } from '../../../support/memory-net.ts'

const rows = [
  ['a refused connection', new CodedError('unavailable', 'refused'), 10, 3],
  ['a rate limit', new CodedError('resource-exhausted', 'limited'), 6_000, 3],
  ['a silent name server', new CodedError('unavailable', 'no DNS server responded'), 10_000, 2],
  ['a timeout', new Error('aborted'), 25_000, 2],
] as const

for (const [what, error, durationMs, want] of rows) {
  t.test(`after ${what}, the agent makes ${want} of 3 attempts in ten minutes`, async (t) => {
    const clock = manualClock()
    let attempts = 0
    const registry = async (): Promise<never> => {
      attempts += 1
      clock.advance(durationMs)
      throw error
    }
    const lookUp = createImageLookup({ registry }, clock)
    for (const pauseMs of [0, 599_000, 1_000]) {
      clock.advance(pauseMs)
      t.equal(
        await lookUp('web:1', { auth: undefined, signal: new AbortController().signal }),
        undefined,
      )
    }
    t.equal(attempts, want)
  })
}
