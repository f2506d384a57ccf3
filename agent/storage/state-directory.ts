// The state directory holds everything that a node keeps on disk. Its default path is
// /var/lib/skep.
//
//   version            the state level that an agent must support; a higher level is rejected
//   lock               locked by the running agent; lock-holder names that agent for error messages
//   starts             how often this member was started (starts.ts)
//   node.key           the worker's keys (keystore.ts)
//   manager.key        the manager's keys (keystore.ts)
//   tenure.state       since when this machine has been its node, or that it is a copy (tenure-file.ts)
//   raft/              a manager's log and snapshots
//   former-manager-N/  the log and keys of a former manager, which were set aside (manager-files.ts)
//   worker/            a worker's assignments, its encrypted secrets, and the volumes its tasks have used
//                      or that it holds copies of (agent/volume)
//   upgrade-files/     a manager's copies of the executables of an upgrade (agent/upgrade/files/file-store.ts)
//   manifests/         a Docker node's image manifests (agent/containers/images/manifest-store.ts)
//   unfinished         exists while init, join or restore is in progress (agent/keys/identity.ts)
//   damaged.json       the list of unreadable files that were renamed (damage.ts)
//   foreign-files      the names that the directory had before its first agent (foreign-files.ts)
//   last-crash         the error that crashed the previous run of the agent (crash-record.ts)
//   upgrade.state      the last attempt to run a new executable; on-trial exists during the attempt
//                      (agent/daemon/replace)
//   docker-containers.json
//                      the containers that a reboot ended, or that were removed to free space
//                      (agent/containers/docker/container-record.ts)
//   docker-socket      the path of Docker's socket, for commands that clean up without an agent
//
// Only root has access. Directories have mode 0700 and files have mode 0600.

import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { stateLevel } from '../base/version.ts'
import { Damages } from './damage.ts'
import { type Disk, unlessReadOnly } from './disk.ts'
import { parentOf, readWhole, replaceFile } from './files.ts'
import { type DirectoryLock, lockDirectory } from './lock.ts'
import type { LevelKeeper } from './state-level.ts'

export const dockerSocketFile = 'docker-socket'

/** An open state directory. It stays locked until `close` is called. */
export interface StateDirectory {
  readonly path: string
  readonly raft: string
  readonly worker: string
  /** The unreadable files that were found in the directory. */
  readonly damages: Damages
  readonly close: () => void
}

/**
 * Opens or creates a state directory and locks it. Throws `conflict` if another agent is using the
 * directory, `not-supported` if the directory has a newer format version, or `disk-full`. A caller
 * that already holds the lock passes `isLocked`, and releases the lock itself.
 */
export async function openStateDirectory(
  disk: Disk,
  path: string,
  log: Log = () => undefined,
  { isLocked = false } = {},
): Promise<StateDirectory> {
  await disk.makeDirectory(path)
  await disk.syncDirectory(parentOf(path)).catch(unlessReadOnly)
  const lock: DirectoryLock = isLocked ? { release: () => undefined } : await lockDirectory(path)
  try {
    const damages = new Damages({ disk, log, recordPath: `${path}/damaged.json` })
    await damages.refresh()
    const hasVersion = await checkVersion(disk, path, damages)
    // Remove temporary files left by a crash. They are never read and may contain keys.
    for (const directory of [path, `${path}/worker`]) {
      for (const name of await disk.list(directory)) {
        if (name.endsWith('.new')) await disk.remove(`${directory}/${name}`).catch(unlessReadOnly)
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
 * Records the state level (data format version) that an agent must support to open the directory.
 * To raise the level, call this before writing data of the higher level. To lower the level, call
 * this after removing all such data. Throws `disk-full`, leaving the level unchanged.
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

/** Returns the `LevelKeeper` for a state directory. */
export function levelsOf(disk: Disk, path: string): LevelKeeper {
  return { known: stateLevel, mark: (level) => markStateDirectory(disk, { path, level }) }
}

/** Checks the version file. Returns false if it is missing or unreadable and must be written. */
async function checkVersion(disk: Disk, directory: string, damages: Damages): Promise<boolean> {
  const path = `${directory}/version`
  const remedy = 'no action is needed, because each file records the version that it requires'
  try {
    const bytes = await readWhole(disk, path)
    if (bytes === undefined) {
      const names = await disk.list(directory)
      const isOld = names.some((name) => ['node.key', 'manager.key', 'raft'].includes(name))
      if (isOld) damages.report({ path, reason: 'it is missing', remedy }, 'warn')
      return false
    }
    const version = parseVersion(bytes)
    if (version <= stateLevel) return true
    throw new CodedError(
      'not-supported',
      `state directory ${directory} has version ${version}, but this agent supports versions up to ` +
        `${stateLevel}; run the newer agent version again, or restore a backup that this version created, which loses all later changes`,
      { detail: { path: directory, version } },
    )
  } catch (error) {
    if (hasCode(error, 'not-supported')) throw error
    await damages.setAside({ path, reason: reasonOf(error), remedy })
    return false
  }
}

/** Parses the version file. Throws if it does not contain a version number. */
function parseVersion(bytes: Uint8Array): number {
  const text = Buffer.from(bytes.subarray(0, 16)).toString('latin1').trim()
  if (/^[1-9]\d{0,8}$/.test(text)) return Number(text)
  throw new Error(`it contains ${JSON.stringify(text)}`)
}
