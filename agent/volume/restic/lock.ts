// Implements restic's locks. Backups and restores share a repository, and pruning needs it alone.
//
// A lock is stale if it has not been renewed for 30 minutes, or if an earlier job of this node left
// it. A writer removes a stale lock before it proceeds, as "restic unlock" does. A holder that was
// merely slow therefore notices the loss by checking that its file still exists.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { formatTime, minuteMs, parseTime } from '../../../core/base/time.ts'
import { flag, shown, struct, text, withDefault } from '../../../net/wire/check.ts'
import {
  listFiles,
  type Repository,
  readJsonFile,
  removeIfAllowed,
  writeJsonFile,
} from './repository.ts'

/** `read` is a shared lock that is omitted if the store is full or read-only. */
type Mode = 'read' | 'append' | 'exclusive'

const renewMs = 5 * minuteMs
const staleMs = 30 * minuteMs

const readLock = struct<{ time: string; exclusive: boolean; hostname: string; username: string }>(
  'lock',
  {
    time: text(64),
    exclusive: withDefault(flag, false),
    hostname: withDefault(shown(256), ''),
    username: withDefault(text(256), ''),
  },
)

export class Lock {
  readonly repository: Repository
  readonly #mode: Mode
  #name: string | undefined
  #writtenAtMs = 0

  constructor(repository: Repository, mode: Mode) {
    this.repository = repository
    this.#mode = mode
  }

  /** Throws `conflict`. Call `close` in any case. */
  async acquire(): Promise<void> {
    await this.#checkOthers()
    try {
      await this.#write()
    } catch (error) {
      if (this.#mode !== 'read' || !hasCode(error, 'disk-full', 'permission-denied')) throw error
    }
    // Of two processes that lock at the same time, at least one now sees the other's file.
    await this.#checkOthers()
  }

  /** Renews the lock if that is due. Call this regularly. Throws `conflict`. */
  async renew(): Promise<void> {
    const old = this.#name
    if (old === undefined || this.repository.clock.steadyMs() - this.#writtenAtMs < renewMs) return
    await this.#write()
    await this.#checkExists(old)
    await removeIfAllowed(this.repository.store, old)
  }

  /** Call this before a step that is safe only under the lock. Throws `conflict`. */
  async confirm(): Promise<void> {
    await this.renew()
    if (this.#name !== undefined) await this.#checkExists(this.#name)
  }

  async close(): Promise<void> {
    // A lock that cannot be removed becomes stale, so the failure must not hide the job's result.
    if (this.#name !== undefined) await this.repository.store.remove(this.#name).catch(() => {})
  }

  get #username(): string {
    return `skep-${this.repository.nodeId}`
  }

  async #write(): Promise<void> {
    const { clock, hostname } = this.repository
    const id = await writeJsonFile(this.repository, 'locks', {
      time: formatTime(clock.nowMs()),
      exclusive: this.#mode === 'exclusive',
      hostname,
      username: this.#username,
      pid: process.pid,
    })
    this.#name = `locks/${id}`
    this.#writtenAtMs = clock.steadyMs()
  }

  async #checkExists(name: string): Promise<void> {
    if ((await this.repository.store.list('locks')).some((file) => file.name === name)) return
    throw new CodedError('conflict', "another process removed this job's lock; try again")
  }

  async #checkOthers(): Promise<void> {
    const { store, clock } = this.repository
    const nowMs = clock.nowMs()
    for (const { name, sizeBytes } of await listFiles(store, 'locks')) {
      // Restic also ignores empty files, which some stores leave after a failed upload.
      if (name === this.#name || sizeBytes === 0) continue
      const lock = await readJsonFile(this.repository, name, readLock).catch((error: unknown) => {
        if (hasCode(error, 'damaged-data')) throw lockedBy(`the damaged file ${name}`)
        if (!hasCode(error, 'not-found')) throw error
      })
      // The holder may have renewed its lock under a name that is not in this listing.
      if (lock === undefined) {
        if ((await store.list('locks')).some((file) => file.name === name)) continue
        return this.#checkOthers()
      }
      if (lock.username === this.#username || nowMs - (parseTime(lock.time) ?? 0) > staleMs) {
        // An exclusive lock that cannot be removed would block restic permanently.
        if (this.#mode === 'exclusive') await store.remove(name)
        if (this.#mode === 'append') await removeIfAllowed(store, name)
      } else if (lock.exclusive || this.#mode === 'exclusive') {
        throw lockedBy(`a process on ${lock.hostname}`)
      }
    }
  }
}

export async function withLock<T>(
  repository: Repository,
  mode: Mode,
  work: (lock: Lock) => Promise<T>,
): Promise<T> {
  const lock = new Lock(repository, mode)
  try {
    await lock.acquire()
    return await work(lock)
  } finally {
    await lock.close()
  }
}

function lockedBy(holder: string): CodedError {
  const remedy = 'try again later, or run "restic unlock --remove-all" if no process is using it'
  return new CodedError('conflict', `the repository is locked by ${holder}; ${remedy}`)
}
