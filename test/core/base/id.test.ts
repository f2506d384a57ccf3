// Tests the generation of IDs.

import t from 'tap'
import { makeContainerId } from '../../../core/base/id.ts'
import { numberedRandom } from '../../../core/base/random.ts'

t.test("a container's default hostname is never a number", async (t) => {
  const random = numberedRandom(1)
  // One random ID in 281 begins with 12 digits.
  const ids = Array.from({ length: 5_000 }, () => makeContainerId(random))
  const isUsable = (id: string) => /^[0-9a-f]{64}$/.test(id) && /[a-f]/.test(id.slice(0, 12))
  t.strictSame(
    ids.filter((id) => !isUsable(id)),
    [],
  )
  t.equal(new Set(ids).size, ids.length)
})
