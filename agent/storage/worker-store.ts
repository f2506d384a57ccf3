// Stores this node's assignments on disk, so that the node can run its tasks after a restart
// without a manager. The files are encrypted with keys derived from the node's storage key. Writes
// are delayed by a second. If the power fails during that second, the node simply starts from the
// previously saved state.
//
//   assignments   the tasks                             written often
//   files         the secrets and configs they need     written when the set changes
//   overlay       the overlay networks they are on      written when the networks change
//   mesh          the tasks behind published ports      written on changes, at most twice a minute
//   sites         host names and their certificates     written on changes; removed if there are none
//   storage       the orders for volume groups          written on changes; removed if there are none
//
// The cluster can forbid storing secrets on a worker's disk. Such secrets are omitted, so after a
// restart their tasks wait for a manager. An unreadable file is renamed, and the managers send its
// contents again.

import { defined } from '../../core/base/defined.ts'
import { equal } from '../../core/base/equal.ts'
import { reasonOf } from '../../core/base/error.ts'
import type { ConfigId, SecretId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { applyMesh, emptyMesh, type MeshChange, noMeshChange } from '../../core/dispatch/mesh.ts'
import {
  applyOverlay,
  emptyOverlay,
  noOverlayChange,
  type OverlayChange,
  type OverlayState,
  overlayOf,
} from '../../core/dispatch/overlay.ts'
import {
  applySites,
  noSites,
  type SiteChange,
  type SiteState,
  sitesOf,
} from '../../core/dispatch/sites.ts'
import type { Task } from '../../core/object/task.ts'
import type { StorageOrders } from '../../core/object/volume/storage-order.ts'
import { deriveKey } from '../../net/secure/crypto.ts'
import { ignoreAbsent } from '../base/async-files.ts'
import type { Clock } from '../base/clock.ts'
import { Damages, reasonWithoutRemedy } from './damage.ts'
import type { Disk } from './disk.ts'
import { loadState, parentOf, saveState } from './files.ts'

export interface WorkerStoreOptions {
  readonly disk: Disk
  /** The worker's subdirectory of the state directory. */
  readonly directory: string
  /** The node's storage key. The stored data cannot be read without it. */
  readonly storageKey: Uint8Array
  readonly clock: Clock
  readonly log: Log
  /** Reports unreadable files. By default they are only logged. */
  readonly damages?: Damages
}

/** The worker state that must survive a restart. */
export interface StoredWorkerMemory {
  readonly tasks: readonly Task[]
  /** The secrets and configs that may be stored on disk. */
  readonly files: readonly StoredFile[]
  /** The overlay state. Pass the same object while it is unchanged, to avoid a write. */
  readonly overlay: OverlayState
  /** The routing mesh state. Pass the same object while it is unchanged, to avoid a write. */
  readonly mesh: MeshChange
  /**
   * The host names that the cluster serves, if there are any. To avoid a disk write, pass the same
   * object as long as the host names are unchanged.
   */
  readonly sites?: SiteState
  /** The orders for volume groups, if there are any. */
  readonly storage?: StorageOrders
}

interface StoredFile {
  readonly id: SecretId | ConfigId
  readonly data: Uint8Array
  readonly isTemplate?: boolean
  readonly isOffline: boolean
}

export interface WorkerStore {
  /** Loads the stored state. An unreadable part is returned as empty. */
  readonly load: () => Promise<StoredWorkerMemory>
  /** Saves the state after a short delay. Only the latest call takes effect. */
  readonly store: (memory: StoredWorkerMemory) => void
  /** Saves pending changes now. A write that fails is retried automatically. */
  readonly flush: () => Promise<void>
  /** Saves pending changes and stops retrying. */
  readonly close: () => Promise<void>
}

const delayMs = 1_000
/**
 * The delay before a failed write is retried. A retry is needed because the old file may contain
 * data that must no longer be stored on disk.
 */
const retryMs = 10_000
/**
 * The delay before the routing mesh state is saved. The delay is long because that state changes
 * whenever any task in the cluster changes. An outdated copy is acceptable, because it serves only
 * as an initial guess at startup.
 */
const meshDelayMs = 30_000

/** Creates a store in `directory`. */
export function createWorkerStore(options: WorkerStoreOptions): WorkerStore {
  return new DiskWorkerStore(options)
}

class DiskWorkerStore implements WorkerStore {
  readonly #clock: Clock
  readonly #log: Log
  readonly #parts: ReturnType<typeof partsOf>
  /** Serializes the writes. */
  #last: Promise<void> = Promise.resolve()
  #waiting: StoredWorkerMemory | undefined
  #cancel: (() => void) | undefined
  #mesh: MeshChange | undefined
  #cancelMesh: (() => void) | undefined

  constructor(options: WorkerStoreOptions) {
    this.#clock = options.clock
    this.#log = options.log
    this.#parts = partsOf(options)
  }

  async load(): Promise<StoredWorkerMemory> {
    const { tasks, files, overlay, mesh } = this.#parts
    const sites = await this.#parts.sites.load()
    return {
      tasks: (await tasks.load()) ?? [],
      files: (await files.load()) ?? [],
      overlay: (await overlay.load()) ?? applyOverlay(emptyOverlay, noOverlayChange, true),
      mesh: (await mesh.load()) ?? noMeshChange,
      ...defined({ sites, storage: await this.#parts.storage.load() }),
    }
  }

  store(memory: StoredWorkerMemory): void {
    this.#waiting = memory
    this.#cancel ??= this.#clock.after(delayMs, () => void this.#write())
    if (memory.mesh === this.#mesh) return
    this.#mesh = memory.mesh
    this.#cancelMesh ??= this.#clock.after(meshDelayMs, () => void this.#writeMesh())
  }

  async flush(): Promise<void> {
    await this.#write()
    await this.#writeMesh()
  }

  async close(): Promise<void> {
    await this.flush()
    this.#cancel?.()
    this.#cancel = undefined
  }

  #write(): Promise<void> {
    this.#cancel?.()
    this.#cancel = undefined
    const memory = this.#waiting
    this.#waiting = undefined
    if (memory === undefined) return this.#last
    this.#last = this.#last
      .then(() => this.#save(memory))
      .catch((error: unknown) => {
        this.#log('error', 'assignments.not-stored', { error: reasonOf(error) })
        this.#waiting ??= memory
        this.#cancel ??= this.#clock.after(retryMs, () => void this.#write())
      })
    return this.#last
  }

  async #save({ tasks, files, overlay, sites, storage }: StoredWorkerMemory): Promise<void> {
    // Save the secrets and configs before the tasks, because a task cannot start while its secrets
    // or configs are missing.
    await this.#parts.files.save(files)
    await this.#parts.overlay.save(overlay)
    await this.#parts.tasks.save(tasks)
    await (storage === undefined ? this.#parts.storage.remove() : this.#parts.storage.save(storage))
    // Save the host names and certificates last. They may be the largest part, and must not take
    // the disk space that the tasks need.
    await (sites === undefined ? this.#parts.sites.remove() : this.#parts.sites.save(sites))
  }

  #writeMesh(): Promise<void> {
    this.#cancelMesh?.()
    this.#cancelMesh = undefined
    const mesh = this.#mesh
    if (mesh === undefined) return this.#last
    this.#last = this.#last
      .then(() => this.#parts.mesh.save(mesh))
      .catch((error: unknown) => this.#log('warn', 'mesh.not-stored', { error: reasonOf(error) }))
    return this.#last
  }
}

/** Returns the store's files, each with its encoder and decoder. */
function partsOf(options: WorkerStoreOptions) {
  const { disk, directory, storageKey, log, damages = new Damages({ disk, log }) } = options
  const part = <T>(name: string, format: PartFormat<T>): StoredPart<T> =>
    new StoredPart(format, {
      disk,
      damages,
      path: `${directory}/${name}`,
      key: deriveKey({ secret: storageKey, purpose: `skep worker ${name}` }),
    })
  return {
    tasks: part<readonly Task[]>('assignments', {
      encode: (tasks) => ({ tasks }),
      decode: (value) => listIn<Task>(value, 'tasks'),
      isSame: equal,
    }),
    files: part<readonly StoredFile[]>('files', {
      encode: (files) => ({ files }),
      decode: (value) => listIn<StoredFile>(value, 'files'),
      // Comparing IDs is enough, because the contents of a secret or config never change.
      isSame: (one, other) => idsOf(one) === idsOf(other),
    }),
    overlay: part<OverlayState>('overlay', {
      encode: (overlay) => ({ overlay: overlayOf(overlay) }),
      decode: (value) =>
        applyOverlay(emptyOverlay, (value as { overlay: OverlayChange }).overlay, true),
      isSame: (one, other) => one === other,
    }),
    mesh: part<MeshChange>('mesh', {
      encode: (mesh) => ({ mesh }),
      decode: (value) => {
        const { mesh } = value as { mesh: MeshChange }
        // This call validates the stored value by throwing if it is malformed.
        applyMesh(emptyMesh, mesh, true)
        return mesh
      },
      isSame: (one, other) => one === other,
    }),
    storage: part<StorageOrders>('storage', {
      encode: (orders) => orders,
      decode: (value) => ({
        groups: listIn(value, 'groups'),
        directories: listIn(value, 'directories'),
        ...(Object.hasOwn(Object(value), 'peers') && { peers: listIn(value, 'peers') }),
      }),
      isSame: equal,
    }),
    sites: part<SiteState>('sites', {
      encode: (sites) => ({ sites: sitesOf(sites) }),
      decode: (value) => applySites(noSites, (value as { sites: SiteChange }).sites),
      isSame: (one, other) => one === other,
    }),
  }
}

interface PartFormat<T> {
  readonly encode: (value: T) => unknown
  /** Throws if the stored value is invalid. */
  readonly decode: (stored: unknown) => T
  readonly isSame: (one: T, other: T) => boolean
}

interface PartPlace {
  readonly disk: Disk
  readonly path: string
  readonly key: Uint8Array
  readonly damages: Damages
}

/** One file of the store. It is written only when its value has changed, or when it has been deleted. */
class StoredPart<T> {
  readonly #format: PartFormat<T>
  readonly #place: PartPlace
  /** The value on disk, or undefined if it is unknown. */
  #stored: T | undefined
  /** True if the file could be neither read nor renamed. */
  #isStuck = false
  /** True if the file is known not to exist. */
  #isAbsent = false

  constructor(format: PartFormat<T>, place: PartPlace) {
    this.#format = format
    this.#place = place
  }

  /** Loads the value. Returns undefined if the file is missing or unreadable. */
  async load(): Promise<T | undefined> {
    const { disk, path, key, damages } = this.#place
    try {
      const file = await loadState(disk, path, key)
      this.#isAbsent = file.type === 'absent'
      if (file.type === 'absent') return undefined
      if (file.type === 'sealed') throw new Error('it was encrypted with a different key')
      this.#stored = this.#format.decode(file.value)
      return this.#stored
    } catch (error) {
      const remedy =
        'a manager will send this data again; until one is reachable, tasks that stop on this node are not restarted'
      await damages.setAside({ path, reason: reasonWithoutRemedy(error), remedy }).catch(() => {
        this.#isStuck = true
      })
      return undefined
    }
  }

  async save(value: T): Promise<void> {
    const { disk, path, key } = this.#place
    if (
      this.#stored !== undefined &&
      this.#format.isSame(value, this.#stored) &&
      (await isThere(disk, path))
    )
      return
    this.#stored = undefined
    this.#isAbsent = false
    if (this.#isStuck) throw new Error(`${path} is unreadable and will not be overwritten`)
    await disk.makeDirectory(parentOf(path))
    await saveState(disk, path, { value: this.#format.encode(value), key })
    this.#stored = value
  }

  async remove(): Promise<void> {
    if (this.#isAbsent || this.#isStuck) return
    this.#stored = undefined
    const { disk, path } = this.#place
    await disk.remove(path)
    await disk.syncDirectory(parentOf(path))
    this.#isAbsent = true
  }
}

async function isThere(disk: Disk, path: string): Promise<boolean> {
  const file = await disk.open(path, 'read').catch(ignoreAbsent)
  await file?.close()
  return file !== undefined
}

function listIn<T>(value: unknown, name: string): readonly T[] {
  const found = (value as Readonly<Record<string, unknown>>)[name]
  if (Array.isArray(found)) return found as readonly T[]
  throw new Error(`it has no ${name}`)
}

function idsOf(files: readonly StoredFile[]): string {
  return files
    .map(({ id }) => id)
    .sort()
    .join(' ')
}
