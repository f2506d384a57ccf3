// Decides whether Skep may delete or overwrite a user's data. `Destruction` lists every occasion. The
// functions that destroy data require a `Permit`, which only `decideDestruction` can issue.

import { unreachable } from '../../base/assert.ts'
import { dayMs, formatTime } from '../../base/time.ts'
import type { BackupOrigin, DataIdentity } from './data-identity.ts'

/** What a node knows about a volume's files. A released agent provides none of the fields. */
export interface DataFacts {
  readonly identity?: DataIdentity
  /** True if the files took the place of other data and have no identity yet. */
  readonly isUnknown?: boolean
  /** The sum of `weightOf` for all files. */
  readonly weightBytes?: number
}

export type Destruction =
  /** A round replaces the files of a copy with those of the primary. */
  | {
      readonly type: 'overwrite-copy'
      readonly copy: DataFacts
      readonly primary: DataFacts
      /** The weights of the earlier copies that this node still keeps because the data shrank. */
      readonly keptBytes: readonly number[]
    }
  /** A copy is no longer wanted. `primary` is absent unless that node has just checked its data. */
  | {
      readonly type: 'drop-copy'
      readonly copy: DataFacts
      readonly primary: DataFacts | undefined
    }
  /** Data that was set aside has aged, and the primary has just updated this node's copy. */
  | { readonly type: 'expire-set-aside'; readonly cause: SetAsideCause; readonly ageMs: number }
  /** The retention no longer lists a backup. */
  | {
      readonly type: 'expire-backup'
      /** Absent if a released agent made the backup. */
      readonly origin: BackupOrigin | undefined
      /** The origin of the backups that this node makes now. */
      readonly own: BackupOrigin
      /** True if a manager has just confirmed that the tasks use this node's data. */
      readonly isConfirmed: boolean
      /** How long ago the next backup showed that the data had shrunk drastically, if it did. */
      readonly shrankAgoMs: number | undefined
    }
  /** A task's container is removed, which normally deletes its anonymous volumes. */
  | {
      readonly type: 'remove-task'
      /** True if such a volume may have files that belong to the replica and were not adopted. */
      readonly hasReplicaData: boolean
    }
  /** A user prunes volumes without naming them. */
  | {
      readonly type: 'prune'
      readonly name: string
      readonly hasCopies: boolean
      /** True if the volume belongs to an existing service, even a stopped one. */
      readonly hasService: boolean
    }
  /** A user has named the volume, the backups or the set-aside data in a command that deletes them. */
  | { readonly type: 'user-request' }
  /** The volume is empty, or Skep has filled it temporarily with data that exists elsewhere. */
  | { readonly type: 'temporary' }

export const setAsideCauses = [
  /** The data may have changes that the new primary never received. */
  'diverged',
  /** The primary has other data now, or an older state of the data. */
  'replaced',
  /** The primary's data has shrunk drastically. */
  'shrunk',
  /** The copy was no longer wanted, but the primary could not confirm that it has the data. */
  'unconfirmed',
  /** A user has restored a backup in place of the data. */
  'restored',
] as const

export type SetAsideCause = (typeof setAsideCauses)[number]

declare const permitBrand: unique symbol

export interface Permit {
  readonly type: 'destroy'
  readonly [permitBrand]: true
}

export type Verdict =
  | Permit
  /** The step may proceed after the data has been moved out of its way. */
  | { readonly type: 'set-aside'; readonly cause: SetAsideCause }
  | { readonly type: 'keep' }

/** How long the copy and the backup that precede a drastic shrink are kept. */
export const shrinkKeepMs = 7 * dayMs
/** A volume that fills and empties all the time, such as a queue, must not fill the copy's disk. */
const keptCopiesMax = 3
const fileWeightBytesMin = 4096
/** Small volumes often halve in ordinary use, so they must lose nine tenths instead. */
const halvingBytesMin = 16 * 1024 * 1024

const permit = { type: 'destroy' } as Permit
const keep = { type: 'keep' } as const

export function decideDestruction(step: { readonly type: 'user-request' | 'temporary' }): Permit
export function decideDestruction(step: Destruction): Verdict
export function decideDestruction(step: Destruction): Verdict {
  switch (step.type) {
    case 'overwrite-copy': {
      const cause = causeToKeep(step.copy, step.primary, step.keptBytes)
      return cause === undefined ? permit : { type: 'set-aside', cause }
    }
    case 'drop-copy': {
      const isIntact = step.primary !== undefined && !causeToKeep(step.copy, step.primary, [])
      return isIntact ? permit : { type: 'set-aside', cause: 'unconfirmed' }
    }
    case 'expire-set-aside':
      return step.cause === 'shrunk' && step.ageMs >= shrinkKeepMs ? permit : keep
    case 'expire-backup':
      return isOwnHistory(step) && (step.shrankAgoMs ?? Infinity) >= shrinkKeepMs ? permit : keep
    case 'remove-task':
      return step.hasReplicaData ? keep : permit
    case 'prune':
      return step.hasCopies ||
        step.hasService ||
        isSetAsideName(step.name) ||
        /_restoring-[0-9a-f]{8}$/.test(step.name)
        ? keep
        : permit
    case 'user-request':
    case 'temporary':
      return permit
    default:
      return unreachable(step)
  }
}

