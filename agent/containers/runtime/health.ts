// Runs the health checks of containers and reports changes in their health status.
//
//   starting --a success--> healthy <--a success / retries failures in a row--> unhealthy
//
// Failures during the start period do not count, and a check that the machine could not start has no
// result. The latest status is stored in the container's
// directory, so that a healthy container does not return to `starting` when the agent restarts.

import { join } from 'node:path'
import { reasonOf } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { type FailedCheck, failedCheckOf } from '../../../core/object/failed-check.ts'
import type { HealthConfig } from '../../../core/object/service.ts'
import { hasErrno } from '../../../net/native/ffi.ts'
import type { Clock } from '../../base/clock.ts'
import { readFileSync } from '../../base/startup-files.ts'
import { writeVolatile } from '../../base/volatile-file.ts'
import { repeatEarly, timingOf } from '../early-checks.ts'
import type { ContainerHealth } from '../executor.ts'
import type { Container, Containers } from './containers.ts'

export interface HealthState {
  readonly status: Exclude<ContainerHealth, 'none'>
  readonly failures: number
  /** The most recent results, newest last. */
  readonly log: readonly HealthResult[]
}

export interface HealthResult {
  readonly startedAtMs: number
  readonly endedAtMs: number
  readonly exitCode: number
  readonly output: string
}

export interface HealthOptions {
  readonly containers: Containers
  readonly clock: Clock
  /** Reports whether the container has used up its own limit on processes. */
  readonly isAtProcessLimit: (id: string) => boolean
  /** Called when the machine lacks the processes, memory or descriptors for a check. */
  readonly onShortage: () => void
  readonly onChange: (container: Container, status: ContainerHealth) => void
}

const logEntriesMax = 5
const outputBytesMax = 4_096
const fileName = 'health.json'
const shortages = ['EAGAIN', 'ENOMEM', 'EMFILE', 'ENFILE']

export class HealthChecks {
  readonly #options: HealthOptions
  readonly #running = new Map<string, AbortController>()
  readonly #states = new Map<string, HealthState>()

  constructor(options: HealthOptions) {
    this.#options = options
  }

  /** Returns the health status, or 'none' if the container has no health check. */
  statusOf(id: string): ContainerHealth {
    return this.#states.get(id)?.status ?? 'none'
  }

