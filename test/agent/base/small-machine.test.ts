// Tests how the agent and its commands save memory on a small machine.

import t from 'tap'
import { watchExhaustion } from '../../../agent/base/small-machine.ts'
import { run } from '../../../scripts/process.ts'

const source = new URL('../../../agent/base/small-machine.ts', import.meta.url)
const jobs = new URL('../../../agent/volume/job.ts', import.meta.url)

t.test('a hot function is optimized only in a job once memory is preferred', async (t) => {
  const trace = async (call: string): Promise<string> => {
    const script = `const small = await import('${source}'); ${call}
      function hot(n) { return n * 3 + 1 }
      for (let n = 0; n < 1e6; n++) hot(n)`
    const flags = ['--trace-opt', '--disable-warning=ExperimentalWarning']
    const ended = await run(process.execPath, [...flags, '-e', script], { timeoutMs: 60_000 })
    t.strictSame([ended.code, ended.stderr], [0, ''])
    return ended.stdout
  }
  t.match(await trace(''), /JSFunction hot/)
  t.notMatch(await trace('small.preferMemoryToSpeed();'), /JSFunction hot/)
  const withJob = await trace(`small.preferMemoryToSpeed()
    const { runJob } = await import('${jobs}')
    await runJob('test/agent/volume/job.program.ts', 'spin', { signal: AbortSignal.any([]) });`)
  t.match(withJob, /JSFunction spin/)
  t.notMatch(withJob, /JSFunction hot/, 'the compiler is off again after the job')
})

t.test('a command ends only if memory stays exhausted', async (t) => {
  let [bytes, check] = [9e6, (): void => undefined]
  const reasons: string[] = []
  const after = (_ms: number, next: () => void) => {
    check = next
    return () => undefined
  }
  watchExhaustion(
    { after },
    (reason) => reasons.push(reason),
    () => bytes,
  )
  for (let count = 0; count < 100; count++) {
    bytes = count % 9 === 0 ? 30e6 : 9e6
    check()
  }
  t.strictSame(reasons, [], 'short shortages do not add up')
  bytes = 9e6
  for (let count = 0; count < 20 && reasons.length === 0; count++) check()
  t.match(reasons, [/only 9 MB of available memory, and the agent needs 25 MB/])
})
