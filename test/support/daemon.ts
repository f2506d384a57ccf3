// Runs a long-lived program on a lab host, and lets a test read its log, send it signals and wait
// for it to exit.

import { type ChildProcess, spawn } from 'node:child_process'
import { closeSync, openSync, readFileSync } from 'node:fs'
import { waitFor } from './wait.ts'

export interface DaemonPlan {
  readonly name: string
  /** The command prefix that enters the host's namespaces: nsenter and its options. */
  readonly enter: readonly string[]
  readonly command: readonly string[]
  /** Whether the spawned process forks, so that the actual program is its child. */
  readonly isForked: boolean
  readonly logPath: string
  readonly env?: Readonly<Record<string, string>>
}

export interface DaemonExit {
  readonly code: number | null
  readonly signal: NodeJS.Signals | null
}

/** A running program. It exits when it is stopped or killed, or when the lab closes. */
export class Daemon {
  readonly name: string
  readonly logPath: string
  readonly ended: Promise<DaemonExit>
  readonly #child: ChildProcess
  readonly #isForked: boolean
  #end: DaemonExit | undefined

  constructor(plan: DaemonPlan) {
    const [command = '', ...args] = [...plan.enter, ...plan.command]
    const log = openSync(plan.logPath, 'a')
    this.name = plan.name
    this.logPath = plan.logPath
    this.#isForked = plan.isForked
    const env = { ...process.env, ...plan.env }
    this.#child = spawn(command, args, { stdio: ['ignore', log, log], env })
    closeSync(log)
    this.ended = new Promise((resolve, reject) => {
      this.#child.once('error', reject)
      this.#child.once('exit', (code, signal) => {
        this.#end = { code, signal }
        resolve(this.#end)
      })
    })
    this.ended.catch(() => undefined) // This prevents an unhandled rejection if no caller waits.
  }

  get isRunning(): boolean {
    return this.#end === undefined
  }

  /** The program's pid in the test's pid namespace, or undefined if the program is not running. */
  get pid(): number | undefined {
    const pid = this.#child.pid
    if (pid === undefined || !this.isRunning) return undefined
    return this.#isForked ? childOf(pid) : pid
  }

  log(): string {
    return readFileSync(this.logPath, 'utf8')
  }

  signal(signal: NodeJS.Signals): void {
    const pid = this.pid
    if (pid !== undefined) process.kill(pid, signal)
  }

  /** Suspends the program with SIGSTOP until `resume` is called. */
  pause(): void {
    this.signal('SIGSTOP')
  }

  resume(): void {
    this.signal('SIGCONT')
    // nsenter stops when its child stops, and must also resume to notice the child's exit.
    if (this.#isForked) this.#child.kill('SIGCONT')
  }

  /** Sends SIGTERM and waits for the program to exit. Throws after the timeout. */
  async stop(timeoutMs = 30_000): Promise<DaemonExit> {
    this.signal('SIGTERM')
    return this.#awaitEnd(timeoutMs)
  }

  /** Sends SIGKILL to simulate a crash. The program's children keep running. */
  async kill(): Promise<DaemonExit> {
    this.signal('SIGKILL')
    return this.#awaitEnd(10_000)
  }

  async #awaitEnd(timeoutMs: number): Promise<DaemonExit> {
    const what = `exit of ${this.name}`
    return waitFor(
      { what, timeoutMs, everyMs: 10, describe: () => tail(this.log()) },
      () => this.#end,
    )
  }
}

/** Returns the last lines of a log, for use in an error message. */
export function tail(log: string, lines = 30): string {
  return log.trimEnd().split('\n').slice(-lines).join('\n')
}

function childOf(pid: number): number | undefined {
  try {
    const children = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim()
    return children === '' ? undefined : Number(children.split(' ')[0])
  } catch {
    return undefined
  }
}
