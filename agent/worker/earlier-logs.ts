// Keeps the logs of the containers that a node replaces within one task, as it does while it is offline.
// Online, each crash leaves a finished task with its own container, and so with its log.

import { reasonOf } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { ignoreAbsent } from '../base/async-files.ts'
import type { Executor, LogEntry, LogOptions } from '../containers/executor.ts'
import type { Disk } from '../storage/disk.ts'
import { loadState, saveState } from '../storage/files.ts'

export interface EarlierLogsOptions {
  readonly disk: Disk
  readonly directory: string
  readonly executor: Pick<Executor, 'logs'>
  readonly log: Log
}

/** This is the default length of the task history. */
const runsMax = 5
/** A task that keeps crashing rewrites its file each time, so each run keeps only the end of its log. */
const perRunMax = { lines: 1_000, bytes: 64 * 1024 }
/** A restart does not wait longer than this for the engine's log. */
const readMsMax = 5_000
const everything = { stdout: true, stderr: true, follow: false }

type Run = readonly LogEntry[]

export class EarlierLogs {
  readonly #options: EarlierLogsOptions

  constructor(options: EarlierLogsOptions) {
    this.#options = options
  }

  /** Saves the end of the container's log. A failure, as on a full disk, never prevents the restart. */
  async save(id: TaskId): Promise<void> {
    const { disk, directory, executor, log } = this.#options
    try {
      const run: LogEntry[] = []
      let sizeBytes = 0
      const options = { ...everything, tail: perRunMax.lines }
      for await (const entries of executor.logs(id, options, AbortSignal.timeout(readMsMax))) {
        for (const entry of entries) {
          run.push({ ...entry, data: Uint8Array.from(entry.data) })
          sizeBytes += entry.data.length
          while (sizeBytes > perRunMax.bytes) sizeBytes -= run.shift()?.data.length ?? 0
        }
      }
      const earlier = await this.#load(id)
      // A power cut can come between this call and the removal of the container.
      if (run.length === 0 || earlier.at(-1)?.at(-1)?.time === run.at(-1)?.time) return
      await disk.makeDirectory(directory)
      await saveState(disk, `${directory}/${id}`, { value: [...earlier, run].slice(-runsMax) })
    } catch (error) {
      log('info', 'task.log-not-saved', { task: id, reason: reasonOf(error) })
    }
  }

  /** Yields the task's saved lines, and then the log of its container. */
  async *read(id: TaskId, options: LogOptions, signal: AbortSignal): AsyncIterable<Run> {
    const { executor } = this.#options
    const { sinceMs = 0, untilMs = Infinity, tail = Infinity } = options
    const saved = (await this.#load(id)).flat().filter(({ stream, time }) => {
      const atMs = Date.parse(time)
      return options[stream] && atMs >= sinceMs && atMs <= untilMs
    })
    let count = Math.min(tail, saved.length)
    if (count > 0 && tail < Infinity) {
      let ownCount = 0
      for await (const entries of executor.logs(id, { ...options, follow: false }, signal))
        ownCount += entries.length
      count = Math.min(count, tail - ownCount)
    }
    if (count > 0) yield saved.slice(-count)
    yield* executor.logs(id, options, signal)
  }

  /** Deletes the files of all other tasks. */
  async keepOnly(ids: readonly string[]): Promise<void> {
    const { disk, directory, log } = this.#options
    try {
      for (const name of (await disk.list(directory).catch(ignoreAbsent)) ?? [])
        if (!ids.some((id) => name.startsWith(id))) await disk.remove(`${directory}/${name}`)
    } catch (error) {
      log('info', 'task.log-not-removed', { reason: reasonOf(error) })
    }
  }

  /** A damaged file counts as empty, and the next crash replaces it. */
  async #load(id: TaskId): Promise<readonly Run[]> {
    const { disk, directory } = this.#options
    const file = await loadState(disk, `${directory}/${id}`).catch(() => undefined)
    return file?.type === 'value' && Array.isArray(file.value) ? file.value : []
  }
}
