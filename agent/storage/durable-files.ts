// Manages small text files that must survive a power failure. They are read at startup and replaced
// atomically when their contents change. An unreadable file is renamed before a new one is written
// (damage.ts).

import { CodedError, reasonOf, shortReasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Damages } from './damage.ts'
import { type Disk, isAbsent } from './disk.ts'
import { LatestFile, readWhole, readWholeNow, replaceFiles } from './files.ts'

/** The result of reading a file. A read error is never reported as `absent`. */
export type Found<T> =
  | { readonly type: 'absent' }
  | { readonly type: 'value'; readonly value: T }
  /** `isUnread` means that a system call failed, so the file's contents may be intact. */
  | { readonly type: 'damaged'; readonly reason: string; readonly isUnread: boolean }

/** Converts a file's text to its value. Throws if the text is invalid. */
export type Parse<T> = (text: string) => T

export interface DurableFilesOptions {
  readonly disk: Disk
  readonly damages: Damages
  readonly log: Log
}

export class DurableFiles {
  readonly disk: Disk
  readonly damages: Damages
  readonly #log: Log
  readonly #files = new Map<string, LatestFile>()
  /** Pending renames of unreadable files. Writes to those paths wait for the rename. */
  readonly #leaving = new Map<string, Promise<void>>()
  readonly #loaded = new Map<string, PromiseSettledResult<Uint8Array | undefined>>()

  constructor({ disk, damages, log }: DurableFilesOptions) {
    this.disk = disk
    this.damages = damages
    this.#log = log
  }

  /**
   * Returns the names in a directory. If the directory is unreadable, it reports the damage and
   * returns undefined.
   */
  list(directory: string): readonly string[] | undefined {
    try {
      return this.disk.listNow(directory)
    } catch (error) {
      if (isAbsent(error)) return []
      const remedy = 'make the directory readable and restart the agent to get its contents back'
      this.damages.report({ path: directory, reason: reasonOf(error), remedy })
      return undefined
    }
  }

  /** Reads files in the background, so that the next `look` or `read` of each does not block. */
  async preload(paths: readonly string[]): Promise<void> {
    for (const path of paths) {
      const [result] = await Promise.allSettled([readWhole(this.disk, path)])
      this.#loaded.set(path, result)
    }
  }

  /** Reads a file. A damaged file is not renamed, so the caller must handle the damage. */
  look<T>(path: string, parse: Parse<T>): Found<T> {
    const loaded = this.#loaded.get(path)
    this.#loaded.delete(path)
    let bytes: Uint8Array | undefined
    try {
      if (loaded?.status === 'rejected') throw loaded.reason
      bytes = loaded === undefined ? readWholeNow(this.disk, path) : loaded.value
    } catch (error) {
      return { type: 'damaged', reason: reasonOf(error), isUnread: true }
    }
    if (bytes === undefined) return { type: 'absent' }
    try {
      if (bytes.length === 0) throw new Error('it is empty')
      return { type: 'value', value: parse(Buffer.from(bytes).toString('utf8')) }
    } catch (error) {
      return { type: 'damaged', reason: reasonOf(error), isUnread: false }
    }
  }

  /**
   * Reads a file, and renames it if it is damaged. `remedy` is the advice shown to the operator in
   * that case.
   */
  read<T>(path: string, { parse, remedy }: { parse: Parse<T>; remedy: string }): Found<T> {
    const found = this.look(path, parse)
    if (found.type === 'damaged' && !this.#leaving.has(path)) {
      const left = this.damages.setAside({ path, reason: found.reason, remedy })
      this.#leaving.set(path, left)
      left.then(
        () => this.#leaving.delete(path),
        () => undefined,
      )
    }
    return found
  }

  /**
   * Creates several files in one directory, in order. Even after a crash, a file exists only if all
   * preceding files exist. Throws `disk-full`.
   */
  async create(files: readonly (readonly [path: string, text: string])[]): Promise<void> {
    const encoded = files.map(([path, text]) => [path, Buffer.from(text)] as const)
    await replaceFiles(this.disk, encoded)
  }

  /**
   * Replaces a file and resolves when it is durable. Throws `disk-full`, or `unavailable` if a
   * damaged file at that path could not be renamed.
   */
  async write(path: string, text: string): Promise<void> {
    await this.#put(path, Buffer.from(text))
  }

  /** Works like `write`, but runs in the background. If the write fails, the error is logged. */
  writeSoon(path: string, text: string, onFailure?: () => void): void {
    this.write(path, text).catch((error: unknown) => {
      this.#log('warn', 'storage.not-written', { path, reason: reasonOf(error) })
      onFailure?.()
    })
  }

  /** Removes a file and resolves when the removal is durable. A missing file is not an error. */
  async remove(path: string): Promise<void> {
    await this.#put(path, undefined)
  }

  async #put(path: string, bytes: Uint8Array | undefined): Promise<void> {
    await this.#leaving.get(path)?.catch((cause: unknown) => {
      const text = `${path} is unreadable and will not be overwritten: ${shortReasonOf(cause)}`
      throw new CodedError('unavailable', text, { cause })
    })
    const file = this.#files.get(path) ?? new LatestFile(this.disk, path)
    this.#files.set(path, file)
    try {
      await file.put(bytes)
    } finally {
      if (file.isIdle) this.#files.delete(path)
    }
  }
}
