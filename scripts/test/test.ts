// Runs tests. The arguments are phases (see suites.ts), test files or directories:
//
//   node scripts/test/test.ts [--suite short|rest] [--list] [NAME...]
//
// Without a NAME, the script runs the phases of `make test-full`. With --list, it only prints what
// would run.
//
// Each test file is a program that prints TAP. Unit tests are so small that starting a process
// costs more than running them, so they share a few processes (test-batch.ts).
//
// A file fails if one of its tests fails, or if the file crashes, times out or exits before its TAP
// plan is complete. With CI=true, a skipped test also counts as a failure.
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
import { freshAgent } from '../build/fresh-agent.ts'
import { installRecentClient } from '../lab/engines.ts'
import {
  installMissing,
  isInPath,
  missingPackages,
  shortNeeds,
  testNeeds,
  useOwnPrograms,
} from '../lab/packages.ts'
import { type ProcessResult, run, stopGroupsOnSignal } from '../process.ts'
import {
  findTestFiles,
  longestTests,
  type Phase,
  phases,
  type Suite,
  soakTests,
  suiteOf,
  suitePhases,
  type Tool,
} from './suites.ts'
import { readBatch, readFailures, readTap, type TapResult } from './tap.ts'

interface Job {
  readonly name: string
  readonly command: string
  readonly args: readonly string[]
  /**
   * Whether the job's TAP output decides the result. Otherwise the job counts as one test, decided
   * by its exit code.
   */
  readonly isTap: boolean
  readonly timeoutMs: number
}

/** A phase, or a path from the command line, with the files and tools that were selected. */
interface Step {
  readonly name: string
  readonly phase: Phase
  readonly files: readonly string[]
  readonly tools: readonly Tool[]
}

interface Arguments {
  readonly steps: readonly Step[]
  readonly suite: Suite | undefined
  readonly isListing: boolean
}

interface Outcome {
  readonly passed: number
  readonly failed: number
  readonly skipped: number
}

/** The result of a file or tool, whether it ran alone or in a batch. */
interface JobEnd {
  readonly ms: number
  readonly output: string
  readonly tap: TapResult
}

interface Result extends Outcome {
  readonly job: Job
  readonly end: JobEnd
}

const root = join(import.meta.dirname, '../..')
const isCi = process.env['CI'] === 'true'
const secondMs = 1000
const minuteMs = 60 * secondMs
const failuresMax = 20
const detailLinesMax = 25
const slowestFilesMax = 20
/** More retries than this would hide a fault that makes many tests unreliable. */
const retriedFilesMax = 3

/** Node caches the type-stripped and compiled sources in this directory. */
const compileCache = join(root, 'node_modules/.cache/skep/compile')

function toolJob({ name, command: [script, ...args] }: Tool, timeoutMs: number): Job {
  const path = join(root, 'node_modules', script)
  return { name, command: process.execPath, args: [path, ...args], isTap: false, timeoutMs }
}

function jobOf(file: string, timeoutMs: number): Job {
  const args = ['--disable-warning=ExperimentalWarning', file]
  return { name: file, command: process.execPath, args, isTap: true, timeoutMs }
}

async function runStep({ name, phase, files, tools }: Step): Promise<Result[]> {
  const jobs = files.map((file) => jobOf(file, phase.timeoutMs))
  if (phase.needsRoot && process.getuid?.() !== 0) {
    console.log(`     ${name}: skipped, because creating network namespaces requires root.`)
    return jobs.map((job) => skip(job, 'needs root'))
  }
  if (phase.program !== undefined && !isInPath(phase.program)) {
    return jobs.map((job) => skip(job, `needs ${phase.program}`))
  }
  const { batches } = phase
  if (batches !== undefined) {
    const shares = Array.from({ length: batches }, (_, batch) =>
      jobs.filter((_job, index) => index % batches === batch),
    )
    return (await Promise.all(shares.map((share) => runBatch(share, phase.timeoutMs)))).flat()
  }
  const isLong = (job: Job): number => Number(longestTests.includes(job.name))
  const ordered = [
    ...tools.map((tool) => toolJob(tool, phase.timeoutMs)),
    ...jobs.toSorted((a, b) => isLong(b) - isLong(a)),
  ]
  return runJobs(ordered, phase.concurrency)
}

