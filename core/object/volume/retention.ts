// Decides which backups of a repository expire, and which backup is the latest. Several clusters and
// several generations of data may share a repository, and any clock may be wrong. Each backup
// therefore has a stamp, which gives its origin, its order and its age without relying on its date.

import { equal } from '../../base/equal.ts'
import type { NodeId } from '../../base/id.ts'
import { dayMs, formatTime, hourMs } from '../../base/time.ts'
import type { BackupOrigin } from './data-identity.ts'
import {
  decideDestruction,
  hasShrunk,
  isOwnHistory,
  type Permit,
  shrinkKeepMs,
  wasWiped,
} from './destruction.ts'
import { defaultRetention, parseRetention, type Retention } from './storage-labels.ts'

export interface Backup {
  readonly id: string
  readonly timeMs: number
  /** The backup holds the output of a command. */
  readonly isStream: boolean
  /** Absent if a released agent or restic made the backup. */
  readonly stamp?: BackupStamp
}

export interface BackupStamp {
  readonly origin: BackupOrigin
  /** Exceeds the number of every backup that the repository had before. */
  readonly sequence: number
  /** The sum of `weightOf` for the files, or the size of a command's output. */
  readonly weightBytes: number
  /** The time since the first backup of this origin. */
  readonly elapsedMs: number
  /** The machine's boot and its time since that boot, which measure the gap to the next backup. */
  readonly bootId: string
  readonly bootMs: number
  /** The ID of the preceding backup, if the data has shrunk drastically since that backup. */
  readonly shrankFromId?: string
  /** A user has accepted the shrinks up to this sequence number. */
  readonly acceptedSequence: number
}

/** The cluster that asks, and the identity of its data if that is known. */
export type Asker = BackupOrigin | { readonly clusterId?: string; readonly id?: undefined }

type Stamped<T extends Backup> = T & { readonly stamp: BackupStamp }

/** The default retention keeps this many hours: the first backup of each, and the latest backups. */
const recentHours = 48
const recentCountMax = 48
/** Across a reboot or a move only the dates are known, so a wrong date adds at most this much age. */
const datedGapMsMax = 3 * hourMs
/** A volume that fills and empties all the time must not fill the target. The largest are kept. */
const shrinksMax = 24

/** The periods are in UTC. A week starts on Monday, and 1 January 1970 was a Thursday. */
const periods: readonly (readonly [keyof Retention, (backup: Backup) => unknown])[] = [
  ['last', ({ id }) => id],
  ['hourly', ({ timeMs }) => Math.floor(timeMs / hourMs)],
  ['daily', ({ timeMs }) => Math.floor(timeMs / dayMs)],
  ['weekly', ({ timeMs }) => Math.floor((timeMs / dayMs + 3) / 7)],
  ['monthly', ({ timeMs }) => formatTime(timeMs).slice(0, 7)],
  ['yearly', ({ timeMs }) => formatTime(timeMs).slice(0, 4)],
]

/** Returns the backups that this node removes. Files and a command's outputs are counted apart. */
export function expiredOf<T extends Backup>(
  backups: readonly T[],
  policy: { readonly keep: Retention; readonly own: BackupOrigin; readonly isConfirmed: boolean },
): { readonly backup: T; readonly permit: Permit }[] {
  const { keep, own, isConfirmed } = policy
  if (periods.every(([kind]) => keep[kind] === 0)) return []
  const history = historyOf(backups, own, isConfirmed)
  const shrinks = shrinksOf(backups, history.at(-1))
  const kinds = kindsOf(history)
  const inherited = isConfirmed ? inheritedOf(backups, own) : []
  const all = [...inherited.flatMap((each) => each.history), ...history]
  const kept = new Set([
    ...kindsOf(all).flatMap((kind) => countedOf(kind, keep)),
    ...inherited.flatMap((each) => lastGoodOf(each.history)),
    // The counts identify the default, because the orders of a released leader hold nothing else.
    ...(equal(keep, parseRetention(defaultRetention)) ? recentOf(history) : []),
    // The stamp of the smaller backup is the only record of a shrink.
    ...shrinks.map(({ after }) => after),
    ...kinds.flatMap((kind) => divergedOf(kind, history.at(-1)?.stamp.elapsedMs ?? 0)),
  ])
  return all.flatMap((backup) => {
    if (kept.has(backup)) return []
    const verdict = decideDestruction({
      type: 'expire-backup',
      origin: backup.stamp.origin,
      own: inherited.find((each) => each.history.includes(backup))?.origin ?? own,
      isConfirmed,
      shrankAgoMs: shrinks.find(({ before }) => before === backup)?.agoMs,
    })
    return verdict.type === 'destroy' ? { backup, permit: verdict } : []
  })
}

