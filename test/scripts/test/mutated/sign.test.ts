// Deliberately leaves numbers below -10 untested. ../mutants.test.ts expects that survivor.

import t from 'tap'
import { signOf } from './sign.ts'

t.test('a small number has its usual sign', async (t) => {
  t.strictSame([-3, 0, 3].map(signOf), [-1, 0, 1])
})
