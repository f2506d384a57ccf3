// How the page writes figures, times and images, besides what it shares with the commands (core/status/wording.ts).

import { formatTime } from '../../core/base/time.ts'
import { formatBytes } from '../../core/status/wording.ts'

/** The time, and how far the cluster's local time is ahead of UTC. The browser's own clock and zone count for nothing. */
export interface Clock {
  readonly nowMs: number
  readonly utcOffsetMs: number
}

const timeLengths = { minutes: 5, seconds: 8, milliseconds: 12 } as const

/** "03:12", "03:12:40", "03:12:40.530". */
export function formatTimeOfDay(
  atMs: number,
  clock: Clock,
  unit: keyof typeof timeLengths,
): string {
  const time = formatTime(Math.floor(atMs) + clock.utcOffsetMs).slice(11, -1)
  return (time.includes('.') ? time : `${time}.`).padEnd(12, '0').slice(0, timeLengths[unit])
}

/** "46 %" of 0.46; below one percent "0.3 %", or a small curve would have only zeros. */
export function formatPercent(part: number): string {
  return `${part >= 0.0005 && part < 0.0095 ? (part * 100).toFixed(1) : Math.round(part * 100)} %`
}

/** "0/s", "4.2/s", "38/s". */
export function formatRate(perSecond: number): string {
  return `${perSecond < 9.95 ? Math.round(perSecond * 10) / 10 : Math.round(perSecond)}/s`
}

export function formatByteRate(bytes: number): string {
  return `${bytes < 999.5 ? `${Math.round(bytes)} B` : formatBytes(bytes)}/s`
}

/** "2.4.0" of "registry.local:5000/shop/web:2.4.0@sha256:...". */
export function versionOf(image: string): string {
  const [name = '', digest] = image.split('@')
  return (
    /:([^:/]+)$/.exec(name)?.[1]?.replace(/^(\w{12})\w{52}$/, '$1') ??
    digest?.slice(7, 19) ??
    'latest'
  )
}

/** The image without its registry: "shop/web:2.4.0". */
export function shortImage(image: string): string {
  return image.replace(/^(localhost|[^/]*[.:][^/]*)\//, '')
}
