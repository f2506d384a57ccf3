// Keeps the files of an upgrade on a manager, each under the name of its hash. The store copies the
// files that the cluster state names from other managers, and deletes the other files.
//
// A file is uploaded before the state names it, and a manager that has just started may not have
// applied its whole log. A file that has not been named yet is therefore kept for `unnamedMs`.

import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import { untilAborted } from '../../../net/base/abort.ts'
import { exists } from '../../base/async-files.ts'
import { realDisk } from '../../storage/disk.ts'
import { partialSuffix } from './assembly.ts'
import { type FileIndex, indexFile, withFile } from './blocks.ts'
import type { FileName } from './download.ts'
import { type AgentFilesOptions, filesDirectory } from './options.ts'

/** Writes a file to a path, and returns the number of bytes that it received from other nodes. */
export type WriteFile = (file: FileName, path: string, signal: AbortSignal) => Promise<number>

interface Writer {
  readonly done: Promise<void>
  readonly controller: AbortController
}

/** The time counts from the end of the last upload, because one command may upload several files. */
export const unnamedMs = 15 * 60_000
export const retryMs = 30_000

export class FileStore {
  /** Why a wanted file could not be copied. */
  problem: string | undefined
  readonly #options: AgentFilesOptions
  readonly #copy: WriteFile
  readonly #directory: string
  readonly #unnamed = new Set<string>()
  readonly #writers = new Map<string, Writer>()
  readonly #indexes = new Map<string, Promise<FileIndex>>()
  readonly #receivedBytes = new Map<string, number>()
  /** The hashes that the last refresh has seen, or undefined if the next refresh has work to do. */
  #refreshed: string | undefined
  #refreshCount = 0
  #cancelExpiry: (() => void) | undefined
  #cancelRetry: (() => void) | undefined
  #isClosed = false

  constructor(options: AgentFilesOptions, copy: WriteFile) {
    this.#options = options
    this.#copy = copy
    this.#directory = filesDirectory(options.stateDirectory)
  }

