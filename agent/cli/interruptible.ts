// Helpers for commands that wait for the cluster. Ctrl-C stops the waiting, but the operation
// continues in the cluster.

import type { CliIo } from './cli-io.ts'

/** Runs `work` with a signal that Ctrl-C aborts, so that `work` can stop cleanly. */
export async function interruptible<T>(
  io: CliIo,
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const abort = new AbortController()
  const release = io.onInterrupt(() => abort.abort())
  try {
    return await work(abort.signal)
  } finally {
    release()
  }
}

/** The interval at which commands poll the API while they wait for the cluster. */
export const pollEveryMs = 200
