// Samples the sockets and failure counters of containers that have a published port or a domain.
// core/machine/port-checks.ts judges the samples, and decides how often they are needed.

import { equal } from '../../core/base/equal.ts'
import type { TaskId } from '../../core/base/id.ts'
import {
  type CheckedContainer,
  checkPorts,
  type PortState,
  samplePauseMs,
} from '../../core/machine/port-checks.ts'
import type { PortCheck, RefusingTask } from '../../core/object/port-check.ts'
import { readRefusals } from '../../net/linux/refusals.ts'
import type { Clock } from '../base/clock.ts'
import { containerSockets } from './listener-watch.ts'

export interface PortWatchOptions {
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
  readonly containers: () => readonly CheckedContainer[]
  readonly refusing: () => readonly RefusingTask[]
  /** Called with a container's first result, and whenever the result changes. */
  readonly onChecked: (container: CheckedContainer, check: PortCheck | undefined) => void
}

interface Watch {
  readonly container: CheckedContainer
  readonly sinceMs: number
  dueMs: number
  state?: PortState
}

/** Most programs have opened their ports by then, and the waiting command has not ended yet. */
const firstSampleMs = 2_000
/** The tasks may change in every step of the worker, but are listed at most this often. */
const listPauseMs = 250
const counterPauseMs = 5_000
/** Limits the time for which the samples block the main thread. */
const samplesPerTurnMax = 16

export class PortWatch {
  readonly #options: PortWatchOptions
  #watches = new Map<TaskId, Watch>()
  #cancelListing: (() => void) | undefined
  #cancelTimer: (() => void) | undefined

  constructor(options: PortWatchOptions) {
    this.#options = options
  }

  /** Call this when the tasks or their routes may have changed. */
  refresh(): void {
    this.#cancelListing ??= this.#options.clock.after(listPauseMs, () => {
      this.#cancelListing = undefined
      this.#list()
      this.#sampleDue()
    })
  }

  close(): void {
    this.#cancelListing?.()
    this.#cancelTimer?.()
  }

  #list(): void {
    const nowMs = this.#options.clock.steadyMs()
    const watchOf = (container: CheckedContainer): Watch => {
      const known = this.#watches.get(container.taskId)
      if (known?.container.pid !== container.pid) {
        return { container, sinceMs: nowMs, dueMs: nowMs + firstSampleMs }
      }
      const isStale = known.state !== undefined && !equal(known.container, container)
      return { ...known, container, dueMs: isStale ? nowMs : known.dueMs }
    }
    this.#watches = new Map(this.#options.containers().map((each) => [each.taskId, watchOf(each)]))
  }

  #sampleDue(): void {
    const { clock } = this.#options
    this.#cancelTimer?.()
    if (this.#watches.size === 0) return
    const nowMs = clock.steadyMs()
    const byTask = Map.groupBy(this.#options.refusing(), ({ taskId }) => taskId)
    let [nextMs, sampleCount] = [nowMs + counterPauseMs, 0]
    for (const [taskId, watch] of this.#watches) {
      const refusing = byTask.get(taskId) ?? []
      if (!equal(refusing, watch.state?.sample.refusing ?? refusing)) watch.dueMs = nowMs
      if (watch.dueMs <= nowMs && sampleCount++ < samplesPerTurnMax) this.#sample(watch, refusing)
      nextMs = Math.min(nextMs, watch.dueMs)
    }
    this.#cancelTimer = clock.after(Math.max(1, nextMs - nowMs), () => this.#sampleDue())
  }

  #sample(watch: Watch, refusing: readonly RefusingTask[]): void {
    const { container, state: before } = watch
    const nowMs = this.#options.clock.steadyMs()
    const tcp = containerSockets(container.pid, 'tcp')
    const udp = containerSockets(container.pid, 'udp')
    const refused = readRefusals(container.pid)
    watch.dueMs = nowMs + counterPauseMs
    if (tcp === undefined || udp === undefined || refused === undefined) return
    const sample = { ageMs: nowMs - watch.sinceMs, sockets: [...tcp, ...udp], refusing, refused }
    const state = checkPorts(before, container, sample)
    watch.state = state
    watch.dueMs = nowMs + samplePauseMs(state)
    if (before === undefined || state.check !== before.check) {
      this.#options.onChecked(container, state.check)
    }
  }
}
