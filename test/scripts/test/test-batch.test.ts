// Tests that the files of one batch cannot affect each other through the constants of core.

import t from 'tap'
import { openCheckout } from './scratch-checkout.ts'

t.test('a test that changes a shared default fails, and the next file does not', async (t) => {
  const checkout = openCheckout(t)
  checkout.write('core/shared.ts', 'const own = { list: [] }\nexport const get = () => own\n')
  const head = "import { get } from '../core/shared.ts'\n"
  checkout.addTest('test/a.test.ts', `${head}t.test('a', async () => { get().list.push(1) })`)
  checkout.addTest('test/b.test.ts', `${head}t.same(get().list, [])`)
  const { stdout } = await checkout.run([
    'scripts/test/test-batch.ts',
    'test/a.test.ts',
    'test/b.test.ts',
  ])
  t.match(stdout, /^not ok 1 - test\/a\.test\.ts.*^ok 2 - test\/b\.test\.ts/ms)
})
