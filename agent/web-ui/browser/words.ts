// Formats numbers, times and image names for the web UI. Formats that are shared with the CLI are
// in core/status/wording.ts.

import { formatTime } from '../../../core/base/time.ts'
import { formatBytes } from '../../../core/status/wording.ts'

/**
 * The cluster's current time and its offset from UTC. The browser's own clock and time zone are not
 * used for display.
 */
export interface Clock {
  readonly nowMs: number
  readonly utcOffsetMs: number
}

const timeLengths = { minutes: 5, seconds: 8, milliseconds: 12 } as const

/** Formats a time of day as "03:12", "03:12:40" or "03:12:40.530". */
export function formatTimeOfDay(
  atMs: number,
  clock: Clock,
  unit: keyof typeof timeLengths,
): string {
  const time = formatTime(Math.floor(atMs) + clock.utcOffsetMs).slice(11, -1)
  return (time.includes('.') ? time : `${time}.`).padEnd(12, '0').slice(0, timeLengths[unit])
}

/**
 * Formats 0.46 as "46 %". Values below one percent get a decimal ("0.3 %"), so that a chart of
 * small values does not show only zeros.
 */
export function formatPercent(part: number): string {
  return `${part >= 0.0005 && part < 0.0095 ? (part * 100).toFixed(1) : Math.round(part * 100)} %`
}

/** Formats a rate as "0/s", "4.2/s" or "38/s". */
export function formatRate(perSecond: number): string {
  return `${perSecond < 9.95 ? Math.round(perSecond * 10) / 10 : Math.round(perSecond)}/s`
}

/** Unlike `formatBytes`, this does not round a small size to 0 kB. */
export function formatSize(bytes: number): string {
  return bytes < 999.5 ? `${Math.round(bytes)} B` : formatBytes(bytes)
}

export function formatByteRate(bytes: number): string {
  return `${formatSize(bytes)}/s`
}

/**
 * Returns the tag of an image, such as "2.4.0" for "registry.local:5000/shop/web:2.4.0@sha256:...".
 */
export function versionOf(image: string): string {
  const [name = '', digest] = image.split('@')
  return (
    /:([^:/]+)$/.exec(name)?.[1]?.replace(/^(\w{12})\w{52}$/, '$1') ??
    digest?.slice(7, 19) ??
    'latest'
  )
}

/** Returns an image name without its registry, such as "shop/web:2.4.0". */
export function shortImage(image: string): string {
  return image.replace(/^(localhost|[^/]*[.:][^/]*)\//, '')
}

/**
 * Turns an error message into a sentence that can stand alone. If the message starts with a command
 * name, that name is not capitalized.
 */
export function asSentence(message: string): string {
  const first = message.startsWith('agent ') ? 'a' : message.charAt(0).toUpperCase()
  return `${first}${message.slice(1).replace(/\.$/, '')}.`
}
