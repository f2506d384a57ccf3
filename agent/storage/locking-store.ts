// Locking store: what a worker goes on with when it starts, on a node whose manager may lock. While it does,
// only what may lie open (core/dispatch/clear-task.ts) is on the disk, since the worker's key lies beside it;
// the whole is kept in memory for as long as the machine runs. So an agent that is restarted locked goes on
// with all tasks, and one whose machine was without power with what needs no more. The keys of host names are kept
// in neither place: other nodes answer until the unlock.
//
//   unlocked   disk: all of it
//   locking    disk: clear tasks, networks, ports, names      tmpfs: the tasks, their secrets and configs

import { reasonOf } from '../../core/base/error.ts'
import { memoized } from '../../core/base/maps.ts'
import { clearTask, withKnownParts } from '../../core/dispatch/clear-task.ts'
import { noMeshChange } from '../../core/dispatch/mesh.ts'
import { emptyOverlay } from '../../core/dispatch/overlay.ts'
import {
  applySites,
  clearSites,
  noSites,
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
  /** Where the tmpfs is mounted. */
  readonly memoryDirectory: string
  readonly isLocking: () => boolean
}

export interface LockingStore extends WorkerStore {
  /** The manager locks from now on, or no longer; resolves when the disk holds what it may. */
  readonly followLock: () => Promise<void>
  /** Removes what lies in memory; the disk is the caller's. */
  readonly erase: () => void
}

export function createLockingStore(options: LockingStoreOptions): LockingStore {
  const { memoryDirectory, isLocking, log } = options
  const disk = createWorkerStore(options)
  const openWhole = (): WorkerStore => createWorkerStore({ ...options, directory: memoryDirectory })
  let whole = openWhole()
  let last: StoredWorkerMemory | undefined
  // The disk is written when it is given another object.
  const clearOnce = memoized((sites: SiteState) => applySites(noSites, clearSites(sitesOf(sites))))

  const store = (memory: StoredWorkerMemory): void => {
    last = memory
    if (!isLocking()) {
      disk.store(memory)
      return
    }
    const { sites, ...rest } = memory
    const open = { ...rest, tasks: memory.tasks.map(clearTask), files: [] }
    disk.store(sites === undefined ? open : { ...open, sites: clearOnce(sites) })
    try {
      mountMemory(memoryDirectory)
      whole.store({ ...rest, overlay: emptyOverlay, mesh: noMeshChange })
    } catch (error) {
      // Tasks then wait for the unlock after each restart of the agent.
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
      // The old one takes for stored what is gone now.
      whole = openWhole()
    },
    flush,
    close: async () => {
      await Promise.all([disk.close(), whole.close()])
    },
    erase: () => eraseMemory(memoryDirectory),
  }
}