export type Overwrite = Extract<Destruction, { type: 'overwrite-copy' }>

/**
 * Decides on all volumes of a round. Returns undefined if the round may proceed, and otherwise the
 * cause for each volume that must be set aside. A group that shrinks as a whole is kept as a whole,
 * because a database may need all of its volumes from the same moment.
 */
export function decideRound(
  volumes: readonly Overwrite[],
): readonly (SetAsideCause | undefined)[] | undefined {
  const causes = volumes
    .map(decideDestruction)
    .map((each) => ('cause' in each ? each.cause : undefined))
  const first = causes.find(Boolean)
  if (first === undefined) return undefined
  const sum = (side: 'copy' | 'primary'): number =>
    volumes.reduce((bytes, each) => bytes + (each[side].weightBytes ?? 0), 0)
  const isWhole = first !== 'shrunk' || hasShrunk(sum('copy'), sum('primary'))
  return isWhole ? causes.map((cause) => cause ?? first) : causes
}

function causeToKeep(
  copy: DataFacts,
  primary: DataFacts,
  keptBytes: readonly number[],
): SetAsideCause | undefined {
  if (copy.isUnknown === true) return 'replaced'
  if (copy.identity && primary.identity && !continues(primary.identity, copy.identity)) {
    return 'replaced'
  }
  const { weightBytes = 0 } = copy
  const afterBytes = wasWiped(copy.identity, primary.identity) ? 0 : primary.weightBytes
  if (!hasShrunk(weightBytes, afterBytes ?? weightBytes)) return undefined
  const similar = keptBytes.filter((each) => !hasShrunk(weightBytes, each))
  return similar.length < keptCopiesMax ? 'shrunk' : undefined
}

/** Reports whether `later` is the same data as `earlier`, in the same or a later state. */
function continues(later: DataIdentity, earlier: DataIdentity): boolean {
  return isSameOrLater(later, earlier) && (later.restoredEpoch ?? 0) <= earlier.epoch
}

function isSameOrLater(later: DataIdentity, earlier: DataIdentity): boolean {
  if (later.id !== earlier.id) return false
  return later.epoch === earlier.epoch
    ? later.nodeId === earlier.nodeId
    : later.epoch > earlier.epoch
}

/** Reports whether a node's retention covers the backups of an origin. */
export function isOwnHistory({
  origin,
  own,
  isConfirmed,
}: Omit<Extract<Destruction, { type: 'expire-backup' }>, 'type' | 'shrankAgoMs'>): boolean {
  if (origin?.clusterId !== own.clusterId || !isSameOrLater(own, origin)) return false
  return isConfirmed || origin.epoch === own.epoch
}

/** Reports whether the directory was found emptied between two states of the same data. */
export function wasWiped(
  before: DataIdentity | undefined,
  after: DataIdentity | undefined,
): boolean {
  return before !== undefined && (after?.wipeCount ?? 0) > (before.wipeCount ?? 0)
}

/** Reports whether data has lost so much of its weight that a program may have wiped it. */
export function hasShrunk(beforeBytes: number, afterBytes: number): boolean {
  return afterBytes < beforeBytes / (beforeBytes - afterBytes >= halvingBytesMin ? 2 : 10)
}

/**
 * Returns how much a regular file counts for `hasShrunk`. SQLite's logs do not count, because they
 * can be much larger than their database and disappear whenever the database is closed.
 */
export function weightOf(path: string, sizeBytes: number): number {
  return /-(wal|shm|journal)$/.test(path) ? 0 : Math.max(sizeBytes, fileWeightBytesMin)
}

/** Reports whether Skep gave this name to data that it set aside. Released agents use the same forms. */
export function isSetAsideName(name: string): boolean {
  return /_(diverged-[a-z0-9]{4}-\d+|before-\d{8}-\d{6})$/.test(name)
}

/** Returns the suffix for data that a node wrote in this epoch of a group. */
export function divergedSuffix({ id }: { readonly id: string }, epoch: number | undefined): string {
  return `diverged-${id.slice(0, 4)}-${epoch}`
}

/** Returns the suffix for data that is set aside at this date. */
export function datedSuffix(dateMs: number): string {
  return `before-${formatTime(dateMs).slice(0, 19).replace(/[-:]/g, '').replace('T', '-')}`
}
