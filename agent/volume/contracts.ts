// The interfaces between the parts of agent/volume. README.md describes how the parts work together.

import type { StatsFs } from 'node:fs'
import type { AsideTarget } from '../../core/machine/volume/order-steps.ts'
import type { Task } from '../../core/object/task.ts'
import type { SeenRepository } from '../../core/object/volume/backup-survey.ts'
import type { DataIdentity } from '../../core/object/volume/data-identity.ts'
import type { UndoFacts, VolumeContent } from '../../core/object/volume/data-record.ts'
import type { DataLoss, SetAsideData } from '../../core/object/volume/data-report.ts'
import type { DataFacts, Permit } from '../../core/object/volume/destruction.ts'
import type { PausePolicy } from '../../core/object/volume/storage-labels.ts'

/** This node's volumes and pinned directories, on either runtime. A path names a directory. */
export interface VolumeAccess {
  /**
   * Runs `work` with the directory of each volume, in the order of `names`. Throws `not-found` if a
   * volume has lost its identity before or after the work.
   */
  readonly open: <T>(
    names: readonly string[],
    work: (directories: readonly string[]) => Promise<T>,
    signal: AbortSignal,
  ) => Promise<T>
  readonly inspect: (name: string, signal: AbortSignal) => Promise<VolumeContent>
  /** Returns the identity with which this node writes to the data. Throws `not-found` if it is lost. */
  readonly identify: (name: string, signal: AbortSignal) => Promise<DataIdentity>
  /** Returns why the latest check did not find the data. */
  readonly lossOf: (name: string) => DataLoss | undefined
  /** Returns the recorded identity, even if the data is lost. */
  readonly identityOf: (name: string) => DataIdentity | undefined
  readonly factsOf: (name: string) => DataFacts
  /** Records the identity of the files that a round or a restore brings. */
  readonly adopt: (
    name: string,
    identity: DataIdentity | undefined,
    signal: AbortSignal,
  ) => Promise<void>
  /** Records that the data has a backup, so that a replacement is no longer accepted silently. */
  readonly markBackedUp: (name: string) => Promise<void>
  /** Records whether the data's latest backup has turned out to be unreadable, and reports a change. */
  readonly markBackupDamaged: (
    name: string,
    targetName: string,
    isDamaged: boolean,
  ) => Promise<boolean>
  /** Records what a job has found in a repository of the volume. */
  readonly noteRepository: (name: string, seen: SeenRepository) => Promise<void>
  /** These return the facts for the next primary, which records them with `inheritBackups`. */
  readonly repositoriesOf: (name: string) => readonly SeenRepository[]
  readonly damagedTargetsOf: (name: string) => readonly string[]
  readonly inheritBackups: (
    name: string,
    repositories: readonly SeenRepository[],
    damagedTargets: readonly string[],
  ) => Promise<void>
  /** Records that the files of a host directory are outdated, so that no task starts with them. */
  readonly markMoved: (name: string) => Promise<void>
  /** Gives a new identity to the files that are in the place of lost data, and restarts their users. */
  readonly accept: (name: string, signal: AbortSignal) => Promise<void>
  /** Returns the sum of `weightOf` for the volume's files. */
  readonly weigh: (name: string, signal: AbortSignal) => Promise<number>
  /** Lists the data that was set aside from the volume. */
  readonly keptOf: (name: string) => readonly KeptData[]
  /** Records that only `aside`, which need not exist, undoes the volume's last restore. */
  readonly markRestored: (name: string, aside: string) => Promise<void>
  /** Returns the path of a pinned directory, or of the directory to which an inspected volume is bound. */
  readonly hostPathOf: (name: string) => string | undefined
  /**
   * Creates an empty volume unless it exists, with the options of the tasks' mounts. Reserve the
   * volume first, because a task that waits for a missing volume would start with the empty one.
   */
  readonly create: (name: string, tasks: readonly Task[], signal: AbortSignal) => Promise<void>
  /** Deletes the volume and the stopped task containers that refer to it. Throws `conflict`. */
  readonly remove: (name: string, permit: Permit, signal: AbortSignal) => Promise<void>
  /** Moves all files or `paths` to the new volume NAME_SUFFIX, and returns its name. It can be repeated. */
  readonly setAside: (
    name: string,
    to: AsideTarget & Pick<UndoFacts, 'paths'>,
    signal: AbortSignal,
  ) => Promise<string>
  /**
   * Moves all files, and the owner, mode and attributes of the top directory, into another existing
   * volume. It can be repeated after a crash. Throws `conflict` while a container writes to either.
   * With `paths`, it moves only those of them that exist.
   */
  readonly moveFiles: (
    from: string,
    to: string,
    signal: AbortSignal,
    paths?: readonly string[],
  ) => Promise<void>
  /** Returns the names of the running containers that use any of the volumes. */
  readonly users: (names: readonly string[], signal: AbortSignal) => Promise<readonly string[]>
  /**
   * Runs `work` while no container writes to the volumes, and after mapped files have been synced.
   * The containers continue when `work` ends or the policy's limit is reached, and the result is a
   * `timeout` error in the second case. Calls for the same volume run one after the other.
   */
  readonly paused: <T>(
    request: { readonly names: readonly string[]; readonly policy: PausePolicy },
    work: (signal: AbortSignal) => Promise<T>,
    signal: AbortSignal,
  ) => Promise<T>
  /**
   * Keeps tasks from starting with these volumes, also after a reboot, until the function is called
   * without a reason. Waiting tasks show the reason. Resolves when no start is in progress. The
   * reservations of different owners are independent.
   */
  readonly reserve: (
    names: readonly string[],
    reason: string | undefined,
    owner?: string,
  ) => Promise<void>
  /** Pulls the images of the tasks, unless this node has them. */
  readonly fetchImages: (tasks: readonly Task[], signal: AbortSignal) => Promise<void>
}

