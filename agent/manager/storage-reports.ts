// Passes a node's reports about its volume groups to the managers.

import type { GroupReport } from '../../core/object/storage/storage-order.ts'
import { askManagers } from '../peers/ask-managers.ts'
import type { VolumeRemovalsOptions } from './volume-removals.ts'

export interface StorageReports {
  /** Resolves when the reports are committed. Throws errors such as `unavailable` or `no-leader`. */
  readonly submit: (reports: readonly GroupReport[]) => Promise<void>
}

const type = 'storage.report'
const timeoutMs = 5_000

export function createStorageReports(options: VolumeRemovalsOptions): StorageReports {
  return {
    submit: async (reports) =>
      void (await askManagers({ ...options, timeoutMs }, type, { reports })),
  }
}
