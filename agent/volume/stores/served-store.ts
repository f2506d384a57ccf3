// Carries out the requests of one stream on the node that serves a backup target (SKEP_NODE). A worker may
// be lost or faulty, so it cannot replace a file, delete one immediately, or fill the disk.

import type { StatsFs } from 'node:fs'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { dayMs } from '../../../core/base/time.ts'
import type { BackupTarget } from '../../../core/object/volume/backup-target.ts'
import { formatBytes } from '../../../core/status/wording.ts'
import { encode } from '../../../net/wire/codec.ts'
import type { Clock } from '../../base/clock.ts'
import { accessPath } from '../../base/path-process.ts'
import type { DirectStore, DiskSize, FileContents } from '../contracts.ts'
import { spaceOf } from '../files/free-space.ts'
import { expireDeleted, putBackDeleted, setAside } from './deleted-files.ts'
import { openDirectoryStore } from './directory-store.ts'
import { openDirectStore } from './open-store.ts'
import type { ReceivedFile } from './received-file.ts'
import type { StoreRequest } from './remote-store.ts'
import { pathBelow } from './store-files.ts'

export interface Access extends Pick<BackupTarget, 'location'> {
  /** The repositories of a worker. Without them, the node may do anything at the target. */
  readonly repositories?: readonly string[] | undefined
  /** The start of the ID of a backup that a user is deleting, whose snapshot must not return. */
  readonly forgottenId?: string | undefined
}

/** The bytes that one worker has written since a time. */
export interface Usage {
  sinceMs: number
  bytes: number
}

const id = '[\\da-f]{64}'
const keyFile = new RegExp(`^(config|keys/${id})$`)
const dataFile = new RegExp(`^(snapshots|index|data/[\\da-f]{2})/${id}$`)
const noteFile = new RegExp(`^(locks|damaged|checked)/(${id}|probe)$`)
/** ext4 has one inode for this many bytes, so even an empty file uses this much of a disk. */
const inodeBytes = 16 * 1024
const usageMs = 7 * dayMs

export class ServedStore {
  readonly #location: Access['location']
  readonly #store: DirectStore
  readonly #clock: Clock
  readonly #usage: Usage
  readonly #pruned = new Set<string>()

  constructor({ location }: Access, options: { readonly clock: Clock; readonly usage: Usage }) {
    this.#location = location
    this.#store = openDirectStore({ location }, '', options.clock)
    this.#clock = options.clock
    this.#usage = options.usage
  }

  /** `file` has the contents of a write, and receives those of a read from a directory. */
  async answer(request: StoreRequest, file: ReceivedFile, access: Access): Promise<FileContents> {
    const { type, repository, name, range } = request
    const [store, location] = [this.#store, this.#location]
    const path = pathBelow('', repository, name)
    const isLimited = access.repositories !== undefined
    if (type === 'read' && location.type === 'directory') {
      const length = await openDirectoryStore(location.path, '').readInto(file.fd, path, range)
      return { fd: file.fd, length }
    }
    if (type === 'read') return await store.read(path, range)
    if (type === 'list') {
      const start = repository === '' ? 0 : repository.length + 1
      const files = await store.list(path)
      return encode(files.map((each) => ({ ...each, name: each.name.slice(start) })))
    }
    if (isLimited) await this.#check(request, file)
    const isFinal =
      !isLimited ||
      !dataFile.test(name) ||
      (access.forgottenId && name.startsWith(`snapshots/${access.forgottenId}`))
    if (type === 'write') await store.write(path, file)
    else if (isFinal) await store.remove(path)
    else await setAside(store, repository, name, this.#clock.nowMs())
    // Every job that applies the retention begins with this removal (../restic/lock.ts).
    if (name === 'locks/probe' && isLimited) this.#pruned.add(repository)
    else if (name === 'locks/probe') await putBackDeleted(store, repository)
    return new Uint8Array(0)
  }

  /** Removes the expired files after the job, which would time out if it had to wait for that. */
  async close(): Promise<void> {
    try {
      for (const each of this.#pruned) await expireDeleted(this.#store, each, this.#clock.nowMs())
    } finally {
      await this.#store.close()
    }
  }

  /** Throws `permission-denied` if a worker's write or removal could damage an existing backup. */
  async #check({ type, repository, name }: StoreRequest, file: ReceivedFile): Promise<void> {
    const isAllowed = keyFile.test(name)
      ? !(await this.#exists(`${repository}/config`))
      : noteFile.test(name) ||
        (dataFile.test(name) && (type === 'remove' || name.endsWith(file.digest)))
    if (!isAllowed) {
      const text = `a worker may not ${type} ${JSON.stringify(name)} in the repository ${repository}`
      throw new CodedError('permission-denied', text)
    }
    if (type === 'write') await this.#checkRoom(file.length)
  }

  async #exists(path: string): Promise<boolean> {
    try {
      await this.#store.read(path, { offset: 0, sizeBytes: 1 })
      return true
    } catch (error) {
      if (hasCode(error, 'not-found')) return false
      throw error
    }
  }

  /**
   * Throws `disk-full` unless the disk keeps its reserve. A worker must also leave as much room as it has written
   * this week, up to a tenth of the disk, so that the other workers can go on when one of them never stops.
   */
  async #checkRoom(length: number): Promise<void> {
    const [{ type, path }, usage, nowMs] = [this.#location, this.#usage, this.#clock.steadyMs()]
    // The write reports a missing directory.
    const asking = type === 'directory' ? accessPath('statfs', [path]) : this.#store.measure?.()
    const disk: (DiskSize & Partial<StatsFs>) | undefined = await asking?.catch(() => undefined)
    if (!disk || disk.blocks === 0) return
    if (nowMs - usage.sinceMs > usageMs) Object.assign(usage, { sinceMs: nowMs, bytes: 0 })
    const { freeBytes, reserveBytes } = spaceOf(disk)
    const roomBytes = Math.min(freeBytes, disk.files ? (disk.ffree ?? 0) * inodeBytes : Infinity)
    const keptBytes = reserveBytes + Math.min(usage.bytes, (disk.blocks * disk.bsize) / 10)
    if (roomBytes - length < keptBytes) {
      const text = `the disk of ${path} is nearly full: it has room for ${formatBytes(roomBytes)}, and keeps ${formatBytes(keptBytes)} for its node and for other nodes' backups; free space there`
      throw new CodedError('disk-full', text)
    }
    usage.bytes += Math.max(length, inodeBytes)
  }
}
