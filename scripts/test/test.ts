// Runs tests. The arguments are phases (see suites.ts), test files or directories:
//
//   node scripts/test/test.ts [--suite short|rest] [--list] [NAME...]
//
// Without a NAME, the script runs the phases of `make test-full`. With --list, it only prints what
// would run.
//
// Each test file is a program that prints TAP. Unit tests are so small that starting a process
// costs more than running them, so they share a few processes (test-batch.ts). A file that does not
// finish in its batch is run alone.
//
// A file fails if one of its tests fails, or if the file crashes, times out or exits before its TAP
// plan is complete. An end-to-end file that fails is run once more at the end, alone. It counts as
// failed even if it then passes, because a flaky test is a bug. With CI=true, the second run
// decides the result instead, but the log still names the flaky file. Also with CI=true, a skipped
// test counts as a failure.
//
// The runner prints one line for each file and the output of each failed file. The log ends with a
// summary of the failures and with the totals on their own line.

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
  suiteOf,
  suitePhases,
  type Tool,
} from './suites.ts'
import { type Failure, readBatch, readFailures, readTap, type TapResult } from './tap.ts'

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

interface Outcome {
  readonly passed: number
  readonly failed: number
  readonly skipped: number
}

/** The details of a failed file for the summary at the end of the log. */
interface FailedFile {
  readonly name: string
  readonly problem: string | undefined
  readonly failures: readonly Failure[]
  /** The last lines of output, which are shown if the output contains no failed test. */
  readonly tail: readonly string[]
}

/** The result of a file or tool, whether it ran alone or in a batch. */
interface JobEnd {
  readonly ms: number
  readonly output: string
  readonly tap: TapResult
}

const root = join(import.meta.dirname, '../..')
const isCi = process.env['CI'] === 'true'
const secondMs = 1000
const minuteMs = 60 * secondMs
const failuresMax = 20
const detailLinesMax = 25
const failedFiles: FailedFile[] = []
/** The files that failed once and passed when they were run again. */
const flakyFiles: FailedFile[] = []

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

async function runStep({ name, phase, files, tools }: Step): Promise<Outcome> {
  if (phase.needsRoot && process.getuid?.() !== 0) {
    for (const file of files) printLine({ mark: 'skip', ms: 0, text: 'needs root', name: file })
    console.log(`     ${name}: skipped, because creating network namespaces requires root.`)
    return { passed: 0, failed: 0, skipped: files.length }
  }
  if (phase.program !== undefined && !isInPath(phase.program)) {
    const text = `needs ${phase.program}`
    for (const file of files) printLine({ mark: 'skip', ms: 0, text, name: file })
    return { passed: 0, failed: 0, skipped: files.length }
  }
  const inBatches = phase.batches === undefined ? undefined : await runBatches(files, phase)
  const alone = inBatches?.unfinished ?? files
  const jobs = [
    ...tools.map((tool) => toolJob(tool, phase.timeoutMs)),
    ...alone
      .toSorted((a, b) => Number(longestTests.includes(b)) - Number(longestTests.includes(a)))
      .map((file) => jobOf(file, phase.timeoutMs)),
  ]
  return total([...(inBatches?.outcomes ?? []), await runJobs(jobs, phase)])
}

/**
 * Distributes the files among batches and runs the batches concurrently. Also returns the files
 * that did not finish.
 */
async function runBatches(
  files: readonly string[],
  phase: Phase,
): Promise<{ outcomes: Outcome[]; unfinished: string[] }> {
  const outcomes: Outcome[] = []
  const unfinished: string[] = []
  const count = Math.min(phase.batches ?? 1, files.length)
  async function runBatch(own: readonly string[]): Promise<void> {
    const args = ['--disable-warning=ExperimentalWarning', 'scripts/test/test-batch.ts', ...own]
    const ended = await runNode({ command: process.execPath, args, timeoutMs: phase.timeoutMs })
    const ends = readBatch(ended.stdout)
    // Crashes and warnings appear on stderr, outside the output of any file.
    if (ends.size < own.length || ended.stderr !== '') console.log(indent(ended.stderr))
    for (const file of own) {
      const end = ends.get(file)
      if (end === undefined) unfinished.push(file)
      else outcomes.push(report(file, end))
    }
  }
  await Promise.all(
    Array.from({ length: count }, (_, batch) =>
      runBatch(files.filter((_file, index) => index % count === batch)),
    ),
  )
  return { outcomes, unfinished }
}

async function runJobs(
  jobs: readonly Job[],
  how: { readonly concurrency: number; readonly isRetried?: boolean },
): Promise<Outcome> {
  const waiting = [...jobs]
  const outcomes: Outcome[] = []
  const retried: { readonly job: Job; readonly first: FailedFile }[] = []
  async function worker(): Promise<void> {
    for (let job = waiting.shift(); job !== undefined; job = waiting.shift()) {
      const outcome = report(job.name, await endOf(job))
      const first = outcome.failed > 0 && how.isRetried === true ? failedFiles.pop() : undefined
      if (first === undefined) outcomes.push(outcome)
      else retried.push({ job, first })
    }
  }
  await Promise.all(Array.from({ length: how.concurrency }, worker))
  for (const { job, first } of retried) {
    console.log(`     running ${job.name} again`)
    const again = report(job.name, await endOf(job))
    if (again.failed === 0) flakyFiles.push(first)
    outcomes.push(again.failed > 0 || isCi ? again : { ...again, failed: 1 })
  }
  return total(outcomes)
}

