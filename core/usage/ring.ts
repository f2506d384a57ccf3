// Stores one day of usage history for a node and each of its services in fixed-size ring buffers.
// Each metric has 348 samples of 16 bits (measure.ts), and a new sample overwrites the oldest one:
//
//   | 60 points of one minute | 288 points of five minutes |
//
// For a counter, a sample is the increase during its period. For a level, such as memory usage, a
// sample is the peak.
//
// Minutes are numbered consecutively, and no dates are stored. The code that reads the history
// computes the time of each sample from the sample's age.

import { limits } from '../base/limits.ts'
import { minuteMs } from '../base/time.ts'
import type { Collected } from './ledger.ts'
import {
  type Amounts,
  absentCode,
  decodeAmount,
  encodeAmount,
  isLevel,
  type Measure,
  measures,
} from './measure.ts'

export const hourPoints = 60
export const dayPoints = 288
export const minutesPerDayPoint = 5
const dayMinutes = dayPoints * minutesPerDayPoint
/**
 * The maximum delay in recording the usage of one minute. A longer delay causes a gap in the
 * history.
 */
const lateMsMax = 5_000

/**
 * The encoded samples of each recorded metric. The samples of the last hour come first, followed by
 * the samples of the last day. Both parts start with their oldest sample.
 */
export type Codes = Readonly<Partial<Record<Measure, Uint16Array>>>

/**
 * The time series of a node, or of one service on that node. The series ends at the time of the
 * request.
 */
export interface Excerpt {
  /** The time since this node began to record its usage history. */
  readonly ageMs: number
  /** The number of minutes covered by the newest five-minute point, which is still incomplete. */
  readonly newestMinutes: number
  readonly codes: Codes
}

export interface RecordedMinutes extends Collected {
  /**
   * The end of the period that this record covers, on a monotonic clock. The history has a gap if
   * this period starts after the end of the previous record's period.
   */
  readonly atMs: number
  /**
   * The number of minutes that this record covers, which is normally 1. If the agent was delayed,
   * the counter increases are spread evenly over this many minutes.
   */
  readonly minutes: number
}

export class Ring {
  readonly #node = new Track({ isHoleIdle: false })
  /** The services, least recently updated first. */
  readonly #services = new Map<string, Track>()
  /** The sequence number of the most recently recorded minute. */
  #minute = -1
  #beganMs: number | undefined
  #recordedMs: number | undefined

