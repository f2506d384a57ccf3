// Stores a worker's assignments on a node that may also be a manager with autolock enabled.
//
// With autolock, the disk holds only non-confidential data (core/dispatch/redact-task.ts), because
// the worker's key is stored on the same disk. The complete data is kept on a tmpfs until the
// machine shuts down. An agent that restarts in the locked state can therefore run all tasks. After
// a reboot, it can run only the tasks that need no confidential data. The TLS keys of host names
// are stored neither on the disk nor on the tmpfs, so other nodes serve those names until this node
// is unlocked. Backup targets are not stored either, so scheduled backups wait until then.
//
//   autolock off   disk:  everything
//   autolock on    disk:  redacted tasks, networks, ports, host names
//                  tmpfs: complete tasks with their secrets and configs

import { reasonOf } from '../../core/base/error.ts'
import { memoized } from '../../core/base/maps.ts'
import { noMeshChange } from '../../core/dispatch/mesh.ts'
import { emptyOverlay } from '../../core/dispatch/overlay.ts'
import { redactOrders } from '../../core/dispatch/redact-storage.ts'
import { redactTask, withKnownParts } from '../../core/dispatch/redact-task.ts'
import {
  applySites,
  noSites,
  redactSites,
  type SiteState,
  sitesOf,
} from '../../core/dispatch/sites.ts'
import { eraseMemory, isMemory, mountMemory } from '../base/memory-directory.ts'
import {
  createWorkerStore,
  type StoredWorkerMemory,
  type WorkerStore,
  type WorkerStoreOptions,
} from './worker-store.ts'

export interface LockingStoreOptions extends WorkerStoreOptions {
  /** The mount point of the tmpfs. */
  readonly memoryDirectory: string
  readonly isLocking: () => boolean
}

export interface LockingStore extends WorkerStore {
  /**
   * Applies a change of the autolock setting. Resolves when the disk holds only the data that the
   * setting allows.
   */
  readonly followLock: () => Promise<void>
  /** Removes the data on the tmpfs. The caller is responsible for the data on disk. */
  readonly erase: () => void
}

/** The pause between two checks for deleted files. Without them, the node could not start offline. */
const checkMs = 60_000

export function createLockingStore(options: LockingStoreOptions): LockingStore {
  const { memoryDirectory, isLocking, clock, log } = options
  const disk = createWorkerStore(options)
  const openWhole = (): WorkerStore => createWorkerStore({ ...options, directory: memoryDirectory })
  let whole = openWhole()
  let last: StoredWorkerMemory | undefined
  let cancelCheck: (() => void) | undefined
  let isClosed = false
  // Removes private keys and password hashes from the configuration of the web sites. The result is
  // memoized, because the store rewrites a file whenever it receives a new object, even one with
  // the same content.
  const clearOnce = memoized((sites: SiteState) => applySites(noSites, redactSites(sitesOf(sites))))

  const store = (memory: StoredWorkerMemory): void => {
    last = memory
    cancelCheck?.()
    if (!isClosed)
      cancelCheck = clock.after(checkMs, () => {
        store(memory)
        void flush()
      })
    if (!isLocking()) {
      disk.store(memory)
      return
    }
    const { sites, storage, ...rest } = memory
    const open = {
      ...rest,
      tasks: memory.tasks.map(redactTask),
      files: [],
      ...(storage && { storage: redactOrders(storage) }),
    }
    disk.store(sites === undefined ? open : { ...open, sites: clearOnce(sites) })
    try {
      mountMemory(memoryDirectory)
      whole.store({ ...rest, overlay: emptyOverlay, mesh: noMeshChange })
    } catch (error) {
      // Without the tmpfs, tasks must wait for the node to be unlocked after every restart of the
      // agent.
      log('warn', 'assignments.not-in-memory', { error: reasonOf(error) })
    }
  }
  const flush = async (): Promise<void> => {
    await Promise.all([disk.flush(), whole.flush()])
  }
  return {
    load: async () => {
      const open = await disk.load()
      last = open
      if (!isMemory(memoryDirectory)) return open
      const { tasks, files } = await whole.load()
      const known = new Map(tasks.map((task) => [task.id, task]))
      last = {
        ...open,
        tasks: open.tasks.map((task) => withKnownParts(task, known.get(task.id))),
        files: files.length > 0 ? files : open.files,
      }
      return last
    },
    store,
    followLock: async () => {
      if (last !== undefined) store(last)
      await flush()
      if (isLocking()) return
      eraseMemory(memoryDirectory)
      // The old store instance assumes that the erased files still exist, so create a new one.
      whole = openWhole()
    },
    flush,
    close: async () => {
      isClosed = true
      cancelCheck?.()
      await Promise.all([disk.close(), whole.close()])
    },
    erase: () => eraseMemory(memoryDirectory),
  }
}