  /** Returns the latest check, if that check failed. */
  failedCheckOf(id: string): FailedCheck | undefined {
    return failedCheckOf(this.#states.get(id)?.log.at(-1))
  }

  stateOf(id: string): HealthState | undefined {
    return this.#states.get(id)
  }

  /**
   * Runs the container's health check periodically until the container exits. A container that was
   * already running when the agent started keeps its saved health status.
   */
  watch(container: Container, { isAdopted }: { readonly isAdopted: boolean }): void {
    const { id, health } = container.config
    if (health === undefined || this.#running.has(id)) return
    const known = isAdopted ? this.#stored(id) : undefined
    this.#states.set(id, known ?? { status: 'starting', failures: 0, log: [] })
    const stop = new AbortController()
    this.#running.set(id, stop)
    this.#run(container, health, stop.signal).catch(() => undefined)
  }

  /** Adds early checks (early-checks.ts) to those of a watched container. */
  checkEarly(container: Container): void {
    const { id, health } = container.config
    const signal = this.#running.get(id)?.signal
    if (health === undefined || signal === undefined) return
    const isOver = (): boolean => signal.aborted || this.statusOf(id) !== 'starting'
    const check = async (): Promise<boolean> => {
      const result = isOver() ? undefined : await this.#check(container, health, signal)
      if (result?.exitCode === 0 && !isOver())
        this.#take(container, result, { isExcused: true, retries: timingOf(health).retries })
      return isOver()
    }
    repeatEarly(health, check, { clock: this.#options.clock, signal }).catch(() => undefined)
  }

  forget(id: string): void {
    this.#running.get(id)?.abort()
    this.#running.delete(id)
  }

  close(): void {
    for (const id of [...this.#running.keys()]) this.forget(id)
  }

  async #run(container: Container, health: HealthConfig, signal: AbortSignal): Promise<void> {
    const { clock } = this.#options
    const { intervalMs, startIntervalMs, startPeriodMs, retries } = timingOf(health)
    // The rest of the start period is measured on the monotonic clock, because the date may be
    // stepped soon after a boot.
    const ranMs = Math.max(0, clock.nowMs() - (container.state.startedAtMs ?? Infinity))
    const periodEndMs = clock.steadyMs() + startPeriodMs - ranMs
    const isStarting = (): boolean => this.statusOf(container.config.id) === 'starting'
    const isInPeriod = (): boolean => isStarting() && clock.steadyMs() < periodEndMs
    for (;;) {
      await clock.sleep(isInPeriod() ? Math.min(startIntervalMs, intervalMs) : intervalMs, signal)
      const [wasStarting, wasInPeriod] = [isStarting(), isInPeriod()]
      const result = await this.#check(container, health, signal)
      signal.throwIfAborted()
      // An early check may have succeeded while this check was waiting for its timeout.
      const isExcused = wasInPeriod || (wasStarting && !isStarting())
      if (result === undefined) this.#options.onShortage()
      else this.#take(container, result, { isExcused, retries })
    }
  }

  #take(
    container: Container,
    result: HealthResult,
    { isExcused, retries }: { readonly isExcused: boolean; readonly retries: number },
  ): void {
    const { id } = container.config
    const before = this.#states.get(id) ?? { status: 'starting', failures: 0, log: [] }
    const isGood = result.exitCode === 0
    const failures = isGood ? 0 : before.failures + (isExcused ? 0 : 1)
    const status = isGood ? 'healthy' : failures >= retries ? 'unhealthy' : before.status
    const log = [...before.log, result].slice(-logEntriesMax)
    this.#states.set(id, { status, failures, log })
    if (status === before.status) return
    const path = join(this.#options.containers.directoryOf(id), fileName)
    // If the disk is full, the next agent determines the status again.
    writeVolatile(path, JSON.stringify(this.#states.get(id))).catch(() => undefined)
    this.#options.onChange(container, status)
  }

  #stored(id: string): HealthState | undefined {
    try {
      const path = join(this.#options.containers.directoryOf(id), fileName)
      return JSON.parse(readFileSync(path, 'utf8')) as HealthState
    } catch {
      return undefined
    }
  }

  async #check(
    { config }: Container,
    health: HealthConfig,
    signal: AbortSignal,
  ): Promise<HealthResult | undefined> {
    const { containers, clock, isAtProcessLimit } = this.#options
    const startedAtMs = clock.nowMs()
    const { timeoutMs } = timingOf(health)
    const end = (exitCode: number, output: string): HealthResult => ({
      startedAtMs,
      endedAtMs: clock.nowMs(),
      exitCode,
      output,
    })
    try {
      const run = await containers.exec(config.id, { args: argsOf(health), isRepeated: true })
      let output = ''
      const keep = (bytes: Buffer): void => {
        if (output.length < outputBytesMax) output += bytes.toString()
      }
      run.output.on('data', keep)
      run.errors?.on('data', keep)
      let isLate = false
      const kill = (): void => run.killAll()
      const cancel = clock.after(timeoutMs, () => {
        isLate = true
        kill()
      })
      signal.addEventListener('abort', kill, { once: true })
      const { exitCode, error, errno } = await run.ended
      cancel()
      signal.removeEventListener('abort', kill)
      if (errno === 'EAGAIN' && !isAtProcessLimit(config.id)) return undefined
      const printed = output.slice(0, outputBytesMax)
      if (!isLate) return end(exitCode, error ?? printed)
      const late = `Health check exceeded timeout (${timeoutMs / 1_000}s)`
      return end(-1, printed === '' ? late : `${late}: ${printed}`)
    } catch (error) {
      const isShortage = hasErrno(error, ...shortages) || shortages.includes(codeOf(error))
      return isShortage ? undefined : end(-1, reasonOf(error))
    }
  }
}

function argsOf({ test = [] }: HealthConfig): readonly string[] {
  const [kind, ...args] = test
  return kind === 'CMD-SHELL' ? ['/bin/sh', '-c', args.join(' ')] : args
}
