// Compares a list in a scratch with an array.

import { deepStrictEqual } from 'node:assert'
import t from 'tap'
import { ScratchList, withScratch } from '../../../../agent/volume/files/scratch-list.ts'
import { fc } from '../../../support/fast-check.ts'

t.test('every range holds the values pushed since the list was cleared', async (t) => {
  const step = fc.tuple(fc.string({ unit: 'binary' }), fc.nat(2000), fc.nat(), fc.nat())
  await withScratch(async (scratch) => {
    const list = new ScratchList<string>(scratch)
    const property = fc.property(fc.array(step, { minLength: 40 }), (steps) => {
      const model: string[] = []
      list.clear()
      for (const [text, count, a, b] of steps) {
        list.push(text.repeat(count))
        model.push(text.repeat(count))
        const [start, end] = [a % model.length, b % (model.length + 1)]
        deepStrictEqual([...list.values(start, end)], model.slice(start, end))
        deepStrictEqual(list.at(start), model[start])
      }
    })
    t.doesNotThrow(() => fc.assert(property, { numRuns: 10 }))
  })
})
