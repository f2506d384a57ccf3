// Tests the encoding of a changed program against its predecessor.

import { createHash } from 'node:crypto'
import t from 'tap'
import {
  applyNearMatches,
  findNearMatches,
} from '../../../../agent/containers/images/delta/near-matches.ts'
import { fc } from '../../../support/fast-check.ts'

const old = createHash('shake256', { outputLength: 20_000 })
  .update('old')
  .digest()
  .fill(0, 5_000, 6_000)

t.test('shifted addresses cost two bytes each', async (t) => {
  const data = Buffer.concat([Buffer.from('inserted'), old])
  for (let at = 20; at < data.length - 20; at += 20)
    data.writeInt32LE((data.readInt32LE(at) + 8) | 0, at)
  const near = await findNearMatches(data, old)
  t.same([near.rest.length, near.gaps.length, [...new Set(near.differences)]], [8, 999, [8]])
})

t.test('any mix of moved, changed and new parts is rebuilt', async (t) => {
  const part = fc.record({
    start: fc.nat(20_000),
    length: fc.nat(3_000),
    every: fc.integer({ min: 1, max: 400 }),
    added: fc.uint8Array(),
  })
  const property = fc.asyncProperty(fc.array(part), async (parts) => {
    const data = Buffer.concat(
      parts.flatMap(({ start, length, every, added }) => [
        old.subarray(start, start + length).map((byte, at) => (at % every ? byte : byte + at + 1)),
        added,
      ]),
    )
    return data.equals(applyNearMatches(await findNearMatches(data, old), old, data.length))
  })
  await t.resolves(fc.assert(property, { numRuns: 300 }))
})
