// Examines the node's containers whenever one of them starts or ends, reports second writers, and stops
// those that a task has superseded. core/machine/second-writers.ts makes the decisions.

import { equal } from '../../core/base/equal.ts'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { hourMs } from '../../core/base/time.ts'
import {
  type FoundWriter,
  findSecondWriters,
  isStray,
  isSuperseded,
  possibleWriters,
} from '../../core/machine/second-writers.ts'
import type { WorkerMachine } from '../../core/machine/worker.ts'
import { type SecondWriter, secondWritersMax } from '../../core/object/volume/second-writer.ts'
import { storagePathCharactersMax } from '../../core/object/volume/task-storage.ts'
import { createSemaphore } from '../../net/base/semaphore.ts'
import type { Clock } from '../base/clock.ts'
import { listWriting, type WritingContainer } from '../containers/data-writers.ts'
import type { Executor, MountingContainer } from '../containers/executor.ts'

export interface WriterWatchOptions {
  readonly machine: Pick<WorkerMachine, 'drivers' | 'running' | 'hasAdopted' | 'isAssigned'>
  readonly executor: Pick<Executor, 'volumeHost' | 'standalone'>
  readonly clock: Clock
  readonly log: Log
  readonly signal: AbortSignal
  /** Called when `reports` has changed. */
  readonly onChange: () => void
  readonly onBug: (error: unknown) => void
}

/** The events of this period lead to one examination, so that a deployment causes few of them. */
const gatherMs = 500
const retryMs = 2_000
/** A stopped writer may have damaged the data, so it is reported for this long, or until it is removed. */
const stoppedReportMs = hourMs

export class WriterWatch {
  readonly #options: WriterWatchOptions
  readonly #turns = createSemaphore(1)
  readonly #stopping = new Set<string>()
  readonly #stopped = new Map<string, SecondWriter>()
  #reports: readonly SecondWriter[] = []
  #queued: Promise<readonly WritingContainer[]> | undefined
  #isScheduled = false
  #change = Promise.withResolvers<void>()

  constructor(options: WriterWatchOptions) {
    this.#options = options
  }

  get reports(): readonly SecondWriter[] {
    return this.#reports
  }

  /** Resolves soon after the next change of a container. */
  get nextChange(): Promise<void> {
    return this.#change.promise
  }

  /** Follows the engine's events until the signal aborts. */
  async follow(): Promise<void> {
    const { executor, clock, signal } = this.#options
    for (;;) {
      try {
        for await (const _ of executor.standalone.changes(signal)) this.examineSoon()
      } catch {
        // The executor's event stream already logs that the engine is unreachable.
      }
      await clock.sleep(retryMs, signal)
    }
  }

  examineSoon(): void {
    const { clock, signal, onBug } = this.#options
    if (this.#isScheduled) return
    this.#isScheduled = true
    clock.after(gatherMs, () => {
      this.#isScheduled = false
      this.#change.resolve()
      this.#change = Promise.withResolvers()
      this.examine().catch((error: unknown) => {
        if (!signal.aborted && !(error instanceof CodedError)) onBug(error)
      })
    })
  }

  /** Returns the containers from a list that was made after this call. Concurrent calls share a list. */
  examine(): Promise<readonly WritingContainer[]> {
    const work = (): Promise<readonly WritingContainer[]> => {
      this.#queued = undefined
      return this.#examine()
    }
    this.#queued ??= Promise.resolve().then(() => this.#turns.run(work, this.#options.signal))
    return this.#queued
  }

  async #examine(): Promise<readonly WritingContainer[]> {
    const { machine, executor, signal } = this.#options
    const host = executor.volumeHost()
    const all = await host.containers(signal)
    const containers = await listWriting(
      host,
      { all: possibleWriters(all), live: machine.running() },
      signal,
    )
    if (!machine.hasAdopted) return containers
    const judged = containers.filter(
      ({ taskId }) => machine.isAssigned || !taskId || machine.drivers.has(taskId),
    )
    const found: FoundWriter[] = []
    for (const writer of findSecondWriters(judged, machine.drivers)) {
      const { container } = writer
      // A task that has ended since the list was made looks like a stray.
      if ((await host.pidOf(container.id, signal)) === 0) continue
      found.push(writer)
      if (isStray(container, machine.drivers) && isSuperseded(container, machine.drivers))
        void this.#stop(writer)
    }
    this.#report(found, all)
    return containers
  }

  #report(found: readonly FoundWriter[], all: readonly MountingContainer[]): void {
    const ids = new Set(all.map(({ id }) => id))
    for (const { container } of found) ids.delete(container.id)
    const past = [...this.#stopped].flatMap(([id, report]) => (ids.has(id) ? report : []))
    const reports = [...found.map(({ report }) => report), ...past]
      .slice(0, secondWritersMax)
      .map(shortened)
    if (equal(reports, this.#reports)) return
    this.#reports = reports
    this.#options.onChange()
  }

  async #stop({ container: { id, name }, report, isBesideTask }: FoundWriter): Promise<void> {
    const { executor, clock, log, signal } = this.#options
    if (isBesideTask && !this.#stopped.has(id)) {
      this.#stopped.set(id, { ...report, type: 'stopped' })
      clock.after(stoppedReportMs, () => {
        this.#stopped.delete(id)
        this.examineSoon()
      })
    }
    if (this.#stopping.has(id)) return
    this.#stopping.add(id)
    try {
      await executor.volumeHost().stop(id, signal)
      log('warn', 'container.stray-stopped', { container: name, service: report.service })
      this.examineSoon()
    } catch (error) {
      log('warn', 'container.stray-not-stopped', { container: name, error: reasonOf(error) })
    } finally {
      this.#stopping.delete(id)
    }
  }
}

/** A manager refuses a description with an overlong text. */
function shortened({ type, name, service, data }: SecondWriter): SecondWriter {
  const cut = (text: string): string => text.slice(0, storagePathCharactersMax)
  return { type, name: cut(name), service: cut(service), ...(data && { data: cut(data) }) }
}
