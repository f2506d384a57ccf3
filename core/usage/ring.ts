// Ring: a day's history of a node and of each service on it, in a fixed size. Each measure has 348 codes of 16 bits
// (measure.ts), of which the oldest is written over:
//
//   | 60 minutes | 288 times five minutes |     flows: the amount within the point; levels: the highest
//
// Minutes are numbered as they pass, and no date is kept: a point has an age, and whoever asks makes a time of it.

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
/** A minute that is recorded so much too late is no hole meanwhile. */
const lateMsMax = 5_000

/** Of each measure that has any: the hour's codes, then the day's; the oldest first. */
export type Codes = Readonly<Partial<Record<Measure, Uint16Array>>>

/** The curves of a node, or of a service on it, up to the moment at which they were asked for. */
export interface Excerpt {
  /** How long ago this ring has begun. */
  readonly ageMs: number
  /** The day's newest point is under way: its flows are the amounts of so many minutes. */
  readonly newestMinutes: number
  readonly codes: Codes
}

export interface RecordedMinutes extends Collected {
  /** When they have ended, by a clock that never jumps. Before them, back to the last record, is a hole. */
  readonly atMs: number
  /** 1, unless the agent was held up: flows are spread over all of them then. */
  readonly minutes: number
}

export class Ring {
  readonly #node = new Track({ isHoleIdle: false })
  /** The longest silent first. */
  readonly #services = new Map<string, Track>()
  /** The number of the newest minute. */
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
    // Those that have a place come first: one that runs never gives way, however many others do.
    const isKnown = ([name]: readonly [string, Amounts]): boolean => this.#services.has(name)
    const all = [...services]
    for (const [name, amounts] of [...all.filter(isKnown), ...all.filter((one) => !isKnown(one))]) {
      this.#trackFor(name)?.write(span, amounts)
    }
    for (const [name, track] of this.#services) {
      if (this.#minute - track.newest >= dayMinutes) this.#services.delete(name)
    }
  }

  /** Names of the services that have a history. */
  services(): readonly string[] {
    return [...this.#services.keys()]
  }

  /** Of a service, or without one of the node. Undefined before the first record. */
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

  /** Undefined where all places are had by services that run. */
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

/** The curves of one thing. */
class Track {
  /** The number of the last minute that was written. */
  newest = -1
  /** Those that it has ever had, in the order of their codes. */
  #measures: readonly Measure[] = []
  /** One array for all: each would cost a third more than its bytes. */
  #codes = new Uint16Array(0)
  /** A service uses nothing in a minute without figures; a node does, and nobody has looked. */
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
      // From where it was left: what the ring has there is a day old.
      for (let minute = Math.max(this.newest + 1, last - dayMinutes); minute <= last; minute++) {
        codes[minute % hourPoints] = minute < first ? absentCode : encodeAmount(measure, share)
        const point = Math.floor(minute / minutesPerDayPoint)
        codes[hourPoints + (point % dayPoints)] = this.#dayCode(measure, { codes, minute })
      }
    }
    this.newest = last
  }

  /** Up to that minute, which is not before the newest. */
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

  /** Of the five minutes that this one is in, as far as they have come. */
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

/** The points that end with number `now`, in order; those after the newest are holes. */
function unroll(
  ring: Uint16Array,
  { newest, now }: { readonly newest: number; readonly now: number },
): Uint16Array {
  return ring.map((_, at) => {
    const point = now - ring.length + 1 + at
    return point < 0 || point > newest ? absentCode : (ring[point % ring.length] ?? absentCode)
  })
}
