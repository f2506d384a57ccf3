// Implements restic's locks. Backups and restores share a repository, and pruning needs it alone.
//
// A lock is stale if an earlier job of this node left it, or if it has not been renewed for 30 minutes
// by the store's clock. A writer removes a stale lock that is in its way. A holder that was merely
// slow therefore notices the loss by checking that its file still exists.
//
// A full store accepts no lock from any process, and only pruning can make room. An exclusive lock
// then starts without its file. Until that file fits, each `confirm` checks that the store still
// refuses it, that no other lock exists, and that no snapshot has been added.

import { readFile } from 'node:fs/promises'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { formatTime, minuteMs } from '../../../core/base/time.ts'
import { count, flag, shown, struct, text, withDefault } from '../../../net/wire/check.ts'
import type { StoredFile } from '../contracts.ts'
import { idOf } from './keys.ts'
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

interface Holder {
  readonly exclusive: boolean
  readonly hostname: string
  readonly username: string
  readonly pid: number
}

const readHolder = struct<Holder>('lock', {
  exclusive: withDefault(flag, false),
  hostname: withDefault(shown(256), ''),
  username: withDefault(text(256), ''),
  pid: withDefault(count(), 0),
})

export class Lock {
  readonly repository: Repository
  readonly #mode: Mode
  readonly #owned: { close(): void }[] = []
  #name: string | undefined
  #writtenAtMs = 0
  /** The snapshots that existed when an exclusive lock started without its file. */
  #snapshots: ReadonlySet<string> | undefined

  constructor(repository: Repository, mode: Mode) {
    this.repository = repository
    this.#mode = mode
  }

  get isWritten(): boolean {
    return this.#name !== undefined
  }

  /** Throws `conflict`. Call `close` in any case. */
  async acquire(): Promise<void> {
    // An exclusive lock that cannot be removed would block restic, so this tests the permission.
    if (this.#mode === 'exclusive') await this.repository.store.remove('locks/probe')
    await this.#checkOthers()
    await this.#take()
  }

  /** Renews the lock if that is due. Call this regularly. Throws `conflict`. */
  async renew(): Promise<void> {
    const old = this.#name
    if (old === undefined || this.repository.clock.steadyMs() - this.#writtenAtMs < renewMs) return
    await this.#write()
    await this.#checkExists(old)
    await this.#release(old).catch(ignoreRefusal)
  }

  /** Call this before a step that is safe only under the lock. Throws `conflict`. */
  async confirm(): Promise<void> {
    await this.renew()
    if (this.#name !== undefined) await this.#checkExists(this.#name)
    else if (this.#mode === 'exclusive') await this.#take()
  }

  /** Closes `resource` together with the lock. */
  own<T extends { close(): void }>(resource: T): T {
    this.#owned.push(resource)
    return resource
  }

  async close(): Promise<void> {
    for (const resource of this.#owned.splice(0)) resource.close()
    // A lock that cannot be removed becomes stale, so the failure must not hide the job's result.
    if (this.#name !== undefined) await this.#release(this.#name).catch(() => {})
  }

  /** Removes the locks that the earlier jobs of this node have left. */
  async removeEarlier(): Promise<void> {
    for (const { name, sizeBytes } of await listFiles(this.repository.store, 'locks')) {
      if (name === this.#name || sizeBytes === 0) continue
      // Another holder may have removed its lock since the listing.
      const holder = await readJsonFile(this.repository, name, readHolder).catch(() => undefined)
      if (holder?.username === this.#username) await this.#release(name)
    }
  }

  get #username(): string {
    return `skep-${this.repository.nodeId}`
  }

  async #take(): Promise<void> {
    await this.#write().catch((error: unknown) => {
      if (this.#mode === 'read') ignoreRefusal(error)
      else if (this.#mode === 'append' || !hasCode(error, 'disk-full')) throw error
    })
    // Of two processes that lock at the same time, at least one now sees the other's file.
    await this.#checkOthers()
    if (this.#mode !== 'exclusive' || (this.isWritten && this.#snapshots === undefined)) return
    const ids = (await listFiles(this.repository.store, 'snapshots')).map(({ id }) => id)
    this.#snapshots ??= new Set(ids)
    if (ids.every((id) => this.#snapshots?.has(id))) return
    throw new CodedError('conflict', 'another process has just added a backup; try again')
  }

  /** Empties a lock that the store forbids deleting, because restic and Skep ignore empty locks. */
  async #release(name: string): Promise<void> {
    const { store } = this.repository
    if (!(await removeIfAllowed(store, name))) await store.write(name, new Uint8Array(0))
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
    const files = await this.repository.store.list('locks')
    if (files.some((file) => file.name === name && file.sizeBytes > 0)) return
    throw new CodedError('conflict', "another process removed this job's lock; try again")
  }

  async #checkOthers(): Promise<void> {
    const { store } = this.repository
    for (const file of await listFiles(store, 'locks')) {
      const { name } = file
      if (name === this.#name || file.sizeBytes === 0) continue
      let holder: Holder | undefined
      try {
        holder = await readJsonFile(this.repository, name, readHolder)
      } catch (error) {
        if (!hasCode(error, 'not-found', 'damaged-data')) throw error
        // The holder may have renewed its lock under a name that is not in this listing.
        const isListed = (await store.list('locks')).some((each) => each.name === name)
        if (!isListed) return this.#checkOthers()
        if (error.code === 'not-found') continue
      }
      if (holder?.username !== this.#username) {
        if (holder?.exclusive === false && this.#mode !== 'exclusive') continue
        if (!(await this.#isStale(file, holder))) {
          throw lockedBy(holder ? `a process on ${holder.hostname}` : `the damaged file ${name}`)
        }
      }
      if (this.#mode === 'exclusive') await store.remove(name)
      if (this.#mode === 'append') await this.#release(name).catch(ignoreRefusal)
    }
  }

  async #isStale({ modifiedMs }: StoredFile, holder: Holder | undefined): Promise<boolean> {
    // A local directory has this machine's clock, which may have been stepped while restic runs.
    if (holder?.hostname === this.repository.hostname) {
      const program = await readFile(`/proc/${holder.pid}/comm`, 'utf8').catch(() => '')
      if (program.startsWith('restic')) return false
    }
    const storeMs = await this.#readStoreClock()
    // A reader removes nothing and checks every hash, so a wrong clock can only fail its own job.
    const nowMs = storeMs ?? (this.#mode === 'read' ? this.repository.clock.nowMs() : undefined)
    return nowMs !== undefined && modifiedMs !== undefined && nowMs - modifiedMs > staleMs
  }

  /** Returns the modification time of a new, empty lock, which usually fits even on a full disk. */
  async #readStoreClock(): Promise<number | undefined> {
    const { store, clock } = this.repository
    const name = `locks/${idOf(clock.randomBytes(32))}`
    await store.write(name, new Uint8Array(0)).catch(ignoreRefusal)
    const probe = (await store.list('locks')).find((file) => file.name === name)
    if (probe !== undefined) await removeIfAllowed(store, name)
    return probe?.modifiedMs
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

function ignoreRefusal(error: unknown): void {
  if (!hasCode(error, 'disk-full', 'permission-denied')) throw error
}

function lockedBy(holder: string): CodedError {
  const remedy = 'try again later, or run "restic unlock --remove-all" if no process is using it'
  return new CodedError('conflict', `the repository is locked by ${holder}; ${remedy}`)
}
