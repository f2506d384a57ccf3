// Merges up to four streams from the agent into a single stream for each visible tab. A browser
// opens at most six connections to a server, so separate streams would soon use all of them. Each
// source stream follows this cycle:
//
//   connecting --response--> begun --lines--> closed or failed --report the reason, wait--> connecting
//
// Nothing is queued here. A source is read only after the browser has accepted the previous line
// from that source (backpressure).

import { CodedError } from '../../../core/base/error.ts'
import type { Clock } from '../../base/clock.ts'
import { type ApiClient, formatFilters, type Query } from '../../cli/api.ts'
import { readJsonLines } from '../../cli/json-lines.ts'
import {
  beatEveryMs,
  fewNodesMax,
  logLinesMax,
  type Source,
  type StreamLine,
  type StreamQuery,
} from '../browser/protocol.ts'
import { type AgentConnection, displayMessageOf } from './agent-connection.ts'
import { openLog } from './log-lines.ts'

export interface StreamOptions {
  readonly line: AgentConnection
  readonly clock: Pick<Clock, 'sleep' | 'after'>
  readonly query: StreamQuery
  /** Sends a line, and resolves when the browser can accept more. */
  readonly send: (line: StreamLine) => Promise<void>
  /** Aborted when the browser disconnects. */
  readonly signal: AbortSignal
}

/**
 * Opens one of the agent's streams, and resolves with the stream's lines once the agent has
 * responded.
 */
type Open = (api: ApiClient, signal: AbortSignal) => Promise<AsyncIterable<StreamLine>>

/**
 * The delays between attempts to reopen a stream from the agent. The last delay is used for all
 * further attempts.
 */
const pausesMs = [250, 500, 1_000, 2_000]

/**
 * The overview stream times out if no line arrives for this long. A working agent sends more than
 * two lines within this period, even when nothing changes.
 */
const silenceMsMax = 45_000

const usageMsPerNode = 300
const usageEveryMsMax = 120_000

/** Sends the merged stream to the browser until the signal is aborted. */
export async function sendStream(options: StreamOptions): Promise<void> {
  const { logs, node, service } = options.query
  const live = { follow: '1', tail: String(logLinesMax) }
  const openUsage = jsonLines('usage', {
    path: '/skep/figures',
    query: { follow: 'true', service },
  })
  const sources: Readonly<Partial<Record<Source, Open>>> = {
    overview: jsonLines('overview', { path: '/skep/overview', query: { follow: 'true' } }),
    usage: async (api, signal) => paceUsage(await openUsage(api, signal)),
    events: jsonLines('event', {
      path: '/events',
      query: { tasks: 'true', since: '0', filters: formatFilters({ scope: ['swarm'] }) },
    }),
    ...(logs === undefined
      ? {}
      : { logs: (api, signal) => openLog(api, { name: logs, node, query: live, signal }) }),
  }
  const names = ['overview', 'usage', 'events', 'logs'] as const
  await Promise.all([
    beat(options),
    ...names.map((source) => {
      const open = sources[source]
      return open && follow(options, { source, open })
    }),
  ])
}

function jsonLines(
  type: 'overview' | 'usage' | 'event',
  { path, query }: { readonly path: string; readonly query: Query },
): Open {
  async function* wrapped(body: AsyncIterable<Uint8Array>): AsyncGenerator<StreamLine> {
    // Values are forwarded without validation, because the agent is trusted to follow its own API
    // and only the browser interprets them.
    for await (const { value } of readJsonLines<never>(body)) yield { type, value }
  }
  return async (api, signal) => wrapped((await api.stream('GET', path, { query, signal })).body)
}

/**
 * Skips snapshots in a large cluster. Each snapshot lists all nodes, so a phone would otherwise
 * receive a megabyte a minute from 100 nodes. The browser polls the ports at the same pace.
 */
export async function* paceUsage(lines: AsyncIterable<StreamLine>): AsyncGenerator<StreamLine> {
  let index = 0
  for await (const line of lines) {
    if (line.type !== 'usage') continue
    const { Nodes, Missed, EveryMs } = line.value
    const count = Nodes.length + Missed.length
    const step =
      count > fewNodesMax
        ? Math.ceil(Math.min(usageEveryMsMax, count * usageMsPerNode) / EveryMs)
        : 1
    // Slow nodes are missing from the first snapshot, so the second one is always sent.
    if (index === 0 || (index - 1) % step === 0)
      yield { ...line, value: { ...line.value, EveryMs: step * EveryMs } }
    index++
  }
}

async function beat({ clock, send, signal }: StreamOptions): Promise<void> {
  for (;;) {
    await clock.sleep(beatEveryMs, signal).catch(() => undefined)
    if (signal.aborted) return
    await send({ type: 'beat' })
  }
}

async function follow(
  { line, clock, send, signal }: StreamOptions,
  { source, open }: { readonly source: Source; readonly open: Open },
): Promise<void> {
  let said = ''
  const sayBroken = async (message: string): Promise<void> => {
    if (message === said || signal.aborted) return
    said = message
    await send({ type: 'broken', source, message })
  }
  for (let tries = 0; !signal.aborted; tries++) {
    const api = line.connect()
    let failure: string | undefined
    /**
     * Starts a timeout for the overview stream. The timeout is needed because a hung agent does not
     * close its connections. Without it, the web UI would show old data as if it were current.
     */
    const watchSilence = (): (() => void) => {
      if (source !== 'overview') return () => undefined
      return clock.after(silenceMsMax, () => {
        failure = `the agent has not responded for ${silenceMsMax / 1000} seconds`
        void sayBroken(failure)
        api.close()
      })
    }
    let unwatch = watchSilence()
    try {
      await line.reached()
      const lines = await open(api, signal)
      failure = undefined
      said = ''
      await send({ type: 'begun', source })
      for await (const one of lines) {
        tries = 0
        // The timeout for the agent's next line is suspended while this code waits for the browser.
        unwatch()
        await send(one)
        unwatch = watchSilence()
      }
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      failure ??= displayMessageOf(error)
    } finally {
      unwatch()
      api.close()
    }
    await sayBroken(failure ?? 'the agent closed the stream')
    await clock.sleep(pausesMs[tries] ?? Math.max(...pausesMs), signal).catch(() => undefined)
  }
}
