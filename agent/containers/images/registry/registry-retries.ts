// Decides whether a registry's refusal is worth another attempt. Some registries respond with 429 for
// a few milliseconds, whereas Docker Hub's pull limit lasts for hours.

import type { IncomingHttpHeaders } from 'node:http'

/** The number of retries for each status. A server error is more likely to last than a rate limit. */
const retriesMax: Readonly<Record<number, number>> = {
  408: 3,
  429: 5,
  500: 3,
  502: 3,
  503: 3,
  504: 3,
}
/** The first pause, which doubles with each retry. */
const firstPauseMs = 200
/** The limit on all pauses of one request. A longer wait is left to the user. */
const pausesMsMax = 15_000

/**
 * Returns the pause before the next attempt, or undefined if the response is final. `pausesMs` are
 * the earlier pauses of this request.
 */
export function retryPauseMs(
  { status, headers }: { readonly status: number; readonly headers: IncomingHttpHeaders },
  pausesMs: readonly number[],
): number | undefined {
  if (pausesMs.length >= (retriesMax[status] ?? 0)) return undefined
  const asked = requestedWait(headers)
  // Every response of some registries describes their limit, even if it has not been reached.
  const isAsking = status === 429 || headers['retry-after'] !== undefined
  const pauseMs = Math.max(firstPauseMs * 2 ** pausesMs.length, isAsking ? (asked?.ms ?? 0) : 0)
  return pausesMs.reduce((sum, ms) => sum + ms, pauseMs) <= pausesMsMax ? pauseMs : undefined
}

/**
 * Returns the wait that a response asks for. The headers may contain a number of seconds, a date or a
 * Unix time. If `isExact` is false, the limit ends at some time within the wait.
 */
export function requestedWait(
  headers: IncomingHttpHeaders,
): { readonly ms: number; readonly isExact: boolean } | undefined {
  const header = (name: string): string => String(headers[name] ?? '')
  const now = Date.parse(header('date')) / 1000
  const secondsOf = (value: string): number => {
    if (!/^\d+(\.\d+)?$/.test(value)) return Date.parse(value) / 1000 - now
    return Number(value) > 1_000_000_000 ? Number(value) - now : Number(value)
  }
  const [exact] = ['retry-after', 'x-retry-after', 'ratelimit-reset', 'x-ratelimit-reset']
    .map((name) => secondsOf(header(name)))
    .filter((seconds) => seconds >= 0)
  if (exact !== undefined) return { ms: exact * 1000, isExact: true }
  // Docker Hub sends "100;w=21600", which means 100 requests per six hours.
  const window = Number(/;\s*w=(\d+)/.exec(header('ratelimit-limit'))?.[1])
  const hasRest = Number.parseInt(header('ratelimit-remaining'), 10) > 0
  return window > 0 && !hasRest ? { ms: window * 1000, isExact: false } : undefined
}
