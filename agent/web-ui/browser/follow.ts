// Keeps the data of a visible tab up to date. It follows the main stream, and polls for the
// additional data that some screens need. Each loop runs until its signal is aborted.

import { minuteMs } from '../../../core/base/time.ts'
import type { History, ServiceTrends } from '../../../core/usage/usage.ts'
import { fetchJson, fetchLines, ResponseError, whyFailed } from './client.ts'
import { isPlainName, type Place } from './place.ts'
import { type PortReading, portRatesOf } from './port-rates.ts'
import {
  beatEveryMs,
  type PortStats,
  paths,
  type StreamLine,
  type StreamQuery,
} from './protocol.ts'
import type { DetailRequest } from './screen-data.ts'
import type { Fetched, Local } from './view.ts'

const retryMs = { min: 1_000, max: 15_000 }
/** The polling interval for sparklines, which gain one point every half hour. */
const trendsEveryMs = 10 * minuteMs

export function streamQueryOf(place: Place): StreamQuery {
  if (!('name' in place) || !isPlainName(place.name)) return {}
  if (place.type === 'logs') return { logs: place.name, ...(place.only && { node: place.only }) }
  return place.type === 'service' ? { service: place.name } : {}
}

/**
 * Reads the main stream of updates from the server. If the stream breaks, this function reports an
 * `end` line and reconnects. Reconnecting is useful because the connection may use an ssh tunnel
 * that recovers.
 */
export async function followStream(
  query: StreamQuery,
  take: (line: StreamLine) => void,
  signal: AbortSignal,
): Promise<void> {
  let waitMs = retryMs.min
  while (!signal.aborted) {
    const stop = new AbortController()
    const abort = (): void => stop.abort()
    signal.addEventListener('abort', abort)
    let silence = setTimeout(abort, 2 * beatEveryMs)
    let refused: ResponseError | undefined
    try {
      for await (const line of fetchLines<StreamLine>(paths.stream, {
        query: { ...query },
        signal: stop.signal,
      })) {
        clearTimeout(silence)
        silence = setTimeout(abort, 2 * beatEveryMs)
        take(line)
        if (line.type === 'overview') waitMs = retryMs.min
        if (line.type === 'end') return
      }
    } catch (error) {
      if (error instanceof ResponseError) refused = error
    } finally {
      clearTimeout(silence)
      signal.removeEventListener('abort', abort)
      abort()
    }
    if (signal.aborted) return
    take({ type: 'end', message: refused?.message ?? '' })
    // Retrying is pointless after a 401, because the user needs a new login link.
    if (refused?.status === 401) return
    await pause(waitMs)
    waitMs = Math.min(2 * waitMs, retryMs.max)
  }
}

export interface Poller {
  readonly set: (change: Local) => void
  /**
   * Returns the polling interval for the port counters of the displayed service, or undefined if
   * the service has no port in the routing mesh.
   */
  readonly portsEveryMs: () => number | undefined
  /** True if many nodes contribute to the charts of the displayed service. */
  readonly isWidespread?: boolean
  readonly signal: AbortSignal
}

/** Starts polling for the data that a screen needs in addition to the main stream. */
export function pollFor(place: Place, poller: Poller): void {
  const { set } = poller
  if (place.type === 'cluster' || place.type === 'services' || place.type === 'stack') {
    void poll<ServiceTrends>(
      { path: paths.history, query: {}, everyMs: trendsEveryMs },
      (trends) => set({ trends }),
      poller,
    )
  }
  if (place.type === 'service' || place.type === 'node') {
    void poll<History>(
      {
        path: paths.history,
        query: { [place.type]: place.name },
        everyMs: poller.isWidespread ? trendsEveryMs : minuteMs,
      },
      (history) => set({ history }),
      poller,
    )
  }
  if (place.type === 'service') void pollPorts(place.name, poller)
}

export function pollDetail({ name, query, everyMs }: DetailRequest, poller: Poller): void {
  void poll({ path: paths[name], query, everyMs }, (asked) => poller.set({ [name]: asked }), poller)
}

async function poll<T>(
  {
    path,
    query,
    everyMs,
  }: { readonly path: string; readonly query: Record<string, string>; readonly everyMs: number },
  take: (asked: Fetched<T>) => void,
  { signal }: Poller,
): Promise<void> {
  while (!signal.aborted) {
    const asked = await attempt(fetchJson<T>(path, { query, signal }))
    if (!signal.aborted) take(asked)
    await pause('value' in asked ? everyMs : retryMs.max)
  }
}

async function pollPorts(service: string, { set, portsEveryMs, signal }: Poller): Promise<void> {
  let before: PortReading | undefined
  while (!signal.aborted) {
    const everyMs = portsEveryMs()
    const asked =
      everyMs === undefined
        ? { value: { Ports: [] } }
        : await attempt(fetchJson<PortStats>(paths.ports, { query: { service }, signal }))
    if (signal.aborted) return
    const after = 'value' in asked ? { atMs: performance.now(), usage: asked.value } : undefined
    if ('failure' in asked) set({ ports: asked })
    else if (before && after) set({ ports: { value: portRatesOf(before, after) } })
    before = everyMs === undefined && before === undefined ? undefined : after
    await pause(everyMs ?? retryMs.min)
  }
}

function attempt<T>(work: Promise<T>): Promise<Fetched<T>> {
  return work.then(
    (value) => ({ value }),
    (error) => ({ failure: whyFailed(error) }),
  )
}

function pause(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms))
}
