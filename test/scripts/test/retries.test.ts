// Tests when the runner starts a file twice, and what the runner and .ci/run print at the end. Each
// test copies them into a scratch checkout that contains a few small test files.

import { cpSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { run } from '../../../scripts/process.ts'
import { slowUnitTests } from '../../../scripts/test/suites.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { type Ended, openCheckout, write } from './scratch-checkout.ts'

const root = join(import.meta.dirname, '../../..')
const timeoutMs = 120_000

/** The bodies of test files. `isFirst` is true when the file runs for the first time. */
const passing = "t.pass('it passes')"
const flaky = "t.notOk(isFirst, 'it passes the second time')"
const broken = "t.fail('it never passes')"

/** Runs the unit phase of a suite, with CI=true, in a checkout that has only these test files. */
function runSuite(t: Test, suite: 'short' | 'rest', bodies: readonly string[]): Promise<Ended> {
  const checkout = openCheckout(t)
  for (const [index, body] of bodies.entries()) {
    const file = suite === 'rest' ? slowUnitTests[index] : `test/core/${10 + index}.test.ts`
    checkout.addTest(file ?? '', body)
  }
  return checkout.run(['scripts/test/test.ts', '--suite', suite, 'unit'], { CI: 'true' })
}

function filesMarked(mark: string, { stdout }: Ended): string[] {
  const lines = stdout.matchAll(new RegExp(`^${mark} (\\S+\\.ts)`, 'gm'))
  return Array.from(lines, ([, file = '']) => file).sort()
}

t.test('the short suite starts no file twice, however the file fails', async (t) => {
  const failing = [
    flaky,
    `if (isFirst) process.kill(process.pid, 'SIGKILL'); ${passing}`,
    `if (isFirst) process.exit(0); ${passing}`,
    `if (isFirst) await new Promise(() => {}); ${passing}`,
  ]
  // There are four batches, so each failing file runs between two passing files.
  const others = failing.map(() => passing)
  const ended = await runSuite(t, 'short', [...others, ...failing, ...others])
  t.strictSame(ended.starts, Array(12).fill(1))
  t.strictSame(
    filesMarked('FAILED', ended),
    [14, 15, 16, 17].map((index) => `test/core/${index}.test.ts`),
  )
  t.equal(ended.lastLine, '8 passed, 4 failed')
  t.equal(ended.code, 1)
})

t.test('a single flaky file fails the short suite', async (t) => {
  const ended = await runSuite(t, 'short', [flaky])
  t.strictSame([ended.starts, ended.lastLine, ended.code], [[1], '0 passed, 1 failed', 1])
})

t.test('a batch that crashes after its last file fails the run', async (t) => {
  const crash = "process.on('exit', () => process.kill(process.pid, 'SIGKILL'))"
  const ended = await runSuite(t, 'short', [`${crash}; ${passing}`])
  t.strictSame([ended.starts, ended.lastLine, ended.code], [[1], '1 passed, 1 failed', 1])
})

t.test('a skipped test is counted as failed in CI', async (t) => {
  const ended = await runSuite(t, 'short', [`${passing}; t.test('later', { skip: true })`])
  t.strictSame([ended.lastLine, ended.code], ['1 passed, 1 failed, 1 skipped', 1])
})

t.test('the remaining tests pass with three retried files, and the log names them', async (t) => {
  const ended = await runSuite(t, 'rest', [flaky, flaky, flaky, passing])
  t.strictSame([ended.starts, ended.lastLine, ended.code], [[2, 2, 2, 1], '4 passed, 0 failed', 0])
  t.strictSame(filesMarked('RETRIED', ended), slowUnitTests.slice(0, 3).sort())
})

t.test('the remaining tests fail if four files need a retry', async (t) => {
  const ended = await runSuite(t, 'rest', [flaky, flaky, flaky, flaky])
  t.strictSame([ended.lastLine, ended.code], ['0 passed, 4 failed', 1])
  t.strictSame(filesMarked('FAILED', ended), slowUnitTests.slice(0, 4).sort())
})

t.test('a file of the remaining tests is retried only once', async (t) => {
  const ended = await runSuite(t, 'rest', [broken])
  t.strictSame([ended.starts, ended.lastLine, ended.code], [[2], '0 passed, 1 failed', 1])
})

t.test('the log lists the 20 slowest files, starting with the slowest', async (t) => {
  const bodies = Array.from({ length: 21 }, () => passing)
  const { stdout } = await runSuite(t, 'short', bodies)
  const secondsOf = (pattern: RegExp): number[] =>
    Array.from(stdout.matchAll(pattern), ([, seconds]) => Number(seconds))
  const all = secondsOf(/^ok +([\d.]+) s /gm).sort((a, b) => b - a)
  t.equal(all.length, 21)
  t.strictSame(secondsOf(/^ +([\d.]+) s {2}test\/core/gm), all.slice(0, 20))
})

const endings = [
  { rest: 'echo 3 passed, 0 failed', totals: '5 passed, 0 failed', code: 0 },
  { rest: 'echo 3 passed, 2 failed; false', totals: '5 passed, 2 failed', code: 1 },
  { rest: 'echo 3 passed, 0 failed; false', totals: '5 passed, 1 failed', code: 1 },
  { rest: 'false', totals: '2 passed, 1 failed', code: 1 },
  { rest: 'true', totals: '2 passed, 1 failed', code: 1 },
]

for (const { rest, totals, code } of endings) {
  t.test(`.ci/run ends with "${totals}" if test-rest runs "${rest}"`, async (t) => {
    const ended = await runCi(t, 'echo 2 passed, 0 failed', rest)
    t.strictSame(ended.stdout.match(/^\d+ passed.*/gm), [totals])
    t.ok(ended.stdout.endsWith(`\n${totals}\n`))
    t.equal(ended.code, code)
  })
}

t.test('.ci/run repeats the failures of `make test` at its end', async (t) => {
  const first = 'echo ok; echo FAILED a.test.ts; echo reason; echo 2 passed, 1 failed; false'
  const { stdout } = await runCi(t, first, 'echo 3 passed, 0 failed')
  t.match(stdout, /test-rest: .*\nFAILED a.test.ts\nreason\n5 passed, 1 failed\n$/)
})

/** Runs .ci/run with two shell commands in place of its targets. */
function runCi(t: Test, first: string, rest: string) {
  const checkout = scratchDirectory(t)
  cpSync(join(root, '.ci'), join(checkout, '.ci'), { recursive: true })
  // These programs replace the real ones, so that the script has nothing to install.
  const make = `if [ "$1" = test ]; then ${first}; else ${rest}; fi`
  write(join(checkout, 'bin/make'), `#!/bin/sh\n${make}\n`)
  write(join(checkout, 'bin/git'), '#!/bin/sh\n')
  const env = { PATH: `${join(checkout, 'bin')}:${process.env['PATH']}` }
  return run('bash', [join(checkout, '.ci/run')], { env, timeoutMs })
}
