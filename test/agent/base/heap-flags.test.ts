// Tests that V8 obeys the flags although they are set after its start.

import t from 'tap'
import { run } from '../../../scripts/process.ts'

const source = new URL('../../../agent/base/heap-flags.ts', import.meta.url)

async function outputOf(script: string, ...flags: readonly string[]): Promise<string> {
  const program = `import * as flags from '${source}'; ${script}`
  const args = [...flags, '--disable-warning=ExperimentalWarning', '--input-type=module']
  const ended = await run(process.execPath, [...args, '-e', program], { timeoutMs: 60_000 })
  if (ended.code !== 0 || ended.stderr !== '') throw new Error(ended.stderr)
  return ended.stdout
}

t.test('a hot function gets no baseline code, but is still optimized', async (t) => {
  const work = 'function hot(n) { return n * 3 + 1 }; for (let n = 0; n < 1e6; n++) hot(n)'
  const traces = ['--trace-opt', '--trace-baseline', '--no-baseline-batch-compilation']
  t.match(await outputOf(work, ...traces), /hot.*BASELINE/)
  const trace = await outputOf(`flags.omitBaselineCode(); ${work}`, ...traces)
  t.notMatch(trace, /hot.*BASELINE/)
  t.match(trace, /hot.*(MAGLEV|TURBOFAN)/)
})

t.test('surviving objects do not enlarge the young generation', async (t) => {
  const work = `const recent = []
    for (let index = 0; index < 1e6; index++) recent[index % 2e5] = { index }
    const spaces = process.getBuiltinModule('node:v8').getHeapSpaceStatistics()
    console.log(String(spaces.find((space) => space.space_name === 'new_space').space_size))`
  const sizeAfter = async (call: string): Promise<number> =>
    Number(await outputOf(`${call}; ${work}`, '--max-semi-space-size=32'))
  t.ok((await sizeAfter('flags.limitHeapGrowth()')) < (await sizeAfter('')) / 2)
})
