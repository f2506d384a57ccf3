// Sends a node's reports about its volume groups until the leader has accepted them. Each batch
// costs every manager a disk sync, so routine reports are sent at most once a minute.

import type { GroupReport } from '../../core/object/volume/storage-order.ts'
import { untilAborted } from '../../net/base/abort.ts'
import { Backoff } from '../../net/base/backoff.ts'
import type { Clock } from '../base/clock.ts'

interface Pending {
  readonly report: GroupReport
  readonly addedAtMs: number
  readonly isUrgent: boolean
  readonly onAccepted?: () => void
}

const routineMs = 60_000
const backoffLimits = { firstMs: 250, maxMs: 10_000 }

export class ReportSender {
  readonly #submit: (reports: readonly GroupReport[]) => Promise<void>
  readonly #clock: Clock
  /** A newer report replaces an unsent report about the same subject, which bounds this queue. */
  readonly #pending = new Map<string, Pending>()
  #sentAtMs = -Infinity
  readonly #backoff: Backoff
  #retryAtMs = -Infinity
  #isSending = false
  #isClosed = false
  #cancelTimer: (() => void) | undefined

  constructor(submit: (reports: readonly GroupReport[]) => Promise<void>, clock: Clock) {
    this.#submit = submit
    this.#clock = clock
    this.#backoff = new Backoff(backoffLimits, clock)
  }

  readonly report = (report: GroupReport, { isUrgent }: { readonly isUrgent: boolean }): void => {
    this.#add({ report, isUrgent, addedAtMs: this.#clock.bootMs() })
  }

  /** Sends a report and waits for the leader. The report is withdrawn if the signal aborts. */
  async deliver(report: GroupReport, signal: AbortSignal): Promise<void> {
    signal.throwIfAborted()
    const { promise, resolve: onAccepted } = Promise.withResolvers<void>()
    const pending = { report, isUrgent: true, addedAtMs: this.#clock.bootMs(), onAccepted }
    this.#add(pending)
    await untilAborted(promise, signal).finally(() => this.#remove(pending))
  }

  close(): void {
    this.#isClosed = true
    this.#cancelTimer?.()
  }

  #add(pending: Pending): void {
    const key = keyOf(pending.report)
    const isUrgent = pending.isUrgent || this.#pending.get(key)?.isUrgent === true
    // The entry moves to the end, because a success and a failure must arrive in their order.
    this.#pending.delete(key)
    this.#pending.set(key, { ...pending, isUrgent })
    this.#schedule()
  }

  #remove({ report }: Pending): void {
    const key = keyOf(report)
    if (this.#pending.get(key)?.report === report) this.#pending.delete(key)
  }

  #schedule(): void {
    this.#cancelTimer?.()
    if (this.#isSending || this.#isClosed || this.#pending.size === 0) return
    const isUrgent = [...this.#pending.values()].some((pending) => pending.isUrgent)
    const dueAtMs = Math.max(this.#retryAtMs, this.#sentAtMs + (isUrgent ? 0 : routineMs))
    this.#cancelTimer = this.#clock.after(dueAtMs - this.#clock.bootMs(), () => void this.#send())
  }

  async #send(): Promise<void> {
    const batch = [...this.#pending.values()]
    if (batch.length === 0) return
    const nowMs = this.#clock.bootMs()
    const reports = batch.map(({ report, addedAtMs }) =>
      'ageMs' in report
        ? { ...report, ageMs: Math.round(report.ageMs + nowMs - addedAtMs) }
        : report,
    )
    this.#isSending = true
    this.#sentAtMs = nowMs
    try {
      await this.#submit(reports)
      this.#backoff.reset()
      for (const pending of batch) {
        this.#remove(pending)
        pending.onAccepted?.()
      }
    } catch {
      // The node's session already logs and reports that the managers are unreachable.
      this.#retryAtMs = this.#clock.bootMs() + this.#backoff.nextMs()
    }
    this.#isSending = false
    this.#schedule()
  }
}

function keyOf(report: GroupReport): string {
  const nodeId = 'nodeId' in report ? report.nodeId : ''
  return `${report.id} ${report.type} ${'name' in report ? report.name : nodeId}`
}
