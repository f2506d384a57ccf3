// Formats ages, times of day, sizes and counts for all status output. This file also runs in
// browsers.

import { dayMs, formatDay, formatTime, hourMs, minuteMs } from '../base/time.ts'

/** Returns "No problems", "1 problem" or, for example, "3 problems". */
export function formatHeadline(count: number): string {
  if (count === 0) return 'No problems'
  return count === 1 ? '1 problem' : `${count} problems`
}

/** Follows a headline for a client that sees only one stack, and so not the problems of nodes. */
export function formatStackScope(stack: string | undefined): string {
  return stack === undefined ? '' : ` in stack ${stack}`
}

/** Formats a duration as, for example, "2 s", "14 min", "2 h" or "34 days". */
export function formatAge(ms: number): string {
  const seconds = Math.max(0, Math.round(ms / 1000))
  if (seconds < 90) return `${seconds} s`
  if (ms < 90 * minuteMs) return `${Math.round(ms / minuteMs)} min`
  return ms < 36 * hourMs ? `${Math.round(ms / hourMs)} h` : `${Math.round(ms / dayMs)} days`
}

/**
 * Formats a time as "02:58". A time that is at least 20 hours old includes its date, so that it is
 * not mistaken for a time on the current day.
 */
export function formatClock(
  atMs: number,
  { nowMs, utcOffsetMs = 0 }: { readonly nowMs: number; readonly utcOffsetMs?: number },
): string {
  const time = formatTime(atMs + utcOffsetMs).slice(11, 16)
  return nowMs - atMs < 20 * hourMs ? time : `${formatDay(atMs + utcOffsetMs)} ${time}`
}

/** Formats a size in decimal units, such as "1.9 GB", "412 MB" or "9 kB". */
export function formatBytes(bytes: number): string {
  if (bytes >= 999.5e6) return `${(bytes / 1e9).toFixed(bytes < 9.95e9 ? 1 : 0)} GB`
  return bytes >= 999.5e3 ? `${Math.round(bytes / 1e6)} MB` : `${Math.round(bytes / 1e3)} kB`
}

/** Formats a count with its noun, such as "1 task" or "5 tasks". */
export function formatCount(count: number, noun: string): string {
  return `${count} ${noun}${count === 1 ? '' : 's'}`
}

/** Formats a list as "a", "a and b", or "a, b, c and 2 others". */
export function formatNames(names: readonly string[], partsMax = 4): string {
  const shown = partsMax - 1
  const parts =
    names.length > partsMax
      ? [...names.slice(0, shown), formatCount(names.length - shown, 'other')]
      : names
  return parts.length < 2 ? parts.join('') : `${parts.slice(0, -1).join(', ')} and ${parts.at(-1)}`
}

/** Adds a final period to a text, unless it already ends like a sentence. */
export function asSentence(text: string): string {
  return /[.!?]$/.test(text) ? text : `${text}.`
}

/** Says how many nodes a finished change has not reached yet. */
export function formatAbsent(count: number): string {
  return count === 1
    ? '1 node is down and will follow when it returns.'
    : `${count} nodes are down and will follow when they return.`
}

/** A node that did not answer a question to all nodes. */
export interface MissedNode {
  readonly name: string
  readonly reason: string
}

/** Up to this many nodes are listed with their own reasons. */
export const missedNodesMax = 4

/** Combines many nodes into one entry, so that a warning stays short in a large cluster. */
export function summarizeMissed(missed: readonly MissedNode[]): readonly MissedNode[] {
  if (missed.length <= missedNodesMax) return missed
  const name = formatNames(missed.map((each) => each.name).sort())
  return [{ name, reason: 'the nodes are not available' }]
}
