// Holds the state received on the stream from `agent ui`, and applies each new line to that state.

import { applyChange, type Overview } from '../../../core/status/overview.ts'
import type { UsageSnapshot } from '../../../core/usage/usage.ts'
import { type DisplayEvent, displayEventOf, isEcho } from './events.ts'
import { type Hello, type LogLine, logLinesMax, type Source, type StreamLine } from './protocol.ts'

export interface StreamState {
  readonly hello?: Hello
  readonly overview?: Overview
  /** How far the leader's clock is ahead of the browser's clock. */
  readonly leaderAheadMs: number
  /** The time, on the browser's clock, at which the overview was last known to be current. */
  readonly heardAtMs: number
  readonly usage?: UsageSnapshot | undefined
  /** The cluster's events, newest first. */
  readonly events: readonly DisplayEvent[]
  /** The log of the service that the stream was opened for, oldest line first. */
  readonly log: readonly NumberedLine[]
  readonly logLinesTaken: number
  /** The error message of each data source that is currently failing. */
  readonly broken: Readonly<Partial<Record<Source, string | undefined>>>
  /** The reason why the stream has closed, if it has. */
  readonly ended?: string | undefined
}

/** A log line with a sequence number, which distinguishes otherwise identical lines. */
export interface NumberedLine extends LogLine {
  readonly number: number
}

/**
 * The number of events to keep. A manager keeps the same number, counting both Docker events and
 * task events.
 */
const eventsMax = 512

export const initialStreamState: StreamState = {
  leaderAheadMs: 0,
  heardAtMs: 0,
  events: [],
  log: [],
  logLinesTaken: 0,
  broken: {},
}

/**
 * Returns the state after applying a stream line. `atMs` is the line's arrival time on the
 * browser's clock.
 */
export function applyLine(before: StreamState, line: StreamLine, atMs: number): StreamState {
  // An `end` or `broken` line does not prove that the data was current until now, because a hidden
  // tab may notice the disconnect much later.
  const isLive = staleReason(before) === undefined && line.type !== 'end' && line.type !== 'broken'
  const known = isLive ? { ...before, heardAtMs: atMs } : before
  switch (line.type) {
    case 'hello':
      return { ...before, hello: line, broken: { overview: before.broken.overview } }
    case 'begun':
      // Stale data stays greyed out until a new overview arrives.
      if (line.source === 'overview') return before
      return {
        ...known,
        broken: { ...known.broken, [line.source]: undefined },
        ...(line.source === 'events' ? { events: [] } : {}),
        ...(line.source === 'logs' ? { log: [] } : {}),
      }
    case 'broken': {
      const usage = line.source === 'usage' ? undefined : known.usage
      const broken = { ...known.broken, [line.source]: line.message }
      return {
        ...known,
        usage,
        broken,
        ...(line.source === 'overview' ? { ended: undefined } : {}),
      }
    }
    case 'overview':
      return {
        ...known,
        overview: applyChange(known.overview, line.value),
        leaderAheadMs: line.value.NowMs - atMs,
        heardAtMs: atMs,
        ended: undefined,
        broken: { ...known.broken, overview: undefined },
      }
    case 'usage':
      return { ...known, usage: line.value }
    case 'event':
      return { ...known, events: withEvent(known.events, displayEventOf(line.value)) }
    case 'log': {
      const lines = line.lines.map((each, at) => ({ ...each, number: known.logLinesTaken + at }))
      const log = [...known.log, ...lines].sort((a, b) => a.atMs - b.atMs).slice(-logLinesMax)
      return { ...known, log, logLinesTaken: known.logLinesTaken + lines.length }
    }
    case 'beat':
      return known
    case 'end':
      return { ...known, ended: line.message }
  }
}

function withEvent(
  events: readonly DisplayEvent[],
  event: DisplayEvent | undefined,
): readonly DisplayEvent[] {
  if (event === undefined || events.some((earlier) => isEcho(event, earlier))) return events
  const others = events.filter(({ key }) => key !== event.key)
  return [event, ...others].sort((a, b) => b.atMs - a.atMs).slice(0, eventsMax)
}

/** Returns the reason why the displayed data is stale, or undefined while the data is live. */
export function staleReason(known: StreamState): string | undefined {
  return known.ended ?? known.broken.overview
}
