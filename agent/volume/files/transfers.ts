// Runs a function of tree-transfer.ts in a thread.

import { runJob } from '../job.ts'
import type { Transfer } from './tree-transfer.ts'

/** The paths are the result of `selectPaths`. */
export type TransferJob =
  | ({ readonly type: 'copy' | 'overwrite' | 'move' } & Transfer)
  | { readonly type: 'check' | 'require'; readonly root: string; readonly paths: readonly string[] }

export function runTransfer(job: TransferJob, signal: AbortSignal): Promise<void> {
  return runJob('agent/volume/files/transfer.worker.ts', job, { signal })
}
