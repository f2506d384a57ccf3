// Worker store: the assignments of this node on its disk, so that it goes on with them when it starts
// and no manager is there. Sealed under keys derived from the node's storage key; written a little after
// they change, since a power cut in that second only means to start from what was before.
//
//   assignments   the tasks                                  often written
//   files         the secrets and configs that they need     only when there are others
//   overlay       the overlay networks that they are on      only when something there has changed
//   mesh          who answers on published ports             the same, and at most twice a minute
//   sites         host names with their certificates         only when they are others; no file without any
//
// What the cluster forbids to keep is not among the files: such tasks wait for a manager. What cannot be
// read is set aside; the managers send it again.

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
import { deriveKey } from '../../net/secure/crypto.ts'
import type { Clock } from '../base/clock.ts'
import { Damages, faultOf } from './damage.ts'
import type { Disk } from './disk.ts'
import { loadState, parentOf, saveState } from './files.ts'

export interface WorkerStoreOptions {
  readonly disk: Disk
  /** The worker's folder of the state folder. */
  readonly directory: string
  /** One of the node's keys; what was stored is lost with it. */
  readonly storageKey: Uint8Array
  readonly clock: Clock
  readonly log: Log
  /** Reports what cannot be read; absent: it stands in the log only. */
  readonly damages?: Damages
}

/** What a node must not forget. */
export interface StoredWorkerMemory {
  readonly tasks: readonly Task[]
  /** Secrets and configs that may be kept. */
  readonly files: readonly StoredFile[]
  /** The same object while nothing of it has changed. */
  readonly overlay: OverlayState
  /** The same object while nothing of it has changed. */
  readonly mesh: MeshChange
  /** The same; absent: no host name. */
  readonly sites?: SiteState
}

interface StoredFile {
  readonly id: SecretId | ConfigId
  readonly data: Uint8Array
  readonly isTemplate?: boolean
  readonly isOffline: boolean
}

export interface WorkerStore {
  /** What was stored last; nothing of what cannot be read. */
  readonly load: () => Promise<StoredWorkerMemory>
  /** Stores these after a while; the newest of several calls counts. */
  readonly store: (memory: StoredWorkerMemory) => void
  /** Stores what waits now; what finds no room is tried again by itself. */
  readonly flush: () => Promise<void>
  /** The same, and nothing afterwards. */
  readonly close: () => Promise<void>
}

const delayMs = 1_000
/** Until what could not be stored is tried again: the disk may hold more than it may now. */
const retryMs = 10_000
/** It changes with every task of the cluster, and is only a start's first guess. */
const meshDelayMs = 30_000

/** A store in `folder`. */
export function createWorkerStore(options: WorkerStoreOptions): WorkerStore {
  return new DiskWorkerStore(options)
}

class DiskWorkerStore implements WorkerStore {
  readonly #clock: Clock
  readonly #log: Log
  readonly #parts: ReturnType<typeof partsOf>
  /** Writes follow each other. */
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
      ...defined({ sites }),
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

  async #save({ tasks, files, overlay, sites }: StoredWorkerMemory): Promise<void> {
    // First: a task whose files are not there only waits.
    await this.#parts.files.save(files)
    await this.#parts.overlay.save(overlay)
    await this.#parts.tasks.save(tasks)
    // Last, for it may be the largest: where it finds no room the tasks have theirs.
    await (sites === undefined ? this.#parts.sites.remove() : this.#parts.sites.save(sites))
  }

  #writeMesh(): Promise<void> {
    this.#cancelMesh?.()
    this.#cancelMesh = undefined
    const mesh = this.#mesh
    if (mesh === undefined) return this.#last
    this.#last = this.#last
      .then(() => this.#parts.mesh.save(mesh))
      .catch((error: unknown) => this.#log('error', 'mesh.not-stored', { error: reasonOf(error) }))
    return this.#last
  }
}

/** The files, and how what they hold is written and read. */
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
      // The bytes of a file never change.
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
        // It throws for what is none.
        applyMesh(emptyMesh, mesh, true)
        return mesh
      },
      isSame: (one, other) => one === other,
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
  /** Throws for what is no such value. */
  readonly decode: (stored: unknown) => T
  readonly isSame: (one: T, other: T) => boolean
}

interface PartPlace {
  readonly disk: Disk
  readonly path: string
  readonly key: Uint8Array
  readonly damages: Damages
}

/** One file of the store; it is written when its value has changed. */
class StoredPart<T> {
  readonly #format: PartFormat<T>
  readonly #place: PartPlace
  /** What is on the disk; undefined: not known. */
  #stored: T | undefined
  /** It could neither be read nor set aside. */
  #isStuck = false
  /** It is known that there is no file. */
  #isAbsent = false

  constructor(format: PartFormat<T>, place: PartPlace) {
    this.#format = format
    this.#place = place
  }

  /** Undefined if it is not there, or cannot be read. */
  async load(): Promise<T | undefined> {
    const { disk, path, key, damages } = this.#place
    try {
      const file = await loadState(disk, path, key)
      this.#isAbsent = file.type === 'absent'
      if (file.type === 'absent') return undefined
      if (file.type === 'sealed') throw new Error('it was sealed under another key')
      this.#stored = this.#format.decode(file.value)
      return this.#stored
    } catch (error) {
      const remedy = 'a manager tells it again; until one is reached, what ends here stays down'
      await damages.setAside({ path, reason: faultOf(error), remedy }).catch(() => {
        this.#isStuck = true
      })
      return undefined
    }
  }

  async save(value: T): Promise<void> {
    const { disk, path, key } = this.#place
    if (this.#stored !== undefined && this.#format.isSame(value, this.#stored)) return
    this.#stored = undefined
    this.#isAbsent = false
    if (this.#isStuck) throw new Error(`${path} cannot be read, and is not written over`)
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