export interface KeptData extends SetAsideData, UndoFacts {
  readonly name: string
  readonly ageMs: number
}

/** A flat store of named files, such as "config" or "data/3f/3f2a…". It holds one repository. */
export interface Store {
  /** Reads a file or a part of it. Throws `not-found`. */
  readonly read: (name: string, range?: ByteRange) => Promise<Uint8Array>
  /**
   * Stores a file durably. The file appears completely or not at all. Throws `disk-full`. The
   * contents must not change during the call, and can be reused after it has resolved.
   */
  readonly write: (name: string, contents: FileContents) => Promise<void>
  /** Lists the files in a directory and its subdirectories, with their full names. */
  readonly list: (directory: string) => Promise<readonly StoredFile[]>
  /** Removes a file if it exists. Throws `permission-denied` if the store forbids deletions. */
  readonly remove: (name: string) => Promise<void>
  readonly close: () => Promise<void>
}

/** A store that this node opens itself. */
export interface DirectStore extends Store {
  /** Gives a file another name, and replaces any file of that name. Throws `not-found`. */
  readonly move: (from: string, to: string) => Promise<void>
  /** Asks a server for the size of its disk. S3 and some SFTP servers do not report it. */
  readonly measure?: () => Promise<DiskSize | undefined>
}

export type DiskSize = Pick<StatsFs, 'bavail' | 'blocks' | 'bsize'>

/** Bytes in memory, or the first `length` bytes of a file on a local disk that the caller keeps open. */
export type FileContents = Uint8Array | { readonly fd: number; readonly length: number }

export interface ByteRange {
  readonly offset: number
  readonly sizeBytes: number
}

export interface StoredFile {
  readonly name: string
  readonly sizeBytes: number
  /** By the store's clock. Absent if the store does not report it, as with an older SKEP_NODE. */
  readonly modifiedMs?: number | undefined
}

/** How far a copy, a backup or a restore has come. */
export interface Progress {
  readonly readBytes: number
  readonly totalBytes: number
  readonly sentBytes: number
}
