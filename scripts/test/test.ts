// Runs tests. The arguments are phases (see suites.ts), test files or directories:
//
//   node scripts/test/test.ts [--suite short|rest] [--reuse] [--list] [NAME...]
//
// Without a NAME, the script runs the phases of `make test-full`. With --reuse, it leaves out each
// file that has passed with the same inputs (passes.ts). With --list, it only prints the selection.
//
// Only `--suite rest` runs a file twice. If at most three files have failed, each of them runs once
// more at the end, alone, and the second run decides its result. With more failed files, the run
// fails without any retry.
//
// The runner prints one line for each file and the output of each failed file. The log ends with the
// slowest files, the failed and retried files, and the totals on their own line.

import { join, relative, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { reasonOf } from '../../core/base/error.ts'
import { stopGroupsOnSignal } from '../process.ts'
import { hasFailed, isCi, type Job, type Result, root, runnerCache } from './jobs.ts'
import { formatCounts, printFiles, printSlowest, total } from './report.ts'
import { Runner, type Step } from './runner.ts'
import {
  findTestFiles,
  longestTests,
  phases,
  type Suite,
  soakTests,
  suiteOf,
  suitePhases,
} from './suites.ts'

interface Settings {
  readonly suite: Suite | undefined
  readonly isReusing: boolean
}

/** More retries than this would hide a fault that makes many tests unreliable. */
const retriedFilesMax = 3

/** Resolves a name from the command line. Throws if it is not a phase and has no test files. */
function selectStep(name: string, { suite, isReusing }: Settings): Step {
  const phase = phases[name] ?? {
    paths: [relative(root, resolve(name))],
    concurrency: 1,
    timeoutMs: 25 * 60_000,
    needsRoot: false,
  }
  const all = phase.paths.flatMap(findTestFiles)
  if (all.length === 0) {
    const known = Object.keys(phases).join(', ')
    throw new Error(`${name} is not a test file, a directory of test files or a phase (${known})`)
  }
  const { timeoutMs } = phase
  const isLong = (file: string): number => Number(longestTests.includes(file))
  const tests = all
    .filter((file) => !(suitePhases.includes(name) && soakTests.includes(file)))
    .filter((file) => suite === undefined || suiteOf(file) === suite)
    .toSorted((a, b) => isLong(b) - isLong(a))
    .map((file): Job => ({ name: file, file, args: [], env: {}, type: 'test', timeoutMs }))
  const checks = (suite === 'rest' ? [] : (phase.tools ?? [])).map((tool): Job => {
    const [script, ...words] = tool.command
    const args = [...words, ...(isReusing && !isCi ? (tool.reuseArgs ?? []) : [])]
    const file = join('node_modules', script)
    return { name: tool.name, file, args, env: {}, type: 'check', timeoutMs }
  })
  return { name, phase, jobs: [...checks, ...tests] }
}

/** Runs the failed files once more, unless there are too many. Returns the results of those runs. */
async function retry(runner: Runner, failed: readonly Result[]): Promise<Result[]> {
  if (failed.length === 0) return []
  if (failed.length > retriedFilesMax) {
    console.log(`${failed.length} files failed, but at most ${retriedFilesMax} may be retried.`)
    return []
  }
  console.log('Each failed file runs once more:')
  const results: Result[] = []
  for (const { job } of failed) results.push(await runner.retry(job))
  return results
}

async function runSteps(steps: readonly Step[], { suite, isReusing }: Settings): Promise<void> {
  stopGroupsOnSignal()
  const started = performance.now()
  const runner = new Runner({ passesDirectory: join(runnerCache, 'passes'), isReusing })
  const lacking = await runner.run(steps)
  const firstRuns = runner.results
  const failed = suite === 'rest' ? firstRuns.filter(hasFailed) : []
  const retries = await retry(runner, failed)
  const retried = retries.length > 0 ? failed : []
  const results = [...firstRuns.filter((first) => !retried.includes(first)), ...retries]
  printSlowest(firstRuns)
  printFiles('FAILED', results.filter(hasFailed))
  // Retried files are printed last so that they stand out, because they may not fail the run.
  printFiles('RETRIED', retried)
  const sum = total(results)
  if (isCi && sum.skipped > 0) console.log('CI=true: skipped tests count as failures')
  if (lacking !== undefined) console.log(lacking)
  const { size } = runner.reused
  if (size > 0)
    console.log(`${size} of ${size + firstRuns.length} files had passed with the same inputs`)
  console.log(`${((performance.now() - started) / 1000).toFixed(1)} s in total`)
  const isEmpty = sum.passed + sum.failed + size === 0
  if (isEmpty) console.log('No test ran, which counts as one failure.')
  console.log(formatCounts(isEmpty ? { ...sum, failed: 1 } : sum))
  if (isEmpty || sum.failed > 0) process.exitCode = 1
}

try {
  const { values, positionals } = parseArgs({
    options: {
      suite: { type: 'string' },
      reuse: { type: 'boolean', default: false },
      list: { type: 'boolean', default: false },
    },
    allowPositionals: true,
  })
  const { suite } = values
  if (suite !== undefined && suite !== 'short' && suite !== 'rest') {
    throw new Error(`--suite is "${suite}", but it must be "short" or "rest"`)
  }
  const settings: Settings = { suite, isReusing: values.reuse }
  const names = positionals.length > 0 ? positionals : suitePhases
  const steps = names.map((name) => selectStep(name, settings))
  if (values.list) console.log(steps.flatMap(({ jobs }) => jobs.map(({ name }) => name)).join('\n'))
  else await runSteps(steps, settings)
} catch (error) {
  console.error(`test: ${reasonOf(error)}`)
  process.exitCode = 2
}