/**
 * Runs files in one process. If the process ends early, the file that was running has failed, and
 * the files that never started run in a new batch.
 */
async function runBatch(jobs: readonly Job[], timeoutMs: number): Promise<Result[]> {
  if (jobs.length === 0) return []
  const script = jobOf('scripts/test/test-batch.ts', timeoutMs)
  const batch = { ...script, args: [...script.args, ...jobs.map(({ name }) => name)] }
  const ended = await runNode(batch)
  const ends = readBatch(ended.stdout)
  const results: Result[] = []
  const failWith = (job: Job, output: string): Result => {
    const problem = `the batch ${describeExit(batch, ended)}`
    const ms = ended.ms - results.reduce((sum, { end }) => sum + end.ms, 0)
    return report(job, { ms, output, tap: { passed: 0, failed: 0, skipped: 0, problem } })
  }
  for (const [index, job] of jobs.entries()) {
    const end = ends.get(job.name)
    if (end !== undefined) {
      results.push(report(job, end))
      continue
    }
    // If tap can still print, it fails the running file itself and lists the files after it.
    const hasStarted = index === 0 || !ended.stdout.includes(`left in queue: ${job.name}\n`)
    if (hasStarted) {
      const start = ended.stdout.indexOf(`# Subtest: ${job.name}`)
      results.push(failWith(job, `${start === -1 ? '' : ended.stdout.slice(start)}${ended.stderr}`))
    }
    return [...results, ...(await runBatch(jobs.slice(results.length), timeoutMs))]
  }
  // A file can also crash or block the process after its last test, for example with a timer.
  if ((ended.timedOut || ended.code !== 0) && total(results).failed === 0) {
    const tail = ended.stdout.slice(ended.stdout.lastIndexOf('# Subtest: '))
    return [...results, failWith(batch, `${tail}${ended.stderr}`)]
  }
  // Warnings appear on stderr, outside the output of any file.
  if (ended.stderr !== '') console.log(indent(ended.stderr))
  return results
}

async function runJobs(jobs: readonly Job[], concurrency: number): Promise<Result[]> {
  const waiting = [...jobs]
  const results: Result[] = []
  async function worker(): Promise<void> {
    for (let job = waiting.shift(); job !== undefined; job = waiting.shift()) {
      results.push(report(job, await endOf(job)))
    }
  }
  await Promise.all(Array.from({ length: concurrency }, worker))
  return results
}

/** Runs the failed files once more, unless there are too many. Returns the results of those runs. */
async function retry(failed: readonly Result[]): Promise<Result[]> {
  if (failed.length === 0) return []
  if (failed.length > retriedFilesMax) {
    console.log(`${failed.length} files failed, but at most ${retriedFilesMax} may be retried.`)
    return []
  }
  console.log('Each failed file runs once more:')
  const jobs = failed.map(({ job }) => job)
  return runJobs(jobs, 1)
}

async function endOf(job: Job): Promise<JobEnd> {
  const ended = await runNode(job)
  const tap = job.isTap
    ? readTap(ended.stdout)
    : { passed: ended.code === 0 ? 1 : 0, failed: 0, skipped: 0, problem: undefined }
  const isExitUnexplained = ended.code !== 0 && tap.failed === 0 && tap.problem === undefined
  const problem = ended.timedOut || isExitUnexplained ? describeExit(job, ended) : tap.problem
  const output = `${ended.stdout}${ended.stderr}`
  return { ms: ended.ms, output, tap: { ...tap, problem } }
}

function describeExit(job: Job, ended: ProcessResult): string {
  return ended.timedOut
    ? `timed out after ${job.timeoutMs / secondMs} s`
    : `exited with ${ended.code ?? ended.signal}`
}

function runNode(job: Job): Promise<ProcessResult> {
  const cache = { NODE_COMPILE_CACHE: compileCache }
  // By default, tap ends a file after 30 seconds, even while the file installs a package or opens a lab.
  // Its limit comes shortly before the runner's, so that tap names the test that hangs.
  const tap = { TAP: '1', TAP_TIMEOUT: String(job.timeoutMs / secondMs - 10) }
  const env = { ...process.env, ...cache, ...tap, NO_COLOR: '1' }
  return run(job.command, job.args, { timeoutMs: job.timeoutMs, cwd: root, env })
}

