// Compares the check of arriving JSON with the size of the parsed document.

import t from 'tap'
import { JsonBounds } from '../../../core/base/json-bounds.ts'
import { limits } from '../../../core/base/limits.ts'
import { fc } from '../../support/fast-check.ts'

function refusalOf(json: string, { valuesMax = 1e6, chunkBytes = 1_000 } = {}): string | undefined {
  const [bytes, bounds] = [Buffer.from(json), new JsonBounds(valuesMax)]
  try {
    for (let at = 0; at < bytes.length; at += chunkBytes)
      bounds.check(bytes.subarray(0, at + chunkBytes))
    return undefined
  } catch (error) {
    return (error as Error).message
  }
}

function countValues(value: unknown): number {
  if (typeof value !== 'object' || value === null) return 0
  const items = Object.values(value)
  return items.reduce((sum, item) => sum + countValues(item), Math.max(1, items.length))
}

t.test(
  'values are counted exactly, wherever the chunks end and whatever strings contain',
  async (t) => {
    const stringUnit = fc.constantFrom(...'"\\,:[]{}aü')
    const documents = fc.array(fc.jsonValue({ stringUnit, maxDepth: 5 }))
    const property = fc.property(documents, fc.integer({ min: 1, max: 9 }), (value, chunkBytes) => {
      const [json, valuesMax] = [JSON.stringify(value, null, chunkBytes % 2), countValues(value)]
      return (
        refusalOf(json, { valuesMax, chunkBytes }) === undefined &&
        refusalOf(json, { valuesMax: valuesMax - 1, chunkBytes }) !== undefined
      )
    })
    t.doesNotThrow(() => fc.assert(property, { numRuns: 500 }))
  },
)

t.test('a long list is refused with its path, before its end has arrived', async (t) => {
  const list = (count: number): string => `{"Services":[{},{"A":"x","Env":[${Array(count).fill(0)}`
  t.equal(refusalOf(list(limits.listItemsMax)), undefined)
  t.equal(
    refusalOf(list(limits.listItemsMax + 1)),
    'Services[1].Env has more than the limit of 10000 items: send fewer',
  )
})

t.test('the keys of an object and the depth have limits too', async (t) => {
  t.match(refusalOf(`{${Array(limits.listItemsMax + 1).fill('"a":0')}}`), /^the request has more/)
  t.equal(refusalOf('['.repeat(limits.jsonDepthMax)), undefined)
  t.match(refusalOf('['.repeat(limits.jsonDepthMax + 1)), /nested deeper/)
})
