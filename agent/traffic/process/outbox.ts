// Keeps a traffic process's log lines, access logs and questions while its agent is away or stalled.

import type { Report } from '../messages.ts'

/** This holds about 10,000 lines of an access log. Further lines are counted as dropped. */
const bytesMax = 2 * 1024 * 1024
const overheadBytes = 100

export class Outbox {
  #queue: { readonly report: Report; readonly atMs: number }[] = []
  #bytes = 0
  /** The number of dropped access log lines for each upstream. */
  readonly #dropped = new Map<string, number>()

  get isEmpty(): boolean {
    return this.#queue.length + this.#dropped.size === 0
  }

  add(report: Report, atMs: number): void {
    const bytes = this.#bytes + sizeOf(report)
    if (bytes <= bytesMax) {
      this.#bytes = bytes
      this.#queue.push({ report, atMs })
    } else if (report.type === 'access') {
      const { upstream, lines, dropped } = report.batch
      this.#dropped.set(upstream, (this.#dropped.get(upstream) ?? 0) + lines.length + dropped)
    }
  }

  take(nowMs: number): readonly Report[] {
    const reports = this.#queue.map(({ report, atMs }): Report => {
      if (report.type !== 'access') return report
      const lines = report.batch.lines.map(({ ageMs, text }) => ({
        ageMs: ageMs + nowMs - atMs,
        text,
      }))
      return { type: 'access', batch: { ...report.batch, lines } }
    })
    for (const [upstream, dropped] of this.#dropped)
      reports.push({ type: 'access', batch: { upstream, lines: [], dropped } })
    this.#queue = []
    this.#bytes = 0
    this.#dropped.clear()
    return reports
  }
}

function sizeOf(report: Report): number {
  if (report.type !== 'access') return overheadBytes + JSON.stringify(report).length
  return report.batch.lines.reduce(
    (bytes, { text }) => bytes + overheadBytes + text.length,
    overheadBytes,
  )
}
