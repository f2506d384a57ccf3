// Disk space: follows a disk that fills up and gets room again, also before anybody listens.

import type { Clock } from '../base/clock.ts'
import type { RaftStorage } from '../storage/raft-storage.ts'

export interface DiskSpaceWatcher {
  /** The storage has found the disk full, or has written again. */
  readonly changed: (isFull: boolean) => void
  /** Tells the listener of each change, and at once of a disk that is full already. */
  readonly follow: (
    storage: Pick<RaftStorage, 'retrySpace'>,
    listener: (isFull: boolean) => void,
  ) => void
  readonly isFull: () => boolean
  readonly stop: () => void
}

/** How often a full disk is tried again. */
const retryMs = 1_000

export function watchDiskSpace(clock: Pick<Clock, 'after'>): DiskSpaceWatcher {
  let isFull = false
  let isStopped = false
  let cancelRetry: (() => void) | undefined
  let retry: () => Promise<unknown> = async () => undefined
  let onChange: (isFull: boolean) => void = () => undefined
  const retryLater = (): void => {
    cancelRetry = clock.after(retryMs, () => {
      void retry().then(() => {
        if (isFull && !isStopped) retryLater()
      })
    })
  }
  return {
    changed: (isNowFull) => {
      if (isFull === isNowFull || isStopped) return
      isFull = isNowFull
      cancelRetry?.()
      if (isFull) retryLater()
      onChange(isFull)
    },
    follow: (storage, listener) => {
      retry = () => storage.retrySpace()
      onChange = listener
      if (isFull) listener(true)
    },
    isFull: () => isFull,
    stop: () => {
      isStopped = true
      cancelRetry?.()
    },
  }
}
