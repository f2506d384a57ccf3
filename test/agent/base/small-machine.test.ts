// Tests that this version of V8 obeys the flags with which a small machine saves memory.

import t from 'tap'
import { run } from '../../../scripts/process.ts'

const source = new URL('../../../agent/base/small-machine.ts', import.meta.url)

t.test('a hot function is optimized only until memory is preferred', async (t) => {
  const trace = async (call: string): Promise<string> => {
    const script = `const small = await import('${source}'); ${call}
      function hot(n) { return n * 3 + 1 }
      for (let n = 0; n < 1e6; n++) hot(n)`
    const flags = ['--trace-opt', '--disable-warning=ExperimentalWarning', '--input-type=module']
    const ended = await run(process.execPath, [...flags, '-e', script], { timeoutMs: 60_000 })
    t.strictSame([ended.code, ended.stderr], [0, ''])
    return ended.stdout
  }
  t.match(await trace(''), /JSFunction hot/)
  t.notMatch(await trace('small.preferMemoryToSpeed();'), /JSFunction hot/)
})