function resultOf(job: Job, end: JobEnd): Result {
  const { problem, passed, failed, skipped } = end.tap
  const failedInAll = failed + (problem === undefined ? 0 : 1) + (isCi ? skipped : 0)
  return { job, end, passed, failed: failedInAll, skipped }
}

function skip(job: Job, reason: string): Result {
  printLine({ mark: 'skip', ms: 0, text: reason, name: job.name })
  const tap = { passed: 0, failed: 0, skipped: 1, problem: undefined }
  return resultOf(job, { ms: 0, output: reason, tap })
}

/** Prints the file's line, and its output if it failed. */
function report(job: Job, end: JobEnd): Result {
  const result = resultOf(job, end)
  const { ms, output } = end
  const mark = hasFailed(result) ? 'FAIL' : 'ok'
  printLine({ mark, ms, text: formatCounts(result), name: titleOf(result) })
  // In `make soak` the seeds differ on every run, and the log alone must reproduce a failure.
  for (const [, seeds] of output.matchAll(/^\s*# (seeds \d.*)$/gm)) console.log(`     ${seeds}`)
  if (hasFailed(result)) console.log(indent(output))
  return result
}

function hasFailed(result: Result): boolean {
  return result.failed > 0
}

function titleOf({ job, end }: Result): string {
  return end.tap.problem === undefined ? job.name : `${job.name}: ${end.tap.problem}`
}

function printSlowest(results: readonly Result[]): void {
  if (results.length < 2) return
  console.log('The slowest files:')
  const slowest = results.toSorted((a, b) => b.end.ms - a.end.ms).slice(0, slowestFilesMax)
  for (const { job, end } of slowest) console.log(`     ${formatSeconds(end.ms)}  ${job.name}`)
}

/** Prints a summary of the failures, because readers often look only at the end of a long log. */
function printFiles(mark: string, results: readonly Result[]): void {
  for (const result of results) {
    console.log(`${mark} ${titleOf(result)}`)
    const failures = readFailures(result.end.output)
    const tail = result.end.output.trimEnd().split('\n').slice(-detailLinesMax)
    for (const failure of failures.slice(0, failuresMax)) {
      const { path, at, details } = failure
      console.log(`  ${path.join(' > ')}${at === undefined ? '' : ` (${at})`}`)
      for (const line of details.slice(0, detailLinesMax)) console.log(`    ${line}`)
      const left = details.length - detailLinesMax
      if (left > 0) console.log(`    and ${left} more lines above`)
    }
    const left = failures.length - failuresMax
    if (left > 0) console.log(`  and ${left} more failed tests above`)
    if (failures.length === 0) for (const line of tail) console.log(`    ${line}`)
  }
}

function total(outcomes: readonly Outcome[]): Outcome {
  return {
    passed: outcomes.reduce((sum, outcome) => sum + outcome.passed, 0),
    failed: outcomes.reduce((sum, outcome) => sum + outcome.failed, 0),
    skipped: outcomes.reduce((sum, outcome) => sum + outcome.skipped, 0),
  }
}

function formatCounts(outcome: Outcome): string {
  const skipped = outcome.skipped > 0 ? `, ${outcome.skipped} skipped` : ''
  return `${outcome.passed} passed, ${outcome.failed} failed${skipped}`
}

function printLine(line: { mark: string; ms: number; text: string; name: string }): void {
  console.log(`${line.mark.padEnd(4)} ${formatSeconds(line.ms)}  ${line.name} (${line.text})`)
}

function formatSeconds(ms: number): string {
  return `${(ms / secondMs).toFixed(1)} s`.padStart(8)
}

function indent(text: string): string {
  return text.trimEnd().replace(/^/gm, '     | ')
}

/**
 * Installs the programs that the selected tests need. Returns a message for the end of the log if
 * that was not possible. A run of checks, unit tests and simulations installs nothing.
 */
async function installNeeds(steps: readonly Step[]): Promise<string | undefined> {
  const files = steps.flatMap((step) => step.files)
  if (!files.some((file) => /^test\/(build|e2e|long|machines)\//.test(file))) return undefined
  const isShort = files.every((file) => suiteOf(file) === 'short')
  const needs = isShort ? shortNeeds : testNeeds
  if (process.getuid?.() !== 0) {
    const missing = await missingPackages(needs)
    const packages = missing.length === 0 ? '' : ` and installs ${missing.join(', ')}`
    const command = isShort ? 'sudo make test' : 'sudo make test-full'
    return `Some tests need root and were skipped. "${command}" runs them${packages}.`
  }
  try {
    await installMissing((line) => console.log(`     ${line}`), needs)
    if (!isShort) await installRecentClient()
    return undefined
  } catch (error) {
    return `Some tests failed or were skipped because a program is missing: ${reasonOf(error)}`
  }
}

/** Resolves a name from the command line. Throws if it is not a phase and has no test files. */
function selectStep(name: string, suite: Suite | undefined): Step {
  const phase = phases[name] ?? {
    paths: [relative(root, resolve(name))],
    concurrency: 1,
    timeoutMs: 25 * minuteMs,
    needsRoot: false,
  }
  const all = phase.paths.flatMap(findTestFiles)
  if (all.length === 0) {
    const known = Object.keys(phases).join(', ')
    throw new Error(`${name} is not a test file, a directory of test files or a phase (${known})`)
  }
  const files = all
    .filter((file) => !(suitePhases.includes(name) && soakTests.includes(file)))
    .filter((file) => suite === undefined || suiteOf(file) === suite)
  return { name, phase, files, tools: suite === 'rest' ? [] : (phase.tools ?? []) }
}

function readArguments(): Arguments {
  const { values, positionals } = parseArgs({
    options: { suite: { type: 'string' }, list: { type: 'boolean', default: false } },
    allowPositionals: true,
  })
  const { suite } = values
  if (suite !== undefined && suite !== 'short' && suite !== 'rest') {
    throw new Error(`--suite is "${suite}", but it must be "short" or "rest"`)
  }
  const names = positionals.length > 0 ? positionals : suitePhases
  return { steps: names.map((name) => selectStep(name, suite)), suite, isListing: values.list }
}

async function runSteps(steps: readonly Step[], suite: Suite | undefined): Promise<void> {
  stopGroupsOnSignal()
  useOwnPrograms()
  const started = performance.now()
  const lacking = await installNeeds(steps)
  const firstRuns: Result[] = []
  for (const step of steps) {
    // The agent is built before the test files start, so that two test files never build it at the
    // same time.
    const needsAgent =
      step.phase.needsRoot || step.files.some((file) => /^test\/(e2e|long|machines)\//.test(file))
    if (needsAgent && process.getuid?.() === 0) process.env['AGENT_BIN'] ||= await freshAgent()
    firstRuns.push(...(await runStep(step)))
  }
  const retries = suite === 'rest' ? await retry(firstRuns.filter(hasFailed)) : []
  const retried = firstRuns.filter((first) => retries.some(({ job }) => job === first.job))
  const results = [...firstRuns.filter((first) => !retried.includes(first)), ...retries]
  printSlowest(firstRuns)
  printFiles('FAILED', results.filter(hasFailed))
  // Retried files are printed last so that they stand out, because they may not fail the run.
  printFiles('RETRIED', retried)
  const sum = total(results)
  if (isCi && sum.skipped > 0) console.log('CI=true: skipped tests count as failures')
  if (lacking !== undefined) console.log(lacking)
  console.log(`${((performance.now() - started) / secondMs).toFixed(1)} s in total`)
  const isEmpty = sum.passed + sum.failed === 0
  if (isEmpty) console.log('No test ran, which counts as one failure.')
  console.log(formatCounts(isEmpty ? { ...sum, failed: 1 } : sum))
  if (isEmpty || sum.failed > 0) process.exitCode = 1
}

try {
  const { steps, suite, isListing } = readArguments()
  const names = steps.flatMap(({ tools, files }) => [...tools.map(({ name }) => name), ...files])
  if (isListing) console.log(names.join('\n'))
  else await runSteps(steps, suite)
} catch (error) {
  console.error(`test: ${reasonOf(error)}`)
  process.exitCode = 2
}
