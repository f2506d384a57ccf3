// All that the stream of `agent ui` has told, and what one more line makes of it.

import { applyChange, type Overview } from '../../core/status/overview.ts'
import type { UsageSnapshot } from '../../core/usage/usage.ts'
import { type Happening, happeningOf, isEcho } from './events.ts'
import { type Hello, type LogLine, logLinesMax, type Source, type StreamLine } from './protocol.ts'

export interface Known {
  readonly hello?: Hello
  readonly overview?: Overview
  /** How far the leader's clock is ahead of the browser's. */
  readonly leaderAheadMs: number
  /** When the overview was last known to be true, by the browser's clock. */
  readonly heardAtMs: number
  readonly usage?: UsageSnapshot | undefined
  /** The newest first. */
  readonly events: readonly Happening[]
  /** Of the service that the stream was opened for, the newest last. */
  readonly log: readonly NumberedLine[]
  readonly logLinesTaken: number
  /** Why a source tells nothing now. */
  readonly broken: Readonly<Partial<Record<Source, string | undefined>>>
  /** Why there is no stream. */
  readonly ended?: string | undefined
}

/** Two lines may be alike in all else. */
export interface NumberedLine extends LogLine {
  readonly number: number
}

/** As many as a manager keeps of Docker's events, and of those of tasks. */
const eventsMax = 512

export const nothingKnown: Known = {
  leaderAheadMs: 0,
  heardAtMs: 0,
  events: [],
  log: [],
  logLinesTaken: 0,
  broken: {},
}

/** `atMs`: when the line came, by the browser's clock. */
export function takeLine(before: Known, line: StreamLine, atMs: number): Known {
  // An end may be noticed long after it was, as by a tab that was hidden.
  const isLive = whyGrey(before) === undefined && line.type !== 'end' && line.type !== 'broken'
  const known = isLive ? { ...before, heardAtMs: atMs } : before
  switch (line.type) {
    case 'hello':
      return { ...before, hello: line, broken: { overview: before.broken.overview } }
    case 'begun':
      // What is grey stays so until there is a new overview.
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
      return { ...known, events: withEvent(known.events, happeningOf(line.value)) }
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
  events: readonly Happening[],
  event: Happening | undefined,
): readonly Happening[] {
  if (event === undefined || events.some((earlier) => isEcho(event, earlier))) return events
  const others = events.filter(({ key }) => key !== event.key)
  return [event, ...others].sort((a, b) => b.atMs - a.atMs).slice(0, eventsMax)
}

/** Why what is shown is of the past; undefined while it is live. */
export function whyGrey(known: Known): string | undefined {
  return known.ended ?? known.broken.overview
}