/**
 * Returns the histories of the predecessors that the retention covers. Accepted files that are
 * drastically smaller than a predecessor are evidently not its data, so all its backups stay.
 */
function inheritedOf<T extends Backup>(
  backups: readonly T[],
  own: BackupOrigin,
): { readonly origin: BackupOrigin; readonly history: Stamped<T>[] }[] {
  const latest = historyOf(backups, own).at(-1)
  if (latest === undefined) return []
  return (own.predecessors ?? []).flatMap((predecessor) => {
    const origin = { ...predecessor, clusterId: own.clusterId }
    const history = historyOf(backups, origin)
    const last = history.findLast(({ isStream }) => isStream === latest.isStream)
    if (last === undefined) return []
    return hasShrunk(last.stamp.weightBytes, latest.stamp.weightBytes) ? [] : { origin, history }
  })
}

/**
 * Returns the backups of a predecessor that never expire. Nothing proves that the accepted files are
 * the right ones, so these are its last backups, and those that were protected when its history ended.
 */
function lastGoodOf<T extends Backup>(history: readonly Stamped<T>[]): Stamped<T>[] {
  const last = history.at(-1)
  return [
    ...kindsOf(history).flatMap((kind) => [
      ...kind.slice(-1),
      ...divergedOf(kind, last?.stamp.elapsedMs ?? 0),
    ]),
    ...shrinksOf(history, last).flatMap(({ before, after }) => [before, after]),
  ]
}

function kindsOf<T extends Backup>(backups: readonly T[]): T[][] {
  return [...Map.groupBy(backups, ({ isStream }) => isStream).values()]
}

/** Returns the stamp for a new backup in a repository that has these backups. */
export function nextStamp(
  backups: readonly Backup[],
  next: Pick<Backup, 'timeMs' | 'isStream'> &
    Pick<BackupStamp, 'origin' | 'weightBytes' | 'bootId' | 'bootMs'> & {
      readonly isShrinkAccepted?: boolean | undefined
    },
): BackupStamp {
  const { origin, weightBytes, bootId, bootMs, timeMs } = next
  const history = historyOf(backups, origin)
  const last = history.at(-1)
  const alike = history.findLast(({ isStream }) => isStream === next.isStream)
  const sequence = backups.reduce((most, { stamp }) => Math.max(most, stamp?.sequence ?? 0), 0) + 1
  const gapMs =
    last?.stamp.bootId === bootId
      ? bootMs - last.stamp.bootMs
      : Math.min(timeMs - (last?.timeMs ?? timeMs), datedGapMsMax)
  // A later writer's retention may have removed the recent backups of this writer.
  const elapsedMs = stampedOf(backups)
    .filter(({ stamp }) => keyOf(stamp) === keyOf(next) && stamp.origin.epoch > origin.epoch)
    .reduce(
      (most, { stamp }) => Math.max(most, stamp.elapsedMs),
      (last?.stamp.elapsedMs ?? 0) + Math.max(0, Math.round(gapMs)),
    )
  return {
    origin,
    sequence,
    weightBytes,
    elapsedMs,
    bootId,
    bootMs: Math.round(bootMs),
    ...(alike &&
      hasShrunk(
        alike.stamp.weightBytes,
        wasWiped(alike.stamp.origin, origin) ? 0 : weightBytes,
      ) && { shrankFromId: alike.id }),
    acceptedSequence: next.isShrinkAccepted ? sequence : (last?.stamp.acceptedSequence ?? 0),
  }
}

/**
 * Returns the backup that a restore without an ID uses. If the result has several backups, the user
 * must choose. A cluster that `hasBackedUp` to this repository never gets unrelated data.
 */
