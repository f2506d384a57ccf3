// Runs the HTTP/2 fuzzers briefly. test/soak/http2.soak.ts runs them for longer.

import t from 'tap'
import { fuzzers } from './fuzz.ts'

for (const [name, seedCount] of [
  ['judged', 500],
  ['proxied', 60],
] as const) {
  t.test(`the fuzzer "${name}" finds nothing, and gets requests through`, async (t) => {
    let wholeCount = 0
    for (let seed = 1; seed <= seedCount; seed++) {
      const found = fuzzers[name]?.(seed).catch((cause: unknown) => {
        throw new Error(`repeat: node test/soak/http2.soak.ts ${name} ${seed}`, { cause })
      })
      wholeCount += (await found) ?? 0
    }
    t.ok(wholeCount > seedCount / 5, `${wholeCount} whole requests`)
  })
}
