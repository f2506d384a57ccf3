// Runs the parts of `make soak` (soak-parts.ts), and ends with a table of all of them.
//
//   node scripts/test/soak.ts [--seconds N] [--seed N] [--restart] [--list] [WORD...]
//
// With WORDs, only the parts whose names contain one of them run. A run continues after a failure.
// It keeps its seed and its passes until every part has passed, so the next command resumes it: only
// the parts that failed, were interrupted, did not start, or have changed inputs run again.

import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { reasonOf } from '../../core/base/error.ts'
import { freshSeed } from '../../test/support/seeds.ts'
import { stopGroupsOnSignal } from '../process.ts'
import { hasFailed, type Job, runnerCache } from './jobs.ts'
import { formatCounts, formatSeconds, printFiles } from './report.ts'
import { Runner, type Step } from './runner.ts'
import { soakSteps } from './soak-parts.ts'

interface Row {
  readonly state: 'passed' | 'passed earlier' | 'FAILED' | 'skipped' | 'not run'
  readonly ms: number | undefined
}

const directory = join(runnerCache, 'soak')
const seedPath = join(directory, 'seed')

function rowOf(runner: Runner, job: Job): Row {
  const result = runner.results.find((each) => each.job === job)
  if (result === undefined) {
    const ms = runner.reused.get(job)
    return { state: ms === undefined ? 'not run' : 'passed earlier', ms }
  }
  const state = hasFailed(result) ? 'FAILED' : result.skipped > 0 ? 'skipped' : 'passed'
  return { state, ms: result.end.ms }
}

/** Prints the table and the totals, and reports whether every part has passed. */
function printTable(runner: Runner, jobs: readonly Job[], seed: number): boolean {
  printFiles('FAILED', runner.results.filter(hasFailed))
  console.log(`\n${'RESULT'.padEnd(14)} ${'TIME'.padStart(8)}  PART`)
  const rows = jobs.map((job) => ({ ...rowOf(runner, job), name: job.name }))
  for (const { state, ms, name } of rows) {
    console.log(
      `${state.padEnd(14)} ${(ms === undefined ? '' : formatSeconds(ms)).padStart(8)}  ${name}`,
    )
  }
  const count = (...states: readonly Row['state'][]): number =>
    rows.filter(({ state }) => states.includes(state)).length
  const [passed, failed] = [count('passed', 'passed earlier'), count('FAILED')]
  console.log(
    passed === rows.length
      ? `All parts have passed with seed ${seed}. The next "make soak" starts a new run.`
      : `${rows.length - passed} of ${rows.length} parts have not passed. "make soak" resumes with them.`,
  )
  console.log(formatCounts({ passed, failed, skipped: rows.length - passed - failed }))
  return passed === rows.length
}

async function soak(all: readonly Step[], selected: readonly Step[], seed: number): Promise<void> {
  mkdirSync(directory, { recursive: true })
  writeFileSync(seedPath, String(seed))
  stopGroupsOnSignal()
  const runner = new Runner({
    passesDirectory: directory,
    isReusing: true,
    isSelected: (job) => selected.some(({ jobs }) => jobs.includes(job)),
    onStart: ({ name }) => console.log(`     starting ${name}`),
  })
  // This also runs after a signal, so that an interrupted run shows how far it has come.
  process.on('exit', () => {
    const jobs = all.flatMap((step) => step.jobs)
    if (printTable(runner, jobs, seed)) rmSync(directory, { recursive: true })
  })
  const lacking = await runner.run(all)
  if (lacking !== undefined) console.log(lacking)
  if (runner.results.some(({ failed, skipped }) => failed + skipped > 0)) process.exitCode = 1
}

function wholeNumber(name: string, text: string): number {
  if (/^\d+$/.test(text) && Number(text) < 2 ** 31) return Number(text)
  throw new Error(`${name} is "${text}", but it must be a whole number below ${2 ** 31}`)
}

try {
  const { values, positionals: words } = parseArgs({
    options: {
      seconds: { type: 'string', default: '300' },
      seed: { type: 'string' },
      restart: { type: 'boolean', default: false },
      list: { type: 'boolean', default: false },
    },
    allowPositionals: true,
  })
  // `make` exports its SEED, which would limit every random test to that one seed.
  delete process.env['SEED']
  const isResumed = !values.restart && existsSync(seedPath)
  const earlier = isResumed ? readFileSync(seedPath, 'utf8') : ''
  const seed = wholeNumber('SEED', values.seed ?? (earlier || String(freshSeed())))
  const all = soakSteps({ seed, seconds: wholeNumber('SECONDS', values.seconds) })
  const unknown = words.find((word) => !all.some(({ name }) => name.includes(word)))
  if (unknown !== undefined) {
    throw new Error(`no part has "${unknown}" in its name; ONLY=--list prints the names`)
  }
  const selected = all.filter(
    ({ name }) => words.length === 0 || words.some((word) => name.includes(word)),
  )
  if (values.list) console.log(selected.map(({ name }) => name).join('\n'))
  else {
    if (!isResumed) rmSync(directory, { recursive: true, force: true })
    console.log(`${isResumed ? 'Resuming the' : 'Starting a'} run with seed ${seed}.`)
    await soak(all, selected, seed)
  }
} catch (error) {
  console.error(`soak: ${reasonOf(error)}`)
  process.exitCode = 2
}
