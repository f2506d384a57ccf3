// Tests the tools of `make mutants`, and that no rename has invalidated their tables.

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { run } from '../../../scripts/process.ts'
import { findMutants } from '../../../scripts/test/mutants/conditions.ts'
import { isSameMutant, mutantsOf, testSubject } from '../../../scripts/test/mutants/subject.ts'
import { findTestFiles } from '../../../scripts/test/suites.ts'
import { subjects } from '../../mutants/subjects.ts'
import { mutants } from '../../sim/mutants.ts'

const root = join(import.meta.dirname, '../../..')

t.test('the text that each mutant replaces occurs exactly once in its file', async (t) => {
  const outdated = mutants.flatMap(({ name, edits }) =>
    edits
      .filter(({ file, find }) => readFileSync(join(root, file), 'utf8').split(find).length !== 2)
      .map(({ file }) => `${name}: ${file}`),
  )
  t.same(outdated, [])
})

t.test('the simulator and the scenarios run in the copy of the tree', async (t) => {
  const args = ['scripts/test/mutants/raft.ts', '--only', 'commit-old-term', '--seeds', '1']
  const ended = await run(process.execPath, args, { timeoutMs: 300_000, cwd: root })
  t.match(ended, { code: 0, stdout: /1 of 1 bugs killed \(1 by a scenario\)/ })
})

t.test('each operand is removed, and each decision is forced both ways', async (t) => {
  const source = `function f(a: boolean, b: number[], c?: string): unknown {
    if (a && b.length > 0 && (c === 'x' || !a)) return b.filter((each) => each > 1)
    return { ...(a && { a }), c: c ?? 'none' }
  }`
  t.strictSame(
    findMutants(source).map(({ line, condition, value }) => `${line} ${condition} -> ${value}`),
    [
      "2 a && b.length > 0 && (c === 'x' || !a) -> false",
      '2 a -> true',
      '2 b.length > 0 -> true',
      "2 c === 'x' || !a -> true",
      "2 c === 'x' -> false",
      '2 !a -> false',
      '2 each > 1 -> true',
      '2 each > 1 -> false',
      '3 a -> true',
    ],
  )
})

t.test('a mutant survives unless a test notices it', async (t) => {
  const subject = {
    sources: ['test/scripts/test/mutated/sign.ts'],
    tests: ['test/scripts/test/mutated'],
    harmless: [
      { file: 'test/scripts/test/mutated/sign.ts', condition: 'x === 0', value: false, reason: '' },
    ],
  }
  t.capture(console, 'log')
  const { killedCount, harmlessCount, survivors } = await testSubject(subject)
  t.strictSame(
    survivors.map(({ condition, value }) => `${condition} -> ${value}`),
    ['x < -10 -> false'],
  )
  t.strictSame([killedCount, harmlessCount], [2, 1])
})

t.test('every subject has its files, and every harmless mutant still exists', async (t) => {
  for (const [name, subject] of Object.entries(subjects)) {
    const all = mutantsOf(subject)
    const lost = subject.harmless.filter((each) => !all.some((one) => isSameMutant(one, each)))
    const empty = subject.tests.filter((path) => findTestFiles(path).length === 0)
    t.strictSame([...lost, ...empty], [], name)
  }
})
