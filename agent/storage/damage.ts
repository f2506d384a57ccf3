// Handles files that cannot be read because they are empty, truncated, written by a newer agent or
// on a failing disk. Such a file is never deleted or overwritten. It is renamed, and the agent
// continues without it:
//
//   networks.json --> networks.json.damaged     logs an error and adds a warning to `agent info`
//
// The warning persists across restarts until the operator removes or restores the renamed file.

import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import type { Finding } from '../../core/object/node.ts'
import { inBackground } from '../base/async-files.ts'
import type { Disk } from './disk.ts'
import { LatestFile, parentOf, readWholeNow } from './files.ts'

/**
 * Reports whether an error means that a file is unreadable, because of either its contents or the
 * disk.
 */
export function isUnreadable(error: unknown): boolean {
  if (hasCode(error, 'damaged-data', 'not-supported', 'too-large')) return true
  const call = error instanceof Error && 'syscall' in error ? error.syscall : undefined
  return ['open', 'read', 'fstat', 'scandir'].includes(String(call))
}

/**
 * Returns an error's description. If the error's message suggests a remedy, the remedy is left out.
 */
export function reasonWithoutRemedy(error: unknown): string {
  const reason = error instanceof CodedError ? error.detail['reason'] : undefined
  return typeof reason === 'string' ? reason : reasonOf(error)
}

/** A file that could not be read. */
export interface Damage {
  readonly path: string
  readonly reason: string
  /** The advice for the operator, as a sentence without a final period. */
  readonly remedy: string
  /**
   * Set if the damage keeps the node from performing its role in the cluster. `agent status` reports
   * that consequence for as long as it lasts, so the damage needs no finding of its own.
   */
  readonly isOfRole?: true
}

interface SetAsideFile {
  /**
   * The path to which the damaged file was renamed. The warning about the file disappears once
   * nothing exists at this path.
   */
  readonly path: string
  readonly text: string
}

export interface DamagesOptions {
  readonly disk: Disk
  readonly log: Log
  /**
   * The path of the file that stores the list of renamed files. If this option is absent, the list
   * is kept only in memory.
   */
  readonly recordPath?: string
}

const mark = '.damaged'
/** The maximum number of damaged copies of one file that are kept. */
const copiesMax = 1_000

export class Damages {
  readonly #options: DamagesOptions
  readonly #record: LatestFile | undefined
  #setAside: readonly SetAsideFile[] = []
  /**
   * Warnings about files that were not renamed. These warnings are not saved, because the agent
   * finds the same files again when it next starts.
   */
  readonly #unmoved = new Map<string, { readonly isFinding: boolean }>()

  constructor(options: DamagesOptions) {
    const { disk, recordPath } = options
    this.#options = options
    if (recordPath === undefined) return
    this.#record = new LatestFile(disk, recordPath)
    try {
      const bytes = readWholeNow(disk, recordPath)
      if (bytes !== undefined)
        this.#setAside = readRecord(JSON.parse(Buffer.from(bytes).toString()))
    } catch (error) {
      options.log('warn', 'storage.unreadable', { path: recordPath, reason: reasonOf(error) })
    }
  }

  /**
   * Reports an unreadable file without renaming it. Use this for files that will not be
   * overwritten. The level `warn` means that the operator does not have to act.
   */
  report({ path, reason, remedy, isOfRole }: Damage, level: 'error' | 'warn' = 'error'): void {
    this.#options.log(level, 'storage.unreadable', { path, reason, remedy })
    const text = `${path} cannot be read (${reason}): ${remedy}`
    this.#unmoved.set(text, { isFinding: level === 'error' && isOfRole !== true })
  }

  /**
   * Renames a damaged file, either within its directory or into the directory given as `into`. On
   * failure it rejects with the disk's error, and the caller must then not overwrite the file.
   */
  async setAside({ path, reason, remedy }: Damage, into?: string): Promise<void> {
    const { disk, log } = this.#options
    const directory = into ?? parentOf(path)
    try {
      if (into !== undefined) await disk.makeDirectory(into)
      const taken = new Set(await disk.list(directory))
      const now = `${directory}/${freeName(nameOf(path), taken)}`
      await disk.rename(path, now)
      await disk.syncDirectory(directory)
      log('error', 'storage.unreadable', { path, reason, now, remedy })
      const text = `${path} could not be read (${reason}) and was renamed to ${now}: ${remedy}`
      this.#setAside = [...this.#setAside.filter((each) => each.path !== now), { path: now, text }]
    } catch (error) {
      // The file has already been removed.
      if (codeOf(error) === 'ENOENT') return
      this.report({
        path,
        reason: `${reason}; it could not be renamed either: ${reasonOf(error)}`,
        remedy,
      })
      throw error
    }
    await this.#record?.put(Buffer.from(JSON.stringify(this.#setAside))).catch((error: unknown) => {
      log('warn', 'storage.damage-not-noted', { path, reason: reasonOf(error) })
    })
  }

  /** Returns the current warnings for the operator. */
  texts(): readonly string[] {
    return [...this.#present().map(({ text }) => text), ...this.#unmoved.keys()]
  }

  /** Returns the damaged files that `agent status` reports as problems. */
  findings(): readonly Finding[] {
    const fault = (text: string, remedy: string): Finding => ({ level: 'fault', text, remedy })
    const unmoved = [...this.#unmoved].filter(([, { isFinding }]) => isFinding)
    return [
      ...this.#present().map(({ path, text }) =>
        fault(text, `follow this advice, and then delete ${path} to clear the problem`),
      ),
      ...unmoved.map(([text]) =>
        fault(text, 'follow this advice, and then restart the agent to clear the problem'),
      ),
    ]
  }

  /** Returns the renamed files, and checks in the background whether the operator has removed any. */
  #present(): readonly SetAsideFile[] {
    if (this.#setAside.length > 0) void this.refresh()
    return this.#setAside
  }

  /** Forgets the renamed files that no longer exist. */
  readonly refresh = inBackground(async () => {
    for (const file of this.#setAside) {
      const names = await this.#options.disk.list(parentOf(file.path))
      if (names.includes(nameOf(file.path))) continue
      this.#setAside = this.#setAside.filter((each) => each !== file)
    }
  })
}

function nameOf(path: string): string {
  return path.slice(path.lastIndexOf('/') + 1)
}

function freeName(name: string, taken: ReadonlySet<string>): string {
  for (let number = 1; number <= copiesMax; number++) {
    const next = `${name}${mark}${number === 1 ? '' : `-${number}`}`
    if (!taken.has(next)) return next
  }
  throw new Error(`${copiesMax} copies of ${name}${mark} already exist`)
}

function readRecord(value: unknown): readonly SetAsideFile[] {
  const isEntry = (file: Partial<SetAsideFile> | null): file is SetAsideFile =>
    typeof file?.path === 'string' && typeof file.text === 'string'
  if (Array.isArray(value) && value.every(isEntry)) return value
  throw new Error('the file does not contain a list of files')
}
