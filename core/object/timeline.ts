// Converts cluster time to the time of day. Objects store cluster time, which never jumps while a
// leader runs, so durations and order do not depend on any machine's date. The timeline records the
// offset between the two kinds of time.
//
//   cluster time   |---- period ----|  downtime  |---- current period ----> now
//   time of day     + its offsetMs                + its offsetMs
//
// Cluster time is continuous within a period, so a step of the clock changes the offset of the
// whole period. This corrects the dates of the objects that were written while the clock was wrong.
// A new period begins when a leader starts without knowing how long the cluster was down.

import { plausibleMsMin } from '../base/time.ts'

export interface Period {
  /** The cluster time at which the period began. */
  readonly startMs: number
  /** The time of day minus the cluster time. */
  readonly offsetMs: number
  /** The latest change of the offset, or 0 if the clock was not stepped during the period. */
  readonly stepMs: number
}

export interface EndedPeriod extends Period {
  /** The newest cluster time that the period has written. */
  readonly endMs: number
}

export interface Timeline {
  /** The earlier periods, oldest first. */
  readonly ended: readonly EndedPeriod[]
  readonly current: Period
}

/** The timeline of a cluster whose clock has never been stepped. */
export const plainTimeline: Timeline = {
  ended: [],
  current: { startMs: 0, offsetMs: 0, stepMs: 0 },
}

/** Clocks that differ by less than this agree, and a smaller step skips no scheduled run. */
export const clockToleranceMs = 30_000

/** Tells the controllers how cluster time currently relates to the time of day. */
export interface WallOffset {
  /** The time of day minus the cluster time. */
  readonly offsetMs: number
  /** False while a new leader waits to compare its clock with those of the other managers. */
  readonly isSettled: boolean
  /** True if the last change of the offset revealed how long the cluster had been down. */
  readonly isDowntime: boolean
  /**
   * The cluster times between which a leader waits for NTP after it has started with a clock that is
   * not synchronized. Runs that seem to have been missed before `fromMs` wait until `toMs`.
   */
  readonly syncWait?: { readonly fromMs: number; readonly toMs: number }
}

export const noWallOffset: WallOffset = { offsetMs: 0, isSettled: true, isDowntime: false }

/**
 * Returns the time of day for a cluster time. The result of an ended period is never later than the
 * start of the next period, so dates that were written by a clock in the future are shown just
 * before the moment at which the cluster recovered, in their original order.
 */
export function timeOfDay({ ended, current }: Timeline, atMs: number): number {
  let limitMs = current.startMs + current.offsetMs
  let dateMs = atMs + current.offsetMs
  for (const period of ended.toReversed()) {
    if (atMs > period.endMs) break
    dateMs = dateIn(period, atMs, limitMs)
    limitMs = dateIn(period, period.startMs, limitMs)
  }
  // Older releases stored the dates of 1970 without any offset, so their true dates are unknown.
  const isUnset = dateMs < plausibleMsMin / 2 && isDateSet(current)
  return isUnset ? plausibleMsMin : dateMs
}

/** Reports whether `timeOfDay` returns every stored time unchanged. */
export function isPlain(timeline: Timeline): boolean {
  const { ended, current } = timeline
  const { startMs } = ended[0] ?? current
  const hasOffset = [...ended, current].some(({ offsetMs }) => offsetMs !== 0)
  return !hasOffset && timeOfDay(timeline, startMs) === startMs
}

function isDateSet({ startMs, offsetMs }: Period): boolean {
  return startMs + offsetMs >= plausibleMsMin
}

/** Distances are compressed logarithmically on this scale, so a century takes about a minute. */
const compressionMs = 3_000

function dateIn(period: EndedPeriod, atMs: number, limitMs: number): number {
  const { endMs, offsetMs, stepMs } = period
  // If only a step has moved the period's end into the future, that step was a mistake.
  const aheadMs = endMs + offsetMs - limitMs
  const isMistake = aheadMs > stepMs / 2 && aheadMs <= stepMs
  const beforeEndMs = compressionMs * Math.log1p(Math.max(0, endMs - atMs) / compressionMs)
  return Math.min(atMs + offsetMs - (isMistake ? stepMs : 0), limitMs - Math.floor(beforeEndMs))
}

/** Ends the current period at `endMs`, and begins a new period with the same offset. */
export function withNewPeriod(
  { ended, current }: Timeline,
  { endMs, startMs }: { readonly endMs: number; readonly startMs: number },
): Timeline {
  const { offsetMs } = current
  return {
    ended: [...ended, { ...current, endMs }],
    current: { startMs, offsetMs, stepMs: 0 },
  }
}

/** A step undoes another step if their sum is smaller than this. */
const undoMsMax = 2_000

/** Changes the offset of the current period. */
export function withOffset({ ended, current }: Timeline, offsetMs: number): Timeline {
  return { ended, current: { ...current, offsetMs, stepMs: offsetMs - current.offsetMs } }
}

/**
 * Follows a step of a running clock. If the step undoes the latest step of the periods just before,
 * the agent was restarted while the clock was wrong, and those periods change as well.
 */
export function withStep(timeline: Timeline, offsetMs: number): Timeline {
  const { ended, current } = timeline
  const stepMs = offsetMs - current.offsetMs
  const isUndone = (period: EndedPeriod, at: number): boolean => {
    // A gap of about the step's size shows that the clock went wrong during the restart instead.
    const gapMs = (ended[at + 1] ?? current).startMs - period.endMs
    if (period.offsetMs !== current.offsetMs || gapMs > Math.abs(stepMs) / 2) return false
    return Math.abs(stepMs) >= clockToleranceMs && Math.abs(period.stepMs + stepMs) < undoMsMax
  }
  const lastKept = ended.findLastIndex((period, at) => !isUndone(period, at))
  const stepped = ended.map((each, at) => (at > lastKept ? { ...each, offsetMs, stepMs } : each))
  return withOffset({ ended: stepped, current }, offsetMs)
}

/**
 * The maximum number of ended periods that are stored. A board without a clock battery adds one
 * period with every boot, but only periods that still date an object are kept.
 */
const endedMax = 64

/**
 * Prepares a timeline for storage, given all times in the stored objects. Ended periods that contain
 * none of these times are dropped, except for the newest one.
 */
export function fittedTo(timeline: Timeline, timesMs: readonly number[]): Timeline {
  const ended = splitAtFuture(timeline, timesMs)
  const used = new Set([ended.length - 1])
  for (const atMs of timesMs) used.add(ended.findIndex(({ endMs }) => atMs <= endMs))
  return { ...timeline, ended: ended.filter((_, at) => used.has(at)).slice(-endedMax) }
}

/**
 * Splits the newest ended period where its dates jump into the future. The dates before the jump are
 * then not compressed together with the false ones.
 */
function splitAtFuture(timeline: Timeline, timesMs: readonly number[]): readonly EndedPeriod[] {
  const { ended, current } = timeline
  const last = ended.at(-1)
  if (last?.stepMs !== 0) return ended
  const futureMs = current.startMs + current.offsetMs - last.offsetMs
  const own = timesMs.filter((atMs) => atMs >= last.startMs && atMs <= last.endMs)
  const endMs = own.reduce((ms, atMs) => (atMs <= futureMs ? Math.max(ms, atMs) : ms), -Infinity)
  const startMs = own.reduce((ms, atMs) => (atMs > futureMs ? Math.min(ms, atMs) : ms), Infinity)
  if (endMs === -Infinity || startMs === Infinity) return ended
  return ended.toSpliced(-1, 1, { ...last, endMs }, { ...last, startMs })
}
