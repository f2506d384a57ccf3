// Tracks whether the manager's disk is full, and retries writes until space is available. The state
// is tracked even before a listener is registered.

import type { Clock } from '../base/clock.ts'
import type { RaftStorage } from '../storage/raft-storage.ts'

export interface DiskSpaceWatcher {
  /** Called by the storage when it finds the disk full, and when a write succeeds again. */
  readonly changed: (isFull: boolean) => void
  /** Calls the listener on each change, and immediately if the disk is already full. */
  readonly follow: (
    storage: Pick<RaftStorage, 'retrySpace'>,
    listener: (isFull: boolean) => void,
  ) => void
  readonly isFull: () => boolean
  readonly stop: () => void
}

/** The interval between write attempts while the disk is full. */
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
