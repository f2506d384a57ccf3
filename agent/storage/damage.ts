// Damage: files that cannot be read (empty, cut off, of a newer agent, a disk that fails). None is ever
// deleted or written over. It gets a name that says what it is, and the agent goes on without it:
//
//   networks.json --> networks.json.damaged     an error in the log; a warning in `agent info`
//
// The warning stays, also after a restart, until somebody has taken the file away or put it back.

import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import type { Disk } from './disk.ts'
import { LatestFile, parentOf, readWholeNow } from './files.ts'

/** True for an error of reading: of what a file holds, or of the disk below it. */
export function isUnreadable(error: unknown): boolean {
  if (hasCode(error, 'damaged-data', 'not-supported', 'too-large')) return true
  const call = error instanceof Error && 'syscall' in error ? error.syscall : undefined
  return ['open', 'read', 'fstat', 'scandir'].includes(String(call))
}

/** What is wrong, without the remedy of an error that has one. */
export function faultOf(error: unknown): string {
  const reason = error instanceof CodedError ? error.detail['reason'] : undefined
  return typeof reason === 'string' ? reason : reasonOf(error)
}

/** What could not be read. */
export interface Damage {
  readonly path: string
  readonly reason: string
  /** What somebody can do, or has to: a sentence without its full stop. */
  readonly remedy: string
}

interface SetAsideFile {
  /** Where it is now. Once it is not there any more, it is not reported either. */
  readonly path: string
  readonly text: string
}

export interface DamagesOptions {
  readonly disk: Disk
  readonly log: Log
  /** The file that lists what was set aside; absent: that is forgotten with this process. */
  readonly recordPath?: string
}

const mark = '.damaged'
/** Of one file: somebody should have looked by then. */
const copiesMax = 1_000

export class Damages {
  readonly #options: DamagesOptions
  readonly #record: LatestFile | undefined
  #setAside: readonly SetAsideFile[] = []
  /** Of what was left where it is: the next start finds it again. */
  readonly #standing = new Set<string>()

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
      options.log('error', 'storage.unreadable', { path: recordPath, reason: reasonOf(error) })
    }
  }

  /** What cannot be read and stays where it is, for nobody writes there. */
  report({ path, reason, remedy }: Damage): void {
    this.#options.log('error', 'storage.unreadable', { path, reason, remedy })
    this.#standing.add(`${path} cannot be read (${reason}): ${remedy}`)
  }

  /**
   * Gives it another name, beside it or in the folder `into`. Rejects with what the disk says when it cannot:
   * then nothing may be written in its place.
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
      const text = `${path} could not be read (${reason}) and is ${now} now: ${remedy}`
      this.#setAside = [...this.#present(), { path: now, text }]
    } catch (error) {
      // Somebody else has taken it away.
      if (codeOf(error) === 'ENOENT') return
      this.report({ path, reason: `${reason}; nor set aside: ${reasonOf(error)}`, remedy })
      throw error
    }
    await this.#record?.put(Buffer.from(JSON.stringify(this.#setAside))).catch((error: unknown) => {
      log('warn', 'storage.damage-not-noted', { path, reason: reasonOf(error) })
    })
  }

  /** For people: what there is of it now. */
  texts(): readonly string[] {
    return [...this.#present().map(({ text }) => text), ...this.#standing]
  }

  #present(): readonly SetAsideFile[] {
    const { disk } = this.#options
    return this.#setAside.filter(({ path }) => {
      try {
        return disk.listNow(parentOf(path)).includes(nameOf(path))
      } catch {
        return true
      }
    })
  }
}

function nameOf(path: string): string {
  return path.slice(path.lastIndexOf('/') + 1)
}

function freeName(name: string, taken: ReadonlySet<string>): string {
  for (let number = 1; number <= copiesMax; number++) {
    const next = `${name}${mark}${number === 1 ? '' : `-${number}`}`
    if (!taken.has(next)) return next
  }
  throw new Error(`there are ${copiesMax} of ${name}${mark} already`)
}

function readRecord(value: unknown): readonly SetAsideFile[] {
  const isEntry = (file: Partial<SetAsideFile> | null): file is SetAsideFile =>
    typeof file?.path === 'string' && typeof file.text === 'string'
  if (Array.isArray(value) && value.every(isEntry)) return value
  throw new Error('it is no list of files')
}
