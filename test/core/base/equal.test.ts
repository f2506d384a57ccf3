// Tests the deep equality of plain data.

import t from 'tap'
import { equal } from '../../../core/base/equal.ts'

t.test('a label with the name of an inherited property makes a difference', async (t) => {
  for (const key of Object.getOwnPropertyNames(Object.prototype)) {
    const labels = Object.fromEntries([[key, 'x']])
    t.same([equal({}, labels), equal(labels, {})], [false, false], key)
  }
})