async function endOf(job: Job): Promise<JobEnd> {
  const ended = await runNode(job)
  const tap = job.isTap
    ? readTap(ended.stdout)
    : { passed: ended.code === 0 ? 1 : 0, failed: 0, skipped: 0, problem: undefined }
  const problem = ended.timedOut
    ? `timed out after ${job.timeoutMs / secondMs} s`
    : (tap.problem ??
      (ended.code === 0 || tap.failed > 0
        ? undefined
        : `exited with ${ended.code ?? ended.signal}`))
  const output = `${ended.stdout}${ended.stderr}`
  return { ms: ended.ms, output, tap: { ...tap, problem } }
}

function runNode(job: Pick<Job, 'command' | 'args' | 'timeoutMs'>): Promise<ProcessResult> {
  const cache = { NODE_COMPILE_CACHE: compileCache }
  const env = { ...process.env, ...cache, TAP: '1', NO_COLOR: '1' }
  return run(job.command, job.args, { timeoutMs: job.timeoutMs, cwd: root, env })
}

/** Prints the file's line, and its output if it failed. */
function report(name: string, end: JobEnd): Outcome {
  const { ms, output, tap } = end
  const { problem, passed, skipped } = tap
  const failed = tap.failed + (problem === undefined ? 0 : 1)
  const hasFailed = failed > 0 || (isCi && skipped > 0)
  printLine({
    mark: hasFailed ? 'FAIL' : 'ok',
    ms,
    text: formatCounts({ passed, failed, skipped }),
    name: problem === undefined ? name : `${name}: ${problem}`,
  })
  // The seeds differ on every run, so they are printed to make a failure reproducible from the log
  // alone.
  for (const [, seeds] of output.matchAll(/^\s*# (seeds \d.*)$/gm)) console.log(`     ${seeds}`)
  if (hasFailed) {
    console.log(indent(output))
    const tail = output.trimEnd().split('\n').slice(-detailLinesMax)
    failedFiles.push({ name, problem, failures: readFailures(output), tail })
  }
  return { passed, failed, skipped }
}

/** Prints a summary of the failures, because readers often look only at the end of a long log. */
function printFiles(mark: string, files: readonly FailedFile[]): void {
  for (const { name, problem, failures, tail } of files) {
    console.log(`${mark} ${problem === undefined ? name : `${name}: ${problem}`}`)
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
  const seconds = `${(line.ms / secondMs).toFixed(1)} s`
  console.log(`${line.mark.padEnd(4)} ${seconds.padStart(8)}  ${line.name} (${line.text})`)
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
  const files = all.filter((file) => suite === undefined || suiteOf(file) === suite)
  return { name, phase, files, tools: suite === 'rest' ? [] : (phase.tools ?? []) }
}

function readArguments(): { readonly steps: readonly Step[]; readonly isListing: boolean } {
  const { values, positionals } = parseArgs({
    options: { suite: { type: 'string' }, list: { type: 'boolean', default: false } },
    allowPositionals: true,
  })
  const { suite } = values
  if (suite !== undefined && suite !== 'short' && suite !== 'rest') {
    throw new Error(`--suite is "${suite}", but it must be "short" or "rest"`)
  }
  const names = positionals.length > 0 ? positionals : suitePhases
  return { steps: names.map((name) => selectStep(name, suite)), isListing: values.list }
}

async function runSteps(steps: readonly Step[]): Promise<void> {
  stopGroupsOnSignal()
  useOwnPrograms()
  const started = performance.now()
  const lacking = await installNeeds(steps)
  const outcomes: Outcome[] = []
  for (const step of steps) {
    // The agent is built before the test files start, so that two test files never build it at the
    // same time.
    if (step.phase.needsRoot && process.getuid?.() === 0)
      process.env['AGENT_BIN'] ||= await freshAgent()
    outcomes.push(await runStep(step))
  }
  printFiles('FAILED', failedFiles)
  // Flaky files are printed last so that they stand out, because in CI they do not fail the run.
  printFiles('FAILED ONCE, AND PASSED WHEN RUN AGAIN:', flakyFiles)
  const sum = total(outcomes)
  if (isCi && sum.skipped > 0) console.log('CI=true: skipped tests count as failures')
  if (lacking !== undefined) console.log(lacking)
  console.log(`${((performance.now() - started) / secondMs).toFixed(1)} s in total`)
  console.log(formatCounts(sum))
  if (sum.passed + sum.failed === 0) console.log('No test ran, so the run has failed.')
  const isGreen = sum.failed === 0 && (!isCi || sum.skipped === 0)
  if (!isGreen || sum.passed === 0) process.exitCode = 1
}

try {
  const { steps, isListing } = readArguments()
  const names = steps.flatMap(({ tools, files }) => [...tools.map(({ name }) => name), ...files])
  if (isListing) console.log(names.join('\n'))
  else await runSteps(steps)
} catch (error) {
  console.error(`test: ${reasonOf(error)}`)
  process.exitCode = 2
}
