// Stores the signed member table on disk. A starting node uses the table to know which nodes to
// dial and to trust, even if no manager is reachable or its own manager keys are locked.

import { bytes, field } from '../../net/wire/check.ts'
import { type Damages, reasonWithoutRemedy } from './damage.ts'
import { realDisk } from './disk.ts'
import { encodeState, LatestFile, loadState } from './files.ts'

const bytesMax = 8 * 1024 * 1024
/** The member table files, keyed by state directory. */
const files = new Map<string, LatestFile>()

const readSigned = field('members', 'signed', bytes({ max: bytesMax }))

function pathOf(directory: string): string {
  return `${directory}/members.state`
}

function fileOf(directory: string): LatestFile {
  const file = files.get(directory) ?? new LatestFile(realDisk, pathOf(directory))
  files.set(directory, file)
  return file
}

/** Loads the signed table. Returns undefined if the file is missing or unreadable. */
export async function loadMembers(
  directory: string,
  damages: Damages,
): Promise<Uint8Array | undefined> {
  const path = pathOf(directory)
  try {
    const file = await loadState(realDisk, path)
    if (file.type === 'absent') return undefined
    const value = file.type === 'value' ? file.value : undefined
    return readSigned(value)
  } catch (error) {
    const remedy =
      'managers rebuild the member table from their log and send it to the workers that they can reach; if this node does not reconnect, make it leave the cluster and join again'
    // A failed rename is ignored, because the file is replaced as soon as a newer table arrives.
    await damages
      .setAside({ path, reason: reasonWithoutRemedy(error), remedy })
      .catch(() => undefined)
    return undefined
  }
}

/** Saves the signed table atomically. Throws `disk-full`. */
export async function saveMembers(directory: string, signed: Uint8Array): Promise<void> {
  await fileOf(directory).put(encodeState({ value: { signed } }))
}

export async function removeMembers(directory: string): Promise<void> {
  await fileOf(directory).put(undefined)
}
