// Tests the test runner: its two suites, and a run without root.

import { spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { soakSteps } from '../../../scripts/test/soak-parts.ts'
import {
  coreTests,
  findTestFiles,
  longestTests,
  slowUnitTests,
  soakTests,
  unitTestsWithPrograms,
  variantTests,
} from '../../../scripts/test/suites.ts'

const root = join(import.meta.dirname, '../../..')

t.test(
  'without root, the runner lists the skipped files and names the command that runs them',
  async (t) => {
    // The test only fakes getuid, because a real unprivileged user may not be able to read this
    // checkout.
    const asOther = ['--import', 'data:text/javascript,process.getuid=()=>1000']
    const { CI: _ci, ...env } = process.env
    const ended = spawnSync(process.execPath, [...asOther, 'scripts/test/test.ts', 'e2e'], {
      cwd: root,
      env,
      encoding: 'utf8',
      timeout: 120_000,
    })
    t.match(ended.stdout, /^skip .* test\/e2e\/tutorial\.test\.ts \(needs root\)$/m)
    t.match(ended.stdout, '"sudo make test-full" runs them')
    t.not(ended.status, 0, 'a run without any test fails')
  },
)

function list(...args: readonly string[]): string[] {
  const words = ['scripts/test/test.ts', '--list', ...args]
  return spawnSync(process.execPath, words, { cwd: root, encoding: 'utf8' })
    .stdout.trim()
    .split('\n')
}

t.test('the two suites together run every test exactly once', async (t) => {
  const both = [...list('--suite', 'short'), ...list('--suite', 'rest')]
  t.same(both.toSorted(), list().toSorted())
  const notInSoak = findTestFiles('test').filter(
    (file) => !/^test\/(long|machines)\//.test(file) && !soakTests.includes(file),
  )
  t.same(both.filter((name) => name.endsWith('.test.ts')).sort(), notInSoak)
})

t.test('make soak runs every file and every variant that the suites leave out', async (t) => {
  const inSoak = soakSteps({ seed: 1, seconds: 1 })
    .flatMap(({ jobs }) => jobs)
    .flatMap(({ file, env }) => (env['VARIANTS'] === 'all' ? [file] : []))
  const inSuites = list()
  const hasVariants = (file: string): boolean =>
    /^import .*\/variants\.ts'$/m.test(readFileSync(join(root, file), 'utf8'))
  const wanted = findTestFiles('test').filter(
    (file) => !inSuites.includes(file) || hasVariants(file),
  )
  t.strictSame(
    wanted.filter((file) => !inSoak.includes(file)),
    [],
  )
})

t.test('every file that a suite lists by name exists', async (t) => {
  const named = [
    ...coreTests,
    ...unitTestsWithPrograms,
    ...slowUnitTests,
    ...longestTests,
    ...soakTests,
    ...variantTests,
  ]
  t.same(named.flatMap(findTestFiles), named)
})

t.test('only `make verify` lets the runner reuse results', async (t) => {
  const recipes = readFileSync(join(root, 'Makefile'), 'utf8').matchAll(/^([\w-]+):.*\n\t(.*)/gm)
  const reusing = [...recipes].filter(([, , command]) => command.includes('--reuse'))
  t.strictSame(
    reusing.map(([, target]) => target),
    ['verify'],
  )
})
