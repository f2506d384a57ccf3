// Measures the resource usage of this node and its tasks. While containers run, it takes a reading
// every minute for the history. While a client is watching, it takes a reading every few seconds.
// It also takes a reading just before a task is stopped, because the task's counters disappear with
// the task.

import { defined } from '../../core/base/defined.ts'
import type { TaskId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import { minuteMs } from '../../core/base/time.ts'
import type { RunningTask } from '../../core/machine/worker.ts'
import type { PortReport } from '../../core/object/port-report.ts'
import { shownSlot } from '../../core/object/task.ts'
import { Ledger, type TotalsReport } from '../../core/usage/ledger.ts'
import {
  type Capacity,
  type Counted,
  containerKey,
  type Reading,
  reportBetween,
  type TaskReading,
  type UsageReport,
  withCpuAtMost,
} from '../../core/usage/reading.ts'
import { type Excerpt, Ring } from '../../core/usage/ring.ts'
import { type Trend, trendCodes } from '../../core/usage/series.ts'
import type { Clock } from '../base/clock.ts'
import { createTurnLimiter } from '../base/turn-limiter.ts'
import type { ContainerSources, Kernel } from './kernel.ts'
import { SharedFeed } from './shared-feed.ts'

export interface RecorderOptions {
  readonly running: () => readonly RunningTask[]
  /** Returns the statistics of the published ports on this node. */
  readonly ports: () => readonly PortReport[]
  /** Brings the result of `ports` up to date. */
  readonly refreshPorts?: () => Promise<void>
  /** The directories that store state, images and volumes. */
  readonly diskDirectories: readonly string[]
  readonly clock: Clock
  /** Receives the exception that has ended the recording. */
  readonly fail: (error: unknown) => void
}

/** Returns the interval between live reports. */
export function reportEveryMs(isMetered: boolean): number {
  return isMetered ? 10_000 : 2_000
}

/**
 * The first usage report is computed from two readings of the counters. This is the interval
 * between those readings.
 */
const firstReportMs = 1_000
/** The number of containers that are read per event loop iteration. Each takes about 0.2 ms. */
const containersPerTurn = 16

export class Recorder {
  readonly #options: RecorderOptions
  readonly #kernel: Pick<Kernel, 'readNode' | 'findSources' | 'readContainer'>
  readonly #ledger = new Ledger()
  readonly #ring = new Ring()
  readonly #sources = new Map<string, ContainerSources>()
  /** Tasks whose containers were started by this agent. */
  readonly #fresh = new Set<TaskId>()
  readonly #feeds = { lan: this.#createFeed(false), metered: this.#createFeed(true) }
  readonly #turn: () => Promise<void>
  readonly #closing = new AbortController()
  #reading: Promise<Reading> | undefined
  #isRecording = false

  constructor(
    kernel: Pick<Kernel, 'readNode' | 'findSources' | 'readContainer'>,
    options: RecorderOptions,
  ) {
    this.#options = options
    this.#kernel = kernel
    this.#turn = createTurnLimiter(options.clock, containersPerTurn)
  }

  /**
   * Starts recording. `id` identifies a task that has just started, and is absent if existing
   * containers were discovered.
   */
  started(id?: TaskId): void {
    if (id !== undefined) this.#fresh.add(id)
    if (this.#isRecording) return
    this.#isRecording = true
    this.#record().catch((error: unknown) => {
      if (!this.#closing.signal.aborted) this.#options.fail(error)
    })
  }

  /** Measures a task's resource usage one last time before its container is stopped. */
  stopping(id: TaskId): void {
    const found = this.#options.running().find(({ task }) => task.id === id)
    if (found !== undefined) this.#readTask(found, connectionsByTask(this.#options.ports()))
  }

  /**
   * Yields live reports until the signal aborts. The first report arrives within about a second.
   */
  usage(isMetered: boolean, signal: AbortSignal): AsyncIterable<UsageReport> {
    return this.#feeds[isMetered ? 'metered' : 'lan'].watch(signal)
  }

  async totals(): Promise<TotalsReport> {
    return this.#ledger.totals(await this.#read())
  }

  /** Returns the history of a service, or of the node if no service is given. */
  excerpt(service?: string): Excerpt | undefined {
    return this.#ring.excerpt(this.#options.clock.bootMs(), service)
  }

  trends(): readonly Trend[] {
    return this.#ring.services().flatMap((service) => {
      const excerpt = this.excerpt(service)
      return excerpt === undefined ? [] : [{ service, codes: trendCodes(excerpt) }]
    })
  }

  close(): void {
    this.#closing.abort()
  }

  /**
   * Records the usage history every minute, and stops at the end of a minute if no container is
   * running. Times come from the boot clock, which advances even while the machine is suspended.
   * The ages of the samples therefore stay correct after the machine resumes.
   */
  async #record(): Promise<void> {
    const { clock, running } = this.#options
    let atMs = clock.bootMs()
    // The usage before this moment is discarded, because it belongs to no recorded minute.
    this.#readNode()
    this.#ledger.collect()
    await this.#read()
    do {
      await clock.sleep(Math.max(0, atMs + minuteMs - clock.bootMs()), this.#closing.signal)
      const { capacity } = await this.#read()
      const minutes = Math.max(1, Math.round((clock.bootMs() - atMs) / minuteMs))
      atMs += minutes * minuteMs
      const { node, services } = this.#ledger.collect()
      const cpuSecondsMax = capacity.cpus * minutes * 60
      this.#ring.record({ atMs, minutes, node: withCpuAtMost(node, cpuSecondsMax), services })
    } while (running().length > 0)
    this.#isRecording = false
  }

  #createFeed(isMetered: boolean): SharedFeed<UsageReport> {
    return new SharedFeed(async (publish, signal) => {
      let before = await this.#read()
      for (let waitMs = firstReportMs; ; waitMs = reportEveryMs(isMetered)) {
        await this.#options.clock.sleep(waitMs, signal)
        const now = await this.#read()
        publish(reportBetween(before, now))
        before = now
      }
    })
  }

  /** Reads the usage counters. Concurrent callers share the same result. */
  #read(): Promise<Reading> {
    this.#reading ??= this.#readAll().finally(() => {
      this.#reading = undefined
    })
    return this.#reading
  }

  async #readAll(): Promise<Reading> {
    const { running, ports, refreshPorts } = this.#options
    if (refreshPorts !== undefined) await refreshPorts()
    const machine = this.#readNode()
    const connections = connectionsByTask(ports())
    const tasks: TaskReading[] = []
    for (const one of running().slice(0, limits.measuredTasksMax)) {
      await this.#turn()
      tasks.push(this.#readTask(one, connections))
    }
    const reading = { ...machine, tasks }
    this.#ledger.closeReading(reading)
    const keys = new Set(tasks.map(containerKey))
    for (const key of this.#sources.keys()) if (!keys.has(key)) this.#sources.delete(key)
    const ids = new Set(running().map(({ task }) => task.id))
    for (const id of this.#fresh) if (!ids.has(id)) this.#fresh.delete(id)
    return reading
  }

  #readNode(): { readonly capacity: Capacity; readonly node: Counted } {
    const { capacity, amounts } = this.#kernel.readNode()
    const node = { atMs: this.#options.clock.steadyMs(), amounts }
    this.#ledger.takeNode(node)
    return { capacity, node }
  }

  #readTask(
    { task, container }: RunningTask,
    connections: ReadonlyMap<TaskId, number>,
  ): TaskReading {
    const { id } = task
    const key = containerKey({ id, pid: container.pid })
    const sources = this.#sources.get(key) ?? this.#kernel.findSources(container)
    if (sources !== undefined) this.#sources.set(key, sources)
    const reading = {
      id,
      pid: container.pid,
      service: task.serviceName,
      slot: shownSlot(task),
      isFresh: this.#fresh.has(id),
      atMs: this.#options.clock.steadyMs(),
      amounts: {
        ...(sources === undefined ? {} : this.#kernel.readContainer(sources)),
        ...defined({ Connections: connections.get(id) }),
      },
    }
    this.#ledger.takeTask(reading)
    return reading
  }
}

/**
 * Counts the connections of each task. A connection is counted only on the node that runs the task,
 * not on the node that the client connected to, so it is never counted twice.
 */
function connectionsByTask(ports: readonly PortReport[]): ReadonlyMap<TaskId, number> {
  const counts = new Map<TaskId, number>()
  for (const { taskId, isHere, connectionsTotal } of ports.flatMap(({ backends }) => backends)) {
    if (isHere) counts.set(taskId, (counts.get(taskId) ?? 0) + connectionsTotal)
  }
  return counts
}
