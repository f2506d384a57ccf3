// Samples the image downloads of the tasks that are being prepared, and decides when to report
// their progress. Each report is a write on every manager's disk. The watch therefore reports
// nothing about short downloads, reports all downloads of the node together, and reports less often
// as they go on. A download that stands still is reported only until it counts as stalled.

import { defined } from '../../core/base/defined.ts'
import { equal } from '../../core/base/equal.ts'
import type { TaskId } from '../../core/base/id.ts'
import {
  type DownloadCount,
  downloadStallMs,
  type ImageDownload,
  isDownloaded,
} from '../../core/object/image-download.ts'
import { createRateMeter, type RateMeter } from '../../core/status/transfer-progress.ts'
import type { Clock } from '../base/clock.ts'

export interface DownloadWatchOptions {
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
  readonly countOf: (id: TaskId) => DownloadCount | undefined
  /** Returns the shortest pause between two reports that the cluster's size and links allow. */
  readonly pauseMsMin: () => number
  /** `download` is undefined if the download has ended before the task is prepared. */
  readonly onProgress: (id: TaskId, download: ImageDownload | undefined) => void
}

const sampleMs = 1_000
/** The pause is this fraction of the time that the newest task has waited, up to `pauseMsMax`. */
const pauseFraction = 0.1
const pauseMsMax = 30_000
/** The managers store each task separately, even if many tasks wait for the same image. */
const pauseMsPerTask = 250

interface Watched {
  readonly sinceMs: number
  meter: RateMeter
  count?: DownloadCount | undefined
  reported?: ImageDownload | undefined
}

export class DownloadWatch {
  readonly #options: DownloadWatchOptions
  readonly #tasks = new Map<TaskId, Watched>()
  #cancelTimer: (() => void) | undefined
  #reportedAtMs = -Infinity
  /** When any download last changed. A download that is queued behind another has not stalled. */
  #changedAtMs = 0

  constructor(options: DownloadWatchOptions) {
    this.#options = options
  }

  /** Watches the task's downloads until `preparation` settles, and returns its result. */
  async during<T>(id: TaskId, preparation: Promise<T>): Promise<T> {
    const { clock } = this.#options
    this.#tasks.set(id, { sinceMs: clock.steadyMs(), meter: createRateMeter() })
    this.#cancelTimer ??= clock.after(sampleMs, () => this.#sample())
    try {
      return await preparation
    } finally {
      this.#tasks.delete(id)
      if (this.#tasks.size === 0) {
        this.#cancelTimer?.()
        this.#cancelTimer = undefined
      }
    }
  }

  #sample(): void {
    const { clock, countOf, pauseMsMin, onProgress } = this.#options
    this.#cancelTimer = clock.after(sampleMs, () => this.#sample())
    const nowMs = clock.steadyMs()
    for (const [id, task] of this.#tasks) {
      const count = countOf(id)
      if (!equal(count, task.count)) this.#changedAtMs = nowMs
      // The sending node may change during a download, and the count then continues.
      if (count?.sourceType !== task.count?.sourceType) task.meter = createRateMeter()
      task.count = count
    }
    const news = [...this.#tasks]
      .map(([id, task]) => ({ id, task, download: this.#measure(task, nowMs) }))
      .filter(({ task, download }) => !equal(download, task.reported))
    if (news.length === 0) return
    const waitedMs = nowMs - Math.max(...news.map(({ task }) => task.sinceMs))
    const grownMs = Math.min(waitedMs * pauseFraction, pauseMsMax)
    const pauseMs = Math.max(grownMs, news.length * pauseMsPerTask, pauseMsMin())
    if (nowMs - this.#reportedAtMs < pauseMs) return
    this.#reportedAtMs = nowMs
    for (const { id, task, download } of news) {
      task.reported = download
      onProgress(id, download)
    }
  }

  #measure({ count, meter }: Watched, nowMs: number): ImageDownload | undefined {
    const bytesPerSecond = count && meter(count.doneBytes, nowMs)
    if (count === undefined || bytesPerSecond === undefined) return undefined
    if (isDownloaded(count)) return { ...count, bytesPerSecond: 0 }
    // The source states the total, and a manager would reject a report with an absurd number.
    const totalBytes = Number.isSafeInteger(count.totalBytes) ? count.totalBytes : undefined
    const isStalled = nowMs - this.#changedAtMs >= downloadStallMs
    const { totalBytes: _, ...rest } = count
    return { ...rest, ...defined({ totalBytes }), bytesPerSecond, isStalled }
  }
}
