// Runs the first seeds of the fuzzer in test/soak/web-heads.soak.ts.

import t from 'tap'
import { fuzzHeads } from '../../../support/web/web-fuzz.ts'

t.test(
  "Node's parser agrees with ours on accepted requests and on the requests that we write",
  async (t) => {
    let [taken, refused] = [0, 0]
    for (let seed = 1; seed <= 3_000; seed++) {
      const found = await fuzzHeads(seed).catch((cause) => {
        throw new Error(`repeat: node test/soak/web-heads.soak.ts ${seed}`, { cause })
      })
      taken += found.taken
      refused += Number(found.isRefused)
    }
    t.ok(taken > 1_000 && refused > 1_000, `${taken} were taken, ${refused} refused`)
  },
)
