// The signed table of members on the disk: by it a node that starts knows whom to dial and whom to
// trust, also when no manager is there, or its own keys are locked.

import { bytes, field } from '../../net/wire/check.ts'
import { type Damages, faultOf } from './damage.ts'
import { realDisk } from './disk.ts'
import { encodeState, LatestFile, loadState } from './files.ts'

const bytesMax = 8 * 1024 * 1024
/** By their folder. */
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

/** The signed table; undefined if there is none, or none that can be read. */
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
      'a manager has it in its log, and calls workers that it reaches; one that does not come back has to leave and join again'
    // It is replaced as soon as anybody sends a newer one, wherever this one is.
    await damages.setAside({ path, reason: faultOf(error), remedy }).catch(() => undefined)
    return undefined
  }
}

/** Writes it down, whole or not at all. Throws disk-full. */
export async function saveMembers(directory: string, signed: Uint8Array): Promise<void> {
  await fileOf(directory).put(encodeState({ value: { signed } }))
}

export async function removeMembers(directory: string): Promise<void> {
  await fileOf(directory).put(undefined)
}
