// The state folder: everything that a node keeps on its disk, /var/lib/skep by default.
//
//   version      what an agent must know to open it (its state level): more is refused, never guessed at
//   lock         held by the one agent that may write here; lock-holder says which, for people
//   starts       how often this member was started, see starts.ts
//   node.key     the worker's keys, manager.key the manager's, see keystore.ts
//   raft/        a manager's log and snapshots
//   worker/      a worker's assignments, its sealed secrets, and which volumes its tasks have had
//   unfinished   there while init, join or restore make a node, see agent/keys/identity.ts
//   damaged.json what could not be read and was set aside, see damage.ts
//
// All of it is for root's eyes: folders 0700, files 0600.

import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { stateLevel } from '../base/version.ts'
import { Damages } from './damage.ts'
import type { Disk } from './disk.ts'
import { parentOf, readWhole, replaceFile } from './files.ts'
import { type DirectoryLock, lockDirectory } from './lock.ts'
import type { LevelKeeper } from './state-level.ts'

/** An open state folder. Nobody else has it until `close`. */
export interface StateDirectory {
  readonly path: string
  readonly raft: string
  readonly worker: string
  /** What could not be read in it. */
  readonly damages: Damages
  readonly close: () => void
}

/**
 * Opens or makes a state folder and locks it. Throws conflict if another agent has it,
 * not-supported for a newer version, disk-full.
 */
export async function openStateDirectory(
  disk: Disk,
  path: string,
  log: Log = () => undefined,
): Promise<StateDirectory> {
  await disk.makeDirectory(path)
  await disk.syncDirectory(parentOf(path))
  const lock: DirectoryLock = await lockDirectory(path)
  try {
    const damages = new Damages({ disk, log, recordPath: `${path}/damaged.json` })
    const hasVersion = await checkVersion(disk, path, damages)
    // What a crash left half-written: it may hold keys, and nobody will ever read it.
    for (const directory of [path, `${path}/worker`]) {
      for (const name of await disk.list(directory)) {
        if (name.endsWith('.new')) await disk.remove(`${directory}/${name}`)
      }
    }
    if (!hasVersion) await markStateDirectory(disk, { path, level: 1 })
    await disk.makeDirectory(`${path}/worker`)
    const places = { path, raft: `${path}/raft`, worker: `${path}/worker` }
    return { ...places, damages, close: lock.release }
  } catch (error) {
    lock.release()
    throw error
  }
}

/**
 * Writes the state level that an agent must know to open the folder; to be called before anything is
 * written that needs it, and when nothing does any more. Throws disk-full, and then it stays as it was.
 */
export async function markStateDirectory(
  disk: Disk,
  { path, level }: { readonly path: string; readonly level: number },
): Promise<void> {
  const text = `${level}\n`
  const before = await readWhole(disk, `${path}/version`)
  if (before !== undefined && Buffer.from(before).toString('latin1') === text) return
  await replaceFile(disk, `${path}/version`, Buffer.from(text))
}

/** For what is stored in the folder. */
export function levelsOf(disk: Disk, path: string): LevelKeeper {
  return { known: stateLevel, mark: (level) => markStateDirectory(disk, { path, level }) }
}

/** False if the version is to be written: the folder is new, or says nothing that can be read. */
async function checkVersion(disk: Disk, directory: string, damages: Damages): Promise<boolean> {
  const path = `${directory}/version`
  const remedy = 'nothing is to be done: its files say themselves what an agent must know'
  try {
    const bytes = await readWhole(disk, path)
    if (bytes === undefined) {
      const names = await disk.list(directory)
      const isOld = names.some((name) => ['node.key', 'manager.key', 'raft'].includes(name))
      if (isOld) damages.report({ path, reason: 'it is missing', remedy })
      return false
    }
    const version = parseVersion(bytes)
    if (version <= stateLevel) return true
    throw new CodedError(
      'not-supported',
      `state folder ${directory} has version ${version}, this agent knows versions up to ` +
        `${stateLevel}: start the newer agent again, or restore a backup made by this one`,
      { detail: { path: directory, version } },
    )
  } catch (error) {
    if (hasCode(error, 'not-supported')) throw error
    await damages.setAside({ path, reason: reasonOf(error), remedy })
    return false
  }
}

/** Throws for what is no version. */
function parseVersion(bytes: Uint8Array): number {
  const text = Buffer.from(bytes.subarray(0, 16)).toString('latin1').trim()
  if (/^[1-9]\d{0,8}$/.test(text)) return Number(text)
  throw new Error(`it reads ${JSON.stringify(text)}`)
}
