// Tests that `make soak` continues after a failure and resumes after an interruption. Its parts are
// replaced with small programs.

import t, { type Test } from 'tap'
import { type Ended, openCheckout } from './scratch-checkout.ts'

const soak = 'scripts/test/soak.ts'

/** Returns a checkout whose list consists of programs with these bodies. */
function openList(t: Test, bodies: readonly string[]) {
  const checkout = openCheckout(t)
  for (const [index, body] of bodies.entries()) checkout.addProgram(`test/${index}.ts`, body)
  checkout.write(
    'scripts/test/soak-parts.ts',
    `export const soakSteps = ({ seed }) => [${[...bodies.keys()]}].map((index) => {
       const [name, file] = ['part-' + index, 'test/' + index + '.ts']
       const env = { FIRST_SEED: String(seed) }
       const job = { name, file, args: [], env, type: 'program', timeoutMs: 100_000 }
       return { name, phase: { concurrency: 1 }, jobs: [job] }
     })`,
  )
  return checkout
}

function tableOf({ stdout }: Ended): string[] {
  return Array.from(
    stdout.matchAll(/^(\w+(?: \w+)?) .* {2}part-\d$/gm),
    ([, state]) => state,
  ).filter((state) => !['ok', 'FAIL'].includes(state))
}

function seedOf({ stdout }: Ended): string | undefined {
  return /run with seed (\d+)/.exec(stdout)?.[1]
}

t.test('a run continues after a failure, and the next one repeats only that part', async (t) => {
  const checkout = openList(t, ['', 'process.exitCode = isFirst ? 1 : 0', ''])
  const first = await checkout.run([soak])
  t.strictSame(tableOf(first), ['passed', 'FAILED', 'passed'])
  t.strictSame([first.lastLine, first.code], ['2 passed, 1 failed', 1])

  const second = await checkout.run([soak])
  t.strictSame(tableOf(second), ['passed earlier', 'passed', 'passed earlier'])
  t.strictSame([second.starts, second.lastLine, second.code], [[1, 2, 1], '3 passed, 0 failed', 0])
  t.equal(seedOf(second), seedOf(first))

  const third = await checkout.run([soak])
  t.strictSame(third.starts, [2, 3, 2], 'a finished run is not resumed')
  t.not(seedOf(third), seedOf(first))
})

for (const signal of ['SIGINT', 'SIGKILL']) {
  t.test(`a run resumes with the part that ${signal} has interrupted`, async (t) => {
    // After SIGKILL, nothing else would end the part.
    const wait = signal === 'SIGINT' ? 'setInterval(() => {}, 1000)' : ''
    const interrupt = `if (isFirst) { process.kill(process.ppid, '${signal}'); ${wait} }`
    const checkout = openList(t, ['', interrupt, ''])
    const first = await checkout.run([soak])
    t.strictSame(first.starts, [1, 1, 0])
    t.not(first.code, 0)
    if (signal === 'SIGINT') t.strictSame(tableOf(first), ['passed', 'interrupted', 'not run'])
    const second = await checkout.run([soak])
    t.strictSame([second.starts, second.code], [[1, 2, 1], 0])
  })
}

t.test('a selection runs only its parts, and counts towards the whole run', async (t) => {
  const checkout = openList(t, ['', ''])
  const first = await checkout.run([soak, 'part-1'])
  t.strictSame([tableOf(first), first.code], [['passed'], 0])
  t.match(first.stdout, /^1 of 2 parts have not passed yet/m)
  const wrong = await checkout.run([soak, '--restart', 'part-7'])
  t.match(wrong, { code: 2, stderr: /no part has "part-7"/ })
  const short = await checkout.run([soak, '--restart', '--seconds', '0'])
  t.match(short, { code: 2, stderr: /SECONDS is "0"/ })
  const word = await checkout.run([soak, '--seed', 'abc'], { SEED: 'abc' })
  t.match(word, { code: 2, stderr: /^soak: SEED is "abc"/ })
  const last = await checkout.run([soak, 'part-0'])
  t.strictSame([last.starts, last.lastLine], [[1, 1], '2 passed, 0 failed'])
})

t.test('a restart or an edit repeats a part that has passed', async (t) => {
  const checkout = openList(t, ["import './x.ts'", 'process.exitCode = 1'])
  checkout.write('test/x.ts', '')
  await checkout.run([soak, '--seed', '5'])
  t.strictSame((await checkout.run([soak, '--seed', '5', '--restart'])).starts, [2, 2])
  checkout.write('test/x.ts', 'export const x = 1')
  t.strictSame((await checkout.run([soak])).starts, [3, 3])
})
