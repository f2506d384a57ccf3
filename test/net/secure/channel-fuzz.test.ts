// Runs each fuzzer of the secure channel with a few fixed seeds. test/soak runs further seeds.

import t from 'tap'
import { fuzzers } from '../../support/fuzz/channel-fuzz.ts'

const rounds = 25

for (const [name, round] of Object.entries(fuzzers)) {
  t.test(`${rounds} rounds of ${name} break nothing`, async (t) => {
    for (let seed = 1; seed <= rounds; seed++) {
      await t.resolves(round(seed), `seed ${seed}`)
    }
  })
}
