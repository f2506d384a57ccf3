// Runs the parts of `make soak` (soak-parts.ts), and ends with a table of their results.
//
//   node scripts/test/soak.ts [--seconds N] [--seed N] [--restart] [--list] [WORD...]
//
// With WORDs, only the parts whose names contain one of them run. A run continues after a failure.
// It keeps its seed and its passes until every part has passed, so the next command resumes it: only
// the parts that failed, were interrupted, did not start, or have changed inputs run again.

import { randomInt } from 'node:crypto'
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { reasonOf } from '../../core/base/error.ts'
import { stopGroupsOnSignal } from '../process.ts'
import { hasFailed, type Job, runnerCache } from './jobs.ts'
import { formatCounts, formatSeconds, printFiles } from './report.ts'
import { Runner, type Step } from './runner.ts'
import { soakSteps } from './soak-parts.ts'

interface Row {
  readonly state: 'passed' | 'passed earlier' | 'FAILED' | 'skipped' | 'interrupted' | 'not run'
  readonly ms: number | undefined
}

const directory = join(runnerCache, 'soak')
const seedPath = join(directory, 'seed')
const numberMax = 2 ** 31 - 1

function rowOf(runner: Runner, job: Job, started: ReadonlySet<Job>): Row {
  const result = runner.results.find((each) => each.job === job)
  if (result === undefined) {
    const ms = runner.reused.get(job)
    const state = started.has(job) ? 'interrupted' : 'not run'
    return { state: ms === undefined ? state : 'passed earlier', ms }
  }
  const state = hasFailed(result) ? 'FAILED' : result.skipped > 0 ? 'skipped' : 'passed'
  return { state, ms: result.end.ms }
}

/** Prints the table of the selected parts and the totals, and reports whether all parts have passed. */
function printTable(rows: ReadonlyMap<Job, Row>, selected: ReadonlySet<Job>): boolean {
  console.log(`\n${'RESULT'.padEnd(14)} ${'TIME'.padStart(8)}  PART`)
  for (const [job, { state, ms }] of rows) {
    const time = ms === undefined ? '' : formatSeconds(ms)
    if (selected.has(job)) console.log(`${state.padEnd(14)} ${time.padStart(8)}  ${job.name}`)
  }
  const count = (...states: readonly Row['state'][]): number =>
    [...rows.values()].filter(({ state }) => states.includes(state)).length
  const [passed, failed] = [count('passed', 'passed earlier'), count('FAILED')]
  console.log(
    passed === rows.size
      ? 'All parts have passed. The next "make soak" starts a new run.'
      : `${rows.size - passed} of ${rows.size} parts have not passed yet. "make soak" resumes with them.`,
  )
  console.log(formatCounts({ passed, failed, skipped: rows.size - passed - failed }))
  return passed === rows.size
}

async function soak(all: readonly Step[], selected: ReadonlySet<Job>): Promise<void> {
  stopGroupsOnSignal()
  const started = new Set<Job>()
  const runner = new Runner({
    passesDirectory: directory,
    isReusing: true,
    isSelected: (job) => selected.has(job),
    onStart: (job) => {
      started.add(job)
      console.log(`     starting ${job.name}`)
    },
  })
  // This also runs after a signal, so that an interrupted run shows how far it has come.
  process.on('exit', () => {
    printFiles('FAILED', runner.results.filter(hasFailed))
    const jobs = all.flatMap((step) => step.jobs)
    const rows = new Map(jobs.map((job) => [job, rowOf(runner, job, started)]))
    if (printTable(rows, selected)) rmSync(directory, { recursive: true })
  })
  const lacking = await runner.run(all)
  if (lacking !== undefined) console.log(lacking)
  if (runner.results.some(({ failed, skipped }) => failed + skipped > 0)) process.exitCode = 1
}

function wholeNumber(name: string, text: string, min: number): number {
  if (/^\d+$/.test(text) && Number(text) >= min && Number(text) <= numberMax) return Number(text)
  throw new Error(`${name} is "${text}", but it must be a whole number from ${min} to ${numberMax}`)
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
  const seed = wholeNumber('SEED', values.seed ?? (earlier || String(randomInt(numberMax))), 0)
  const all = soakSteps({ seed, seconds: wholeNumber('SECONDS', values.seconds, 1) })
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
    mkdirSync(directory, { recursive: true })
    writeFileSync(seedPath, String(seed))
    console.log(`${isResumed ? 'Resuming the' : 'Starting a'} run with seed ${seed}.`)
    if (isResumed && earlier !== String(seed))
      console.log(`Its seed was ${earlier}, so the parts that take the seed run again.`)
    await soak(all, new Set(selected.flatMap(({ jobs }) => jobs)))
  }
} catch (error) {
  console.error(`soak: ${reasonOf(error)}`)
  process.exitCode = 2
}