export function latestOf<T extends Backup>(
  backups: readonly T[],
  asker: Asker,
  hasBackedUp = false,
): T[] {
  const all = stampedOf(backups)
  const ofCluster = all.filter(({ stamp }) => stamp.origin.clusterId === asker.clusterId)
  const ofData = ({ stamp }: Stamped<T>): boolean => stamp.origin.id === asker.id
  const own = ofCluster.filter(ofData)
  const latest = own.at(-1)
  if (latest !== undefined && asker.id !== undefined) {
    // A clone of the cluster writes later epochs while the original continues its own epoch.
    const written = historyOf(own, asker).at(-1)
    const later = own.filter(({ stamp }) => stamp.origin.epoch > asker.epoch)
    if (written && later.some((each) => precedes(each, written))) return [written, latest]
    const chosen = later.length === 0 ? (written ?? latest) : latest
    const lost = replacedBy(own, all)
    // A dump can be loaded only after the service has started empty, and has perhaps been dumped.
    const dumps = lost.filter((each) => each.isStream && ofCluster.includes(each))
    return dumps.length === 1 ? dumps : [chosen, ...lost]
  }
  const tiers = [all.filter(ofData), ofCluster, hasBackedUp ? [] : all]
  const related = tiers.find((tier) => tier.length > 0)
  if (related !== undefined) {
    // If an earlier epoch wrote last, the later epoch may have been only a rehearsal.
    const written = related.reduce((last, each) => (precedes(last, each) ? each : last))
    return [...new Set([...headsOf(related), written])]
  }
  const untagged = backups.filter(({ stamp }) => stamp === undefined)
  return untagged.sort((a, b) => a.timeMs - b.timeMs).slice(-1)
}

/**
 * Returns the largest backup that precedes a shrink of the week before `latest`, unless a user has
 * accepted the shrink or the data has regained its weight.
 */
export function backupBeforeShrink<T extends Backup>(
  backups: readonly T[],
  latest: Backup | undefined,
  restored?: Backup,
): T | undefined {
  const weightBytes = (restored?.stamp ?? latest?.stamp)?.weightBytes ?? 0
  return shrinksOf(backups, latest).find(
    ({ before, after }) =>
      after.stamp.sequence > (latest?.stamp?.acceptedSequence ?? 0) &&
      before.isStream === latest?.isStream &&
      (hasShrunk(before.stamp.weightBytes, weightBytes) ||
        // The weight says nothing about a refilled directory, so only a restore ends its report.
        (restored === undefined &&
          wasWiped(before.stamp.origin, after.stamp.origin) &&
          after.stamp.origin.epoch === latest.stamp?.origin.epoch)),
  )?.before
}

/** Returns the backups that lead to the data of `own`, oldest first. */
export function historyOf<T extends Backup>(
  backups: readonly T[],
  own: BackupOrigin,
  isConfirmed = true,
): Stamped<T>[] {
  return stampedOf(backups).filter(({ stamp: { origin } }) =>
    isOwnHistory({ origin, own, isConfirmed }),
  )
}

/** Reports whether the backup belongs to another node that shares the repository of the node `ownerId`. */
export function isOfNeighbour(
  { stamp }: Backup,
  { asker, ownerId }: { readonly asker: Asker; readonly ownerId?: NodeId | undefined },
): boolean {
  if (ownerId === undefined || stamp === undefined) return false
  const { clusterId, nodeId, id } = stamp.origin
  return clusterId === asker.clusterId && nodeId !== ownerId && id !== asker.id
}

/** Orders backups from the oldest to the newest. Those without a stamp come first. */
export function compareBackups(a: Backup, b: Backup): number {
  return (
    (a.stamp?.origin.epoch ?? -1) - (b.stamp?.origin.epoch ?? -1) ||
    (a.stamp?.sequence ?? 0) - (b.stamp?.sequence ?? 0) ||
    a.timeMs - b.timeMs
  )
}

/** As in restic, a count keeps the newest backup of that many periods, and then the oldest backup. */
function countedOf<T extends Backup>(history: readonly T[], keep: Retention): T[] {
  return periods.flatMap(([kind, periodOf]) => {
    const keys = history.map(periodOf)
    const ends = history.filter((_, at) => at === 0 || keys[at] !== keys[at + 1])
    return ends.reverse().slice(0, keep[kind])
  })
}

