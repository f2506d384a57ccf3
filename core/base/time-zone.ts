// Converts between local time and UTC. Time zone rules change, so they are not part of core. The
// caller supplies a ZoneOffset function, and results are stored as absolute times.

/**
 * Returns how many milliseconds a time zone such as "Europe/Berlin" is ahead of UTC at a given
 * time. Returns undefined if the zone is unknown.
 */
export type ZoneOffset = (zone: string, atMs: number) => number | undefined

/** A ZoneOffset for which every zone is unknown. */
export const noZones: ZoneOffset = () => undefined

/** The UTC offsets around one local day, during which the offset may change once. */
export interface WallClock {
  /** The offsets from UTC before and after the change. */
  readonly beforeMs: number
  readonly afterMs: number
  /** The time of the change, or Infinity if the offset does not change on that day. */
  readonly changeAtMs: number
}

const hourMs = 3_600_000
const dayMs = 24 * hourMs

/**
 * Returns the UTC offsets around a local day. `day` is the number of days since 1 January 1970.
 * `offsetAt` returns the offset at a given time.
 */
export function wallClock(day: number, offsetAt: (atMs: number) => number): WallClock {
  // This UTC interval contains the local day in every zone from UTC-12 to UTC+14, with a margin of
  // one hour.
  let [from, to] = [day * dayMs - 15 * hourMs, (day + 1) * dayMs + 13 * hourMs]
  const [beforeMs, afterMs] = [offsetAt(from), offsetAt(to)]
  if (beforeMs === afterMs) return { beforeMs, afterMs, changeAtMs: Infinity }
  while (to - from > 1) {
    const middle = Math.floor((from + to) / 2)
    if (offsetAt(middle) === beforeMs) from = middle
    else to = middle
  }
  return { beforeMs, afterMs, changeAtMs: to }
}

/**
 * Converts a local time (milliseconds since 1970, as if it were UTC) to absolute times. There are
 * two results if the clocks were set back. A skipped local time is interpreted with the offset from
 * before the change (RFC 5545, 3.3.5).
 */
export function localToAbsoluteTimes(
  clock: WallClock,
  localMs: number,
): readonly [number, ...number[]] {
  const [first, second] = [localMs - clock.beforeMs, localMs - clock.afterMs]
  if (second < clock.changeAtMs) return [first]
  return first < clock.changeAtMs ? [first, second] : [second]
}