  record({ atMs, minutes, node, services }: RecordedMinutes): void {
    const passed = Math.round((atMs - (this.#recordedMs ?? atMs)) / minuteMs)
    this.#minute += Math.max(minutes, passed)
    this.#beganMs ??= atMs - minutes * minuteMs
    this.#recordedMs = atMs
    const span = { last: this.#minute, minutes }
    this.#node.write(span, node)
    // Services that already have a history are written first. Writing marks these services as
    // running, so that their histories are not evicted to make room for new services.
    const isKnown = ([name]: readonly [string, Amounts]): boolean => this.#services.has(name)
    const all = [...services]
    for (const [name, amounts] of [...all.filter(isKnown), ...all.filter((one) => !isKnown(one))]) {
      this.#trackFor(name)?.write(span, amounts)
    }
    for (const [name, track] of this.#services) {
      if (this.#minute - track.newest >= dayMinutes) this.#services.delete(name)
    }
  }

  /** Returns the names of the services that have a history. */
  services(): readonly string[] {
    return [...this.#services.keys()]
  }

  /**
   * Returns the history of a service, or of the node if no service is given. Returns undefined
   * before the first record.
   */
  excerpt(nowMs: number, service?: string): Excerpt | undefined {
    if (this.#beganMs === undefined || this.#recordedMs === undefined) return undefined
    const silentMs = Math.max(0, nowMs - this.#recordedMs - lateMsMax)
    const minute = this.#minute + Math.floor(silentMs / minuteMs)
    const track = service === undefined ? this.#node : this.#services.get(service)
    return {
      ageMs: Math.max(0, Math.round(nowMs - this.#beganMs)),
      newestMinutes: service === undefined ? minutesPerDayPoint : (minute % minutesPerDayPoint) + 1,
      codes: track?.read(minute) ?? {},
    }
  }

  /**
   * Returns the time series of a service, and creates it if necessary. Returns undefined if the
   * maximum number of series is reached and none can be evicted, because all of them belong to
   * running services.
   */
  #trackFor(name: string): Track | undefined {
    const known = this.#services.get(name)
    if (known === undefined && this.#services.size >= limits.historyServicesMax) {
      const [silent] = this.#services
      if (silent === undefined || silent[1].newest === this.#minute) return undefined
      this.#services.delete(silent[0])
    }
    const track = known ?? new Track({ isHoleIdle: true })
    this.#services.delete(name)
    this.#services.set(name, track)
    return track
  }
}

/** The time series of one node or service. */
class Track {
  /** The number of the last minute that was written. */
  newest = -1
  /**
   * The metrics that have been recorded at least once, in the order in which their samples are
   * stored.
   */
  #measures: readonly Measure[] = []
  /**
   * The samples of all metrics share one array, because separate arrays would need a third more
   * memory.
   */
  #codes = new Uint16Array(0)
  /**
   * True if a gap in the history means that there was no usage, which is the case for a service.
   * For a node, a gap means only that no measurement was taken.
   */
  readonly #isHoleIdle: boolean

  constructor({ isHoleIdle }: { readonly isHoleIdle: boolean }) {
    this.#isHoleIdle = isHoleIdle
  }

  write(span: { readonly last: number; readonly minutes: number }, amounts: Amounts): void {
    const { last, minutes } = span
    this.#makeRoom(amounts)
    for (const measure of this.#measures) {
      const [amount, codes] = [amounts[measure], this.#codesOf(measure)]
      const share = amount === undefined || isLevel(measure) ? amount : amount / minutes
      const first = isLevel(measure) ? last : last - minutes + 1
      // Minutes without a measurement are overwritten too, because their positions in the ring
      // buffer still hold old samples.
      for (let minute = Math.max(this.newest + 1, last - dayMinutes); minute <= last; minute++) {
        codes[minute % hourPoints] = minute < first ? absentCode : encodeAmount(measure, share)
        const point = Math.floor(minute / minutesPerDayPoint)
        codes[hourPoints + (point % dayPoints)] = this.#dayCode(measure, { codes, minute })
      }
    }
    this.newest = last
  }

  /**
   * Returns the encoded samples up to the given minute, which must not be earlier than `newest`.
   */
  read(minute: number): Codes {
    const pointOf = (one: number): number => Math.floor(one / minutesPerDayPoint)
    const read: Partial<Record<Measure, Uint16Array>> = {}
    for (const measure of this.#measures) {
      const codes = this.#codesOf(measure)
      const all = new Uint16Array(codes.length)
      all.set(unroll(codes.subarray(0, hourPoints), { newest: this.newest, now: minute }))
      const day = { newest: pointOf(this.newest), now: pointOf(minute) }
      all.set(unroll(codes.subarray(hourPoints), day), hourPoints)
      read[measure] = all
    }
    return read
  }

  #makeRoom(amounts: Amounts): void {
    const added = measures.filter((one) => one in amounts && !this.#measures.includes(one))
    if (added.length === 0) return
    this.#measures = this.#measures.concat(added)
    const codes = new Uint16Array(this.#measures.length * (hourPoints + dayPoints))
    codes.set(this.#codes)
    this.#codes = codes
  }

  #codesOf(measure: Measure): Uint16Array {
    const first = this.#measures.indexOf(measure) * (hourPoints + dayPoints)
    return this.#codes.subarray(first, first + hourPoints + dayPoints)
  }

  /**
   * Computes the encoded sample for the five-minute interval that contains the given minute. Only
   * the minutes recorded so far are included.
   */
  #dayCode(
    measure: Measure,
    { codes, minute }: { readonly codes: Uint16Array; readonly minute: number },
  ): number {
    let [count, sum, highest] = [0, 0, 0]
    for (let each = minute - (minute % minutesPerDayPoint); each <= minute; each++) {
      const amount = decodeAmount(measure, codes[each % hourPoints] ?? absentCode)
      if (amount === undefined) continue
      count++
      sum += amount
      highest = Math.max(highest, amount)
    }
    if (count === 0) return absentCode
    if (isLevel(measure)) return encodeAmount(measure, highest)
    return encodeAmount(measure, this.#isHoleIdle ? sum : (sum / count) * minutesPerDayPoint)
  }
}

/**
 * Returns the samples of a ring buffer in chronological order, ending with sample number `now`.
 * Samples after number `newest` were never written and are returned as absent.
 */
function unroll(
  ring: Uint16Array,
  { newest, now }: { readonly newest: number; readonly now: number },
): Uint16Array {
  return ring.map((_, at) => {
    const point = now - ring.length + 1 + at
    return point < 0 || point > newest ? absentCode : (ring[point % ring.length] ?? absentCode)
  })
}
