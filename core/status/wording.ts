// Wording: how ages, times of day, sizes and counts are written wherever the state of a cluster is told. Browsers run
// this file too.

import { dayMs, formatDay, formatTime, hourMs, minuteMs } from '../base/time.ts'

/** "All is well", "1 thing is wrong", "3 things are wrong". */
export function formatHeadline(count: number): string {
  if (count === 0) return 'All is well'
  return count === 1 ? '1 thing is wrong' : `${count} things are wrong`
}

/** "2 s", "14 min", "2 h", "34 days". */
export function formatAge(ms: number): string {
  const seconds = Math.max(0, Math.round(ms / 1000))
  if (seconds < 90) return `${seconds} s`
  if (ms < 90 * minuteMs) return `${Math.round(ms / minuteMs)} min`
  return ms < 36 * hourMs ? `${Math.round(ms / hourMs)} h` : `${Math.round(ms / dayMs)} days`
}

/** "02:58"; with its day, "2026-11-12 02:58", from 20 hours on, before it could be taken for today's. */
export function formatClock(
  atMs: number,
  { nowMs, utcOffsetMs = 0 }: { readonly nowMs: number; readonly utcOffsetMs?: number },
): string {
  const time = formatTime(atMs + utcOffsetMs).slice(11, 16)
  return nowMs - atMs < 20 * hourMs ? time : `${formatDay(atMs + utcOffsetMs)} ${time}`
}

/** In units of 1000, as disks are sold: "1.9 GB", "48 GB", "412 MB", "9 kB". */
export function formatBytes(bytes: number): string {
  if (bytes >= 999.5e6) return `${(bytes / 1e9).toFixed(bytes < 9.95e9 ? 1 : 0)} GB`
  return bytes >= 999.5e3 ? `${Math.round(bytes / 1e6)} MB` : `${Math.round(bytes / 1e3)} kB`
}

/** "1 task", "5 tasks". */
export function formatCount(count: number, noun: string): string {
  return `${count} ${noun}${count === 1 ? '' : 's'}`
}
