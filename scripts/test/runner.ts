// Runs the steps of a test run, and remembers their passes. `make test`, `make verify` and `make soak`
// differ only in their steps and in whether they reuse earlier passes.
//
// Jobs start in order, but a step does not wait for the last jobs of the previous one (pool.ts).
// A failure never ends the run.

import { reasonOf } from '../../core/base/error.ts'
import { foreignDigest, freshAgent } from '../build/fresh-agent.ts'
import { installRecentClient } from '../lab/engines.ts'
import {
  installMissing,
  isInPath,
  missingPackages,
  shortNeeds,
  testNeeds,
  useOwnPrograms,
} from '../lab/packages.ts'
import {
  batchScript,
  hasFailed,
  isCi,
  type Job,
  type Result,
  root,
  runBatch,
  runJob,
  skipJob,
} from './jobs.ts'
import { Passes, type Run } from './passes.ts'
import { Pool } from './pool.ts'
import { printLine, printResult } from './report.ts'
import { buildTest, needsAgent, type Phase, suiteOf } from './suites.ts'

/** A phase, or a path from the command line, with the jobs that were selected. */
export interface Step {
  readonly name: string
  readonly phase: Phase
  readonly jobs: readonly Job[]
}

export interface RunnerOptions {
  readonly passesDirectory: string
  /** Whether to leave out a job that has passed with the same inputs. CI never does. */
  readonly isReusing: boolean
  /** Other jobs do not run, but their earlier passes are still looked up. */
  readonly isSelected?: (job: Job) => boolean
  readonly onStart?: (job: Job) => void
}

export class Runner {
  /** The results so far, in the order in which the jobs ended. */
  readonly results: Result[] = []
  /** The jobs that were left out because of an earlier pass, each with its duration at that time. */
  readonly reused = new Map<Job, number>()
  readonly #options: RunnerOptions
  readonly #passes: Passes
  readonly #pool = new Pool()
  #agent: { readonly path: string; readonly digest: string | undefined } | undefined

  constructor(options: RunnerOptions) {
    this.#options = options
    this.#passes = new Passes(root, options.passesDirectory)
  }

  /** Returns a message for the end of the log if programs are missing. */
  async run(steps: readonly Step[]): Promise<string | undefined> {
    useOwnPrograms()
    const installed = installNeeds(steps.flatMap(({ jobs }) => jobs).filter(this.#isSelected))
    if (process.env['AGENT_BIN']) await this.#provideAgent()
    const running: Promise<unknown>[] = []
    let built: Promise<unknown> | undefined
    for (const step of steps) {
      // The checks need no programs, so they run during the installation.
      if (step.name !== 'check') await installed
      const reason = skipReasonOf(step.phase)
      if (reason !== undefined) {
        for (const job of step.jobs.filter(this.#isSelected)) this.#skip(job, reason)
        continue
      }
      if (step.jobs.filter(this.#isSelected).some(usesAgent)) {
        // Only the runner and the test of the build write the executable, and nothing uses it then.
        await built
        await this.#provideAgent()
      }
      running.push(this.#runStep(step))
      if (step.jobs.some(({ file }) => file === buildTest)) built = running.at(-1)
    }
    await Promise.all(running)
    return installed
  }

  /** Runs a job again, alone. A pass at the second attempt is not remembered. */
  async retry(job: Job): Promise<Result> {
    const result = await runJob(this.#withAgent(job))
    printResult(result)
    return result
  }

  readonly #isSelected = (job: Job): boolean => this.#options.isSelected?.(job) !== false

  async #runStep({ name, phase, jobs }: Step): Promise<unknown> {
    const runs = new Map(jobs.map((job) => [job, this.#runOf(job)]))
    for (const [job, run] of this.#options.isReusing && !isCi ? runs : []) {
      const pass = this.#passes.find(run)
      if (pass !== undefined) this.reused.set(job, pass.ms)
    }
    const due = jobs.filter((job) => !this.reused.has(job) && this.#isSelected(job))
    if (phase.batches !== undefined && due.length > 0)
      console.log(
        `     ${name}: ${due.length} of ${jobs.length} files run, and report at the end of each batch`,
      )
    const count = Math.min(phase.batches ?? due.length, due.length)
    const shares = Array.from({ length: count }, (_, share) =>
      due.filter((_job, index) => index % count === share),
    )
    const runShare = async (share: readonly Job[]): Promise<void> => {
      const results = await (phase.batches === undefined
        ? Promise.all(share.map((job) => this.#runAlone(job)))
        : runBatch(share))
      // If a batch fails after its last file, any of its files may be the cause.
      const isTrusted = results.every(({ job }) => runs.has(job))
      for (const result of results) {
        const run = runs.get(result.job)
        const hasPassed = isTrusted && !hasFailed(result) && result.skipped === 0
        if (run !== undefined) this.#passes.note(run, { hasPassed, ms: result.end.ms })
        this.results.push(result)
        printResult(result)
      }
    }
    return Promise.all(shares.map((share) => this.#pool.run(phase, () => runShare(share))))
  }

  async #runAlone(job: Job): Promise<Result> {
    this.#options.onStart?.(job)
    return { ...(await runJob(this.#withAgent(job))), job }
  }

  #skip(job: Job, reason: string): void {
    printLine({ mark: 'skip', ms: 0, text: reason, name: job.name })
    this.results.push(skipJob(job, reason))
  }

  async #provideAgent(): Promise<void> {
    if (this.#agent !== undefined) return
    const path = process.env['AGENT_BIN'] || (await freshAgent())
    this.#agent = { path, digest: foreignDigest(path) }
  }

  #withAgent(job: Job): Job {
    if (this.#agent === undefined || !usesAgent(job)) return job
    return { ...job, env: { ...job.env, AGENT_BIN: this.#agent.path } }
  }

  /**
   * The build's own executable is identified by its sources, because no two builds have the same
   * bytes. Any other executable is identified by its content.
   */
  #runOf(job: Job): Run {
    const paths = [job.type === 'check' ? '.' : job.file, batchScript]
    const facts = [job.file, ...job.args, JSON.stringify(job.env)]
    if (usesAgent(job)) {
      paths.push('scripts/build/build.ts')
      facts.push(this.#agent?.digest ?? '')
    }
    return { name: job.name, paths, facts, env: process.env }
  }
}

function skipReasonOf({ needsRoot, program }: Phase): string | undefined {
  if (needsRoot && process.getuid?.() !== 0) return 'needs root'
  return program === undefined || isInPath(program) ? undefined : `needs ${program}`
}

/** Unit tests run the agent from source, unless the user has chosen an executable. */
function usesAgent({ file }: Job): boolean {
  return needsAgent(file) || Boolean(process.env['AGENT_BIN'])
}

function isShortJob({ type, file }: Job): boolean {
  return type === 'check' || (type === 'test' && suiteOf(file) === 'short')
}

/**
 * Installs the programs that the selected tests need. Returns a message for the end of the log if
 * that was not possible. A run of checks, unit tests and simulations installs nothing.
 */
async function installNeeds(jobs: readonly Job[]): Promise<string | undefined> {
  const files = jobs.map(({ file }) => file)
  if (!files.some((file) => file === buildTest || needsAgent(file))) return undefined
  const isShort = jobs.every(isShortJob)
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
