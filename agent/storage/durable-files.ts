// Small files of text that must outlive the power: read while the agent starts, and replaced whenever
// what they say has changed. One that cannot be read is set aside first (damage.ts).

import { CodedError, reasonOf, shortReasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Damages } from './damage.ts'
import { type Disk, isAbsent } from './disk.ts'
import { LatestFile, readWholeNow, replaceFiles } from './files.ts'

/** What a file is found to be. An error of reading is never "not there". */
export type Found<T> =
  | { readonly type: 'absent' }
  | { readonly type: 'value'; readonly value: T }
  /** `isUnread`: it may be whole, for it was the system that could not read it this time. */
  | { readonly type: 'damaged'; readonly reason: string; readonly isUnread: boolean }

/** From a file's text to its value; throws what is wrong with it. */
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
  /** Those that could not be read: nothing is written there before they are out of the way. */
  readonly #leaving = new Map<string, Promise<void>>()

  constructor({ disk, damages, log }: DurableFilesOptions) {
    this.disk = disk
    this.damages = damages
    this.#log = log
  }

  /** Names in a folder; undefined if it cannot be read: it is named then, and may have any. */
  list(directory: string): readonly string[] | undefined {
    try {
      return this.disk.listNow(directory)
    } catch (error) {
      if (isAbsent(error)) return []
      const remedy = 'what is in it is there again once it can be read and the agent was restarted'
      this.damages.report({ path: directory, reason: reasonOf(error), remedy })
      return undefined
    }
  }

  /** Looks only: what cannot be read stays where it is, and is the caller's to deal with. */
  look<T>(path: string, parse: Parse<T>): Found<T> {
    let bytes: Uint8Array | undefined
    try {
      bytes = readWholeNow(this.disk, path)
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

  /** What cannot be read is set aside; `remedy` says what somebody may do then. */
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

  /** New files of one folder, none of them without those before it. Throws disk-full. */
  async create(files: readonly (readonly [path: string, text: string])[]): Promise<void> {
    const encoded = files.map(([path, text]) => [path, Buffer.from(text)] as const)
    await replaceFiles(this.disk, encoded)
  }

  /** On the disk when it resolves. Throws disk-full; unavailable where an unreadable file is. */
  async write(path: string, text: string): Promise<void> {
    await this.#put(path, Buffer.from(text))
  }

  /** The same where nobody waits: a failure stands in the log. */
  writeSoon(path: string, text: string): void {
    this.write(path, text).catch((error: unknown) => {
      this.#log('warn', 'storage.not-written', { path, reason: reasonOf(error) })
    })
  }

  /** Gone from the disk when it resolves. Fine when it is not there. */
  async remove(path: string): Promise<void> {
    await this.#put(path, undefined)
  }

  async #put(path: string, bytes: Uint8Array | undefined): Promise<void> {
    await this.#leaving.get(path)?.catch((cause: unknown) => {
      const text = `${path} cannot be read, and is not written over: ${shortReasonOf(cause)}`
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
