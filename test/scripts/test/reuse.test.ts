// Tests when the runner reuses a pass. passes.test.ts covers the kinds of input in more detail.

import { join } from 'node:path'
import t from 'tap'
import { openCheckout } from './scratch-checkout.ts'

const passing = "t.pass('it passes')"
const plain = ['scripts/test/test.ts', 'unit']
const reusing = [...plain, '--reuse']

t.test('a changed import, fixture, setting or executable causes a new run', async (t) => {
  const checkout = openCheckout(t)
  const fixture = `new URL('fixture.json', import${'.'}meta.url)`
  checkout.addTest('test/core/import.test.ts', `import '../../core/x.ts'\n${passing}`)
  checkout.addTest('test/core/fixture.test.ts', `t.ok(readFileSync(${fixture}))`)
  checkout.addTest('test/core/setting.test.ts', `t.not(process.env.SEED, '0')`)
  checkout.write('core/x.ts', '')
  checkout.write('test/core/fixture.json', '1')
  checkout.write('dist/agent', 'one')
  t.strictSame((await checkout.run(reusing)).starts, [1, 1, 1])

  const unchanged = await checkout.run(reusing)
  t.strictSame([unchanged.starts, unchanged.code], [[1, 1, 1], 0])
  t.match(unchanged.stdout, /^3 of 3 files had passed with the same inputs$/m)

  checkout.write('core/x.ts', 'export const x = 1')
  t.strictSame((await checkout.run(reusing)).starts, [2, 1, 1], 'an import')
  checkout.write('test/core/fixture.json', '2')
  t.strictSame((await checkout.run(reusing)).starts, [2, 2, 1], 'a fixture')
  t.strictSame((await checkout.run(reusing, { SEED: '7' })).starts, [2, 2, 2], 'a setting')

  const executable = { AGENT_BIN: join(checkout.directory, 'dist/agent') }
  const one = ['scripts/test/test.ts', '--reuse', 'test/core/import.test.ts']
  t.strictSame((await checkout.run(one, executable)).starts, [3, 2, 2], 'another executable')
  t.strictSame((await checkout.run(one, executable)).starts, [3, 2, 2], 'the same executable')
  checkout.write('dist/agent', 'two')
  t.strictSame((await checkout.run(one, executable)).starts, [4, 2, 2], 'a changed executable')
})

t.test('a plain run and CI reuse nothing, but a plain run records its passes', async (t) => {
  const checkout = openCheckout(t)
  checkout.addTest('test/core/a.test.ts', passing)
  t.strictSame((await checkout.run(plain)).starts, [1])
  t.strictSame((await checkout.run(reusing)).starts, [1])
  t.strictSame((await checkout.run(plain)).starts, [2])
  t.strictSame((await checkout.run(reusing, { CI: 'true' })).starts, [3])
})

t.test('a failure, a skipped test and a crash after the last test are not passes', async (t) => {
  const checkout = openCheckout(t)
  const crash = "process.on('exit', () => process.kill(process.pid, 'SIGKILL'))"
  checkout.addTest('test/core/a.test.ts', "t.fail('it fails')")
  checkout.addTest('test/core/b.test.ts', `${passing}; t.test('later', { skip: true })`)
  checkout.addTest('test/core/c.test.ts', `${crash}; ${passing}`)
  checkout.addTest('test/core/d.test.ts', passing)
  await checkout.run(reusing)
  const { starts, code } = await checkout.run(reusing)
  t.strictSame([starts, code], [[2, 2, 2, 1], 1])
})
