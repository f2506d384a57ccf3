// Tests which changes make a remembered pass invalid.

import { existsSync, mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import t, { type Test } from 'tap'
import { locationUses } from '../../../scripts/test/inputs.ts'
import { Passes, type Run } from '../../../scripts/test/passes.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { waitFor } from '../../support/wait.ts'

const here = ['import', 'meta'].join('.')
const files = {
  'package-lock.json': '{}',
  'docs/page.md': '',
  'core/a.ts': "import { b } from './b.ts'\nimport type {\n  T,\n} from './types.ts'\n",
  'core/b.ts': "await import('./lazy.ts')\nstartWorker('net/x.worker.ts')\n// See './types.ts'.",
  'core/lazy.ts': "const port = process.env['SKEP_PORT']",
  'core/types.ts': '',
  'core/unrelated.ts': "const name = process.env['OTHER']",
  'net/x.worker.ts': "import './y.ts'",
  'net/y.ts': '',
  'test/support/fixture.ts': `read(new URL(\`fixtures/\${name}.json\`, ${here}.url))`,
  'test/support/fixtures/one.json': '',
  'test/support/state.ts': `join(${here}.dirname, \`../states/state-\${commit}.tar\`)`,
  'test/support/unused.ts': '',
  'test/states/state-1.tar': '',
  'test/child.program.ts': "import '../core/child.ts'",
  'core/child.ts': '',
  'agent/base/child.ts': `export function ownProgram() { join(${here}.dirname, '../main.ts') }`,
  'agent/base/paths.ts': "import './child.ts'\nstart([...ownProgram(), '__paths'])",
  'agent/base/daemon.ts': "import './child.ts'\nstart([...ownProgram(), ...args])",
  'agent/main.ts': `import { a } from './always.ts'
    if (word === '__paths') {
      await import('./paths-program.ts')
    }
    await import('./commands.ts')`,
  'agent/base/copy.ts': "import './child.ts'\nstart([...ownProgram(), '__copy'])",
  'agent/run-command.ts': "if (args[0] === '__copy')\n  return import('./copy-program.ts')",
  'agent/copy-program.ts': '',
  'agent/always.ts': '',
  'agent/paths-program.ts': '',
  'agent/commands.ts': '',
  'test/a.test.ts': `import '../core/a.ts'
    import '../agent/base/paths.ts'
    import '../agent/base/copy.ts'
    import './support/fixture.ts'
    import './support/state.ts'
    spawn(join(${here}.dirname, 'child.program.ts'))`,
  'test/wide.test.ts': `const root = join(${here}.dirname, '..')`,
}
const run: Run = { name: 'a', paths: ['test/a.test.ts'], facts: ['--flag'], env: { OTHER: '1' } }
const passed = { hasPassed: true, ms: 7 }

/** Waits until the kernel's coarse clock for files has advanced. */
function nextTick(): Promise<boolean> {
  const startMs = Date.now()
  return waitFor({ what: 'later time', timeoutMs: 10_000 }, () => Date.now() > startMs + 20)
}

async function openCheckout(t: Test) {
  const [root, store] = [scratchDirectory(t), scratchDirectory(t)]
  const write = (path: string, text: string): void => {
    mkdirSync(dirname(join(root, path)), { recursive: true })
    writeFileSync(join(root, path), text)
  }
  for (const [path, text] of Object.entries(files)) write(path, text)
  await nextTick()
  return { root, store, write, open: () => new Passes(root, store) }
}

const edits = [
  ['the test file', 'test/a.test.ts', true],
  ['an indirect import', 'core/b.ts', true],
  ['a lazy import', 'core/lazy.ts', true],
  ["an import of a thread's program", 'net/y.ts', true],
  ['an import of a child program', 'core/child.ts', true],
  ['a fixture that support code reads', 'test/support/fixtures/one.json', true],
  ['a new fixture', 'test/support/fixtures/two.json', true],
  ['a fixture with a computed name', 'test/states/state-1.tar', true],
  ["the agent's entry point", 'agent/main.ts', true],
  ['an import of the entry point', 'agent/always.ts', true],
  ['the hidden command that is started', 'agent/paths-program.ts', true],
  ['a hidden command of the second entry point', 'agent/copy-program.ts', true],
  ['another command of the agent', 'agent/commands.ts', false],
  ['the lock file', 'package-lock.json', true],
  ['a file of which only types are imported', 'core/types.ts', false],
  ['an unrelated source file', 'core/unrelated.ts', false],
  ['unrelated support code', 'test/support/unused.ts', false],
  ['another test', 'test/wide.test.ts', false],
  ['the manual', 'docs/page.md', false],
] as const

for (const [what, path, isInput] of edits) {
  t.test(`a change to ${what} ${isInput ? 'causes a new run' : 'keeps the pass'}`, async (t) => {
    const { write, open } = await openCheckout(t)
    open().note(run, passed)
    t.equal(open().find(run)?.ms, 7)
    write(path, `${files[path] ?? ''}\nchanged`)
    t.equal(open().find(run) === undefined, isInput)
  })
}

t.test('a removed import causes a new run, and restoring it brings the pass back', async (t) => {
  const { root, write, open } = await openCheckout(t)
  open().note(run, passed)
  rmSync(join(root, 'core/lazy.ts'))
  t.equal(open().find(run), undefined)
  write('core/lazy.ts', files['core/lazy.ts'])
  t.ok(open().find(run))
})

t.test('code that starts the agent with computed arguments depends on all commands', async (t) => {
  const { write, open } = await openCheckout(t)
  const starting = { ...run, paths: ['agent/base/daemon.ts'] }
  open().note(starting, passed)
  t.ok(open().find(starting))
  write('agent/commands.ts', 'changed')
  t.equal(open().find(starting), undefined)
})

t.test('a test that locates the root depends on every file', async (t) => {
  const { write, open } = await openCheckout(t)
  const wide = { ...run, paths: ['test/wide.test.ts'] }
  open().note(wide, passed)
  write('dist/agent', 'output')
  t.ok(open().find(wide))
  write('docs/page.md', 'changed')
  t.equal(open().find(wide), undefined)
})

t.test('only the arguments and the settings that a test can read cause a new run', async (t) => {
  const { open } = await openCheckout(t)
  open().note(run, passed)
  t.ok(open().find({ ...run, env: { OTHER: '2', TERM: 'dumb' } }))
  for (const name of ['SKEP_PORT', 'TAP_GREP', 'TZ', 'NODE_OPTIONS'])
    t.equal(open().find({ ...run, env: { [name]: '1' } }), undefined, name)
  t.equal(open().find({ ...run, facts: ['--other'] }), undefined)
})

t.test('a failure removes the earlier pass of the same inputs', async (t) => {
  const { open } = await openCheckout(t)
  open().note(run, passed)
  open().note(run, { hasPassed: false, ms: 1 })
  t.equal(open().find(run), undefined)
})

t.test('a pass is not remembered if an input was edited during the run', async (t) => {
  const { write, open } = await openCheckout(t)
  const passes = open()
  passes.find(run)
  await nextTick()
  write('core/b.ts', 'a fix that made the test pass')
  passes.note(run, passed)
  t.equal(open().find(run), undefined)
  write('core/b.ts', files['core/b.ts'])
  t.equal(open().find(run), undefined)
})

t.test('a truncated record counts as no pass', async (t) => {
  const { store, open } = await openCheckout(t)
  open().note(run, passed)
  for (const name of readdirSync(store)) writeFileSync(join(store, name), '[{"ke')
  t.equal(open().find(run), undefined)
})

t.test('every path in the table of locations exists', async (t) => {
  const paths = Object.entries(locationUses).flat(2)
  t.strictSame(
    paths.filter((path) => !existsSync(join(import.meta.dirname, '../../..', path))),
    [],
  )
})
