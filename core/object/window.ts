// Defines the node label skep.window, a cron expression for the minutes in which a release or an
// upgrade may begin on the node.

import { type Cron, nextTime, parseCron, zoneExamples } from '../base/cron.ts'
import { CodedError } from '../base/error.ts'
import { minuteMs } from '../base/time.ts'
import type { ZoneOffset } from '../base/time-zone.ts'
import type { Node } from './node.ts'
import type { WallOffset } from './timeline.ts'

export const windowLabel = 'skep.window'

/** In a shorter window, a box may not get its turn. */
export const windowMinutesMin = 30

export interface Clock {
  readonly nowMs: number
  readonly wall: WallOffset
  readonly zoneOffset: ZoneOffset
}

export function windowOf({ spec }: Pick<Node, 'spec'>): string | undefined {
  return spec.labels[windowLabel] || undefined
}

/**
 * Returns undefined while the window is open. Otherwise, it returns the time of day at which the window
 * opens, or 0 if that is unknown. An invalid window stays closed, because its author wanted protection.
 */
export function closedUntilMs(text: string, clock: Clock): number | undefined {
  const { nowMs, wall, zoneOffset } = clock
  if (!wall.isSettled) return 0
  const dateMs = nowMs + wall.offsetMs
  try {
    const opensAtMs = nextTime(parseCron(text), dateMs - minuteMs, zoneOffset) ?? 0
    return opensAtMs > 0 && opensAtMs <= dateMs ? undefined : opensAtMs
  } catch (error) {
    if (error instanceof CodedError) return 0
    throw error
  }
}

/** Returns `closedUntilMs` for nodes, many of which share a window. A node without a window is open. */
export function windowsAt(clock: Clock): (node: Pick<Node, 'spec'>) => number | undefined {
  const known = new Map<string, number | undefined>()
  return (node) => {
    const text = windowOf(node)
    if (text !== undefined && !known.has(text)) known.set(text, closedUntilMs(text, clock))
    return known.get(text ?? '')
  }
}

/** Returns the length of the window's longest opening, up to an hour. Throws if the window is invalid. */
export function checkWindow(text: string, { nowMs, wall, zoneOffset }: Clock): number {
  const invalid = (reason: string): CodedError =>
    new CodedError(
      'invalid-argument',
      `label ${windowLabel}: ${reason}; "TZ=Europe/Berlin * 1-4 * * *" allows updates from 1:00 to 4:59`,
    )
  let cron: Cron
  try {
    cron = parseCron(text)
  } catch (error) {
    throw error instanceof CodedError ? invalid(error.message) : error
  }
  if (typeof cron.zone === 'string' && zoneOffset(cron.zone, nowMs) === undefined)
    throw invalid(`unknown time zone "${cron.zone}": ${zoneExamples}`)
  if (nextTime(cron, nowMs + wall.offsetMs, zoneOffset) === undefined)
    throw invalid(`"${text}" matches no date`)
  let [count, countMax] = [0, 0]
  // The second day covers an opening that spans midnight.
  for (let minute = 0; minute < 2 * 24 * 60; minute++) {
    const isOpen = cron.minutes.has(minute % 60) && cron.hours.has(Math.floor(minute / 60) % 24)
    count = isOpen ? count + 1 : 0
    countMax = Math.max(count, countMax)
  }
  return Math.min(60, countMax)
}
