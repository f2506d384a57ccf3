// Stores since when this machine has been its node, or that it is a copy of another machine's node.
// See net/secure/tenure.ts.

import { count, optional, struct, text } from '../../net/wire/check.ts'
import { isUnreadable } from './damage.ts'
import { realDisk } from './disk.ts'
import { loadState, saveState } from './files.ts'

export interface StoredTenure {
  /** Identifies one boot of one machine, and the state directory on that machine. */
  readonly place: string
  /** The time (Clock.bootMs) at which the cluster admitted the node in that place. */
  readonly sinceMs: number
  /** See `Tenure.epoch`. It applies in every place. */
  readonly epoch?: number
  /** If this machine is a copy, the address of the original. It applies in every place. */
  readonly originalHost?: string
}

export const tenureFileName = 'tenure.state'

const readTenure = struct<StoredTenure>('tenure', {
  place: text(200),
  sinceMs: count(),
  epoch: optional(count()),
  originalHost: optional(text(64)),
})

/**
 * Returns undefined if the file is missing or unreadable. The machine then counts as newly booted,
 * which is harmless unless another machine is running as the same node.
 */
export async function loadTenure(directory: string): Promise<StoredTenure | undefined> {
  try {
    const file = await loadState(realDisk, `${directory}/${tenureFileName}`)
    return file.type === 'value' ? readTenure(file.value) : undefined
  } catch (error) {
    if (!isUnreadable(error)) throw error
    return undefined
  }
}

/** Saves the tenure atomically. Throws `disk-full`. */
export async function saveTenure(directory: string, tenure: StoredTenure): Promise<void> {
  await saveState(realDisk, `${directory}/${tenureFileName}`, { value: tenure })
}