function recentOf<T extends Stamped<Backup>>(history: readonly T[]): T[] {
  const hours = history.map(({ stamp }) => Math.floor(stamp.elapsedMs / hourMs))
  return history.filter(
    (_, at) =>
      (hours.at(-1) ?? 0) - (hours[at] ?? 0) <= recentHours &&
      (hours[at] !== hours[at - 1] || at >= history.length - recentCountMax),
  )
}

/** Returns the shrinks of the origin of `latest` in the week before it, largest first. */
function shrinksOf<T extends Backup>(
  backups: readonly T[],
  latest: Backup | undefined,
): { readonly before: Stamped<T>; readonly after: Stamped<T>; readonly agoMs: number }[] {
  const now = latest?.stamp
  if (now === undefined) return []
  const same = stampedOf(backups).filter(({ stamp }) => keyOf(stamp) === keyOf(now))
  return same
    .flatMap((after) => {
      const { shrankFromId, elapsedMs } = after.stamp
      const before = shrankFromId && same.find(({ id }) => id === shrankFromId)
      const agoMs = now.elapsedMs - elapsedMs
      return before && agoMs < shrinkKeepMs ? { before, after, agoMs } : []
    })
    .sort((a, b) => b.before.stamp.weightBytes - a.before.stamp.weightBytes || a.agoMs - b.agoMs)
    .slice(0, shrinksMax)
}

/**
 * Returns each writer's last backup of the past week, if it may hold other data than the latest backup.
 * A writer that was cut off continues after its successor has begun, so no stamp compares their data.
 */
function divergedOf<T extends Stamped<Backup>>(history: readonly T[], elapsedMs: number): T[] {
  const newest = history.at(-1)?.stamp
  if (newest === undefined) return []
  const writers = Map.groupBy(
    history,
    ({ stamp: { origin } }) => `${origin.epoch} ${origin.nodeId}`,
  )
  return [...writers.values()]
    .flatMap((backups) => backups.slice(-1))
    .filter(
      ({ stamp }) =>
        elapsedMs - stamp.elapsedMs < shrinkKeepMs &&
        // Two writers count their wipes separately, so equal counts prove nothing.
        ([stamp, newest].some(({ origin }) => origin.wipeCount !== undefined) ||
          hasShrunk(stamp.weightBytes, newest.weightBytes)),
    )
}

/** Returns the last backups of much larger data whose place the data of `own` took this week. */
function replacedBy<T extends Stamped<Backup>>(own: readonly T[], all: readonly T[]): T[] {
  return headsOf(all).filter((head) =>
    own.every(
      (each) =>
        precedes(head, each) &&
        head.isStream === each.isStream &&
        each.stamp.elapsedMs < shrinkKeepMs &&
        each.stamp.acceptedSequence === 0 &&
        hasShrunk(head.stamp.weightBytes, each.stamp.weightBytes),
    ),
  )
}

/** Returns the last backup of each origin, unless another cluster has taken over that origin's data. */
function headsOf<T extends Stamped<Backup>>(sorted: readonly T[]): T[] {
  const origins = [...Map.groupBy(sorted, ({ stamp }) => keyOf(stamp)).values()]
  const isContinued = (head: T): boolean =>
    origins.some((origin) =>
      origin.every((each) => each.stamp.origin.id === head.stamp.origin.id && precedes(head, each)),
    )
  return origins.flatMap((origin) => origin.slice(-1)).filter((head) => !isContinued(head))
}

/** Returns the backups that have a stamp, oldest first. */
export function stampedOf<T extends Backup>(backups: readonly T[]): Stamped<T>[] {
  return backups.filter((each): each is Stamped<T> => each.stamp !== undefined).sort(compareBackups)
}

function precedes(one: Stamped<Backup>, other: Stamped<Backup>): boolean {
  return one.stamp.sequence < other.stamp.sequence
}

function keyOf({ origin }: Pick<BackupStamp, 'origin'>): string {
  return `${origin.clusterId} ${origin.id}`
}