  /** Keeps the files of an earlier agent for a while. Call this first. */
  async open(): Promise<void> {
    for (const sha256 of await this.#list()) this.keep(sha256)
  }

  pathOf(sha256: string): string {
    return `${this.#directory}/${sha256}`
  }

  /** Returns the paths of all complete files. */
  async paths(): Promise<readonly string[]> {
    const names = await realDisk.list(this.#directory)
    return names.filter((name) => !name.endsWith(partialSuffix)).map((name) => this.pathOf(name))
  }

  /** Returns the block hashes of a file. Throws `not-found` if the file is absent or damaged. */
  async index(sha256: string): Promise<FileIndex> {
    const path = this.pathOf(sha256)
    if (!(await exists(path))) throw absent()
    const indexing = this.#indexes.get(sha256) ?? withFile(path, 'r', (file) => indexFile(file))
    this.#indexes.set(sha256, indexing)
    const index = await indexing.catch((error: unknown) => {
      this.#indexes.delete(sha256)
      throw error
    })
    if (index.sha256 === sha256) return index
    await this.removeDamaged(sha256)
    throw absent()
  }

  /** Removes a damaged file, and copies it again from another manager. */
  async removeDamaged(sha256: string): Promise<void> {
    this.#options.log('warn', 'upgrade.file-damaged', { path: this.pathOf(sha256) })
    await realDisk.remove(this.pathOf(sha256))
    this.#indexes.delete(sha256)
    this.#refreshAgain()
  }

  /** Protects a file from deletion until the state has named it or `unnamedMs` has passed. */
  keep(sha256: string): void {
    if (this.#isClosed) return
    if (!this.#options.wanted()?.some((file) => file.sha256 === sha256)) this.#unnamed.add(sha256)
    this.#cancelExpiry?.()
    this.#cancelExpiry = this.#options.clock.after(unnamedMs, () => {
      const [busy] = [...this.#writers.keys()].filter((each) => this.#unnamed.has(each))
      if (busy !== undefined) return this.keep(busy)
      this.#unnamed.clear()
      this.#refreshAgain()
    })
  }

  /** Runs `work` as the only writer of a file. An earlier writer is aborted. */
  write(sha256: string, work: (path: string, signal: AbortSignal) => Promise<void>): Promise<void> {
    const earlier = this.#writers.get(sha256)
    earlier?.controller.abort(new CodedError('conflict', 'another upload of the file has started'))
    const controller = new AbortController()
    if (this.#isClosed) controller.abort(stopping())
    const run = async (): Promise<void> => {
      await earlier?.done.catch(() => undefined)
      controller.signal.throwIfAborted()
      await work(this.pathOf(sha256), controller.signal)
    }
    const done = run().finally(() => {
      if (this.#writers.get(sha256)?.done === done) this.#writers.delete(sha256)
    })
    this.#writers.set(sha256, { done, controller })
    return done
  }

  /** Copies a file from another manager, unless this manager has it or is already receiving it. */
  async obtain(file: FileName): Promise<void> {
    const { sha256 } = file
    await this.#writers.get(sha256)?.done
    if (await exists(this.pathOf(sha256))) return
    await (this.#writers.get(sha256)?.done ??
      this.write(sha256, async (path, signal) => {
        this.#receivedBytes.set(sha256, await this.#copy(file, path, signal))
      }))
  }

  /** Waits until a file is not being written. Returns the bytes that its copy has received. */
  async settled(sha256: string, signal: AbortSignal): Promise<number> {
    const writing = this.#writers.get(sha256)?.done.catch(() => undefined)
    await untilAborted(writing ?? Promise.resolve(), signal)
    return this.#receivedBytes.get(sha256) ?? 0
  }

  refresh(): void {
    const wanted = this.#options.wanted()
    if (wanted === undefined || this.#isClosed) return
    const hashes = wanted.map(({ sha256 }) => sha256)
    if (hashes.join() === this.#refreshed) return
    this.#refreshed = hashes.join()
    this.#refreshCount += 1
    const count = this.#refreshCount
    this.#cancelRetry?.()
    for (const sha256 of hashes) this.#unnamed.delete(sha256)
    const isCurrent = (): boolean => count === this.#refreshCount && !this.#isClosed
    this.#reconcile(wanted, isCurrent)
      .then(async (problem) => {
        const present = await Promise.all(hashes.map((sha256) => exists(this.pathOf(sha256))))
        if (!isCurrent()) return
        if (problem !== undefined || present.includes(false)) {
          this.#cancelRetry = this.#options.clock.after(retryMs, () => this.#refreshAgain())
        }
        if (problem === this.problem) return
        if (problem !== undefined) this.#options.log('warn', 'upgrade.copy-failed', { problem })
        this.problem = problem
        this.#options.onProblem()
      })
      .catch(this.#options.fail)
  }

  /** Repeats the refresh although the wanted files may be the same. */
  #refreshAgain(): void {
    this.#refreshed = undefined
    this.refresh()
  }

  /** Updates `problem` after an upload has supplied a file. */
  noteUpload(): void {
    if (this.problem !== undefined) this.#refreshAgain()
  }

  async close(): Promise<void> {
    this.#isClosed = true
    this.#cancelExpiry?.()
    this.#cancelRetry?.()
    const writers = [...this.#writers.values()]
    for (const { controller } of writers) controller.abort(stopping())
    await Promise.allSettled(writers.map(({ done }) => done))
  }

  /** Deletes files before it copies others, to make room. Returns the first problem. */
  async #reconcile(
    wanted: readonly FileName[],
    isCurrent: () => boolean,
  ): Promise<string | undefined> {
    const problems: string[] = []
    const note = (error: unknown): void => {
      if (!hasCode(error, 'conflict')) problems.push(reasonOf(error))
    }
    const isKept = (sha256: string): boolean =>
      !isCurrent() || this.#unnamed.has(sha256) || wanted.some((file) => file.sha256 === sha256)
    const removeOthers = async (): Promise<void> => {
      for (const sha256 of new Set([...(await this.#list()), ...this.#writers.keys()])) {
        if (!isKept(sha256)) await this.#remove(sha256)
      }
    }
    await removeOthers().catch(note)
    for (const file of wanted) {
      if (isCurrent()) await this.obtain(file).catch(note)
    }
    return problems[0]
  }

  #remove(sha256: string): Promise<void> {
    return this.write(sha256, async (path) => {
      this.#indexes.delete(sha256)
      this.#receivedBytes.delete(sha256)
      await realDisk.remove(path)
      await realDisk.remove(`${path}${partialSuffix}`)
    })
  }

  /** Returns the hashes of the complete and the partial files. */
  async #list(): Promise<readonly string[]> {
    const names = await realDisk.list(this.#directory)
    return [...new Set(names.map((name) => name.replace(partialSuffix, '')))]
  }
}

function absent(): CodedError {
  return new CodedError('not-found', 'the manager does not have the file')
}

function stopping(): CodedError {
  return new CodedError('unavailable', 'the agent is stopping')
}
