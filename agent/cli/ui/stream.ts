// The one stream of a visible tab, joined from up to four of the agent: a browser has six connections to a server.
//
//   asking --answers--> begun --lines--> ends or breaks --says why, waits--> asking
//
// Nothing is queued here: a source reads on only when the browser has taken what it wrote (backpressure).

import { CodedError } from '../../../core/base/error.ts'
import type { Clock } from '../../base/clock.ts'
import { beatEveryMs, type Source, type StreamLine, type StreamQuery } from '../../ui/protocol.ts'
import { type ApiClient, formatFilters, type Query } from '../api.ts'
import { readJsonLines } from '../json-lines.ts'
import { type AgentLine, sentenceOf } from './agent-line.ts'
import { openLog } from './log-lines.ts'

export interface StreamOptions {
  readonly line: AgentLine
  readonly clock: Pick<Clock, 'sleep' | 'after'>
  readonly query: StreamQuery
  /** Resolves when the browser wants more. */
  readonly send: (line: StreamLine) => Promise<void>
  /** The browser has gone. */
  readonly signal: AbortSignal
}

/** Resolves when the agent has answered, with what then comes. */
type Open = (api: ApiClient, signal: AbortSignal) => Promise<AsyncIterable<StreamLine>>

/** After a break; the last one is repeated. */
const pausesMs = [250, 500, 1_000, 2_000]

/** The overview has a line also when nothing changes, more than twice in this time. */
const silenceMsMax = 45_000

/** Sends until the signal ends it. */
export async function sendStream(options: StreamOptions): Promise<void> {
  const { logs, service } = options.query
  const sources: Readonly<Partial<Record<Source, Open>>> = {
    overview: jsonLines('overview', { path: '/skep/overview', query: { follow: 'true' } }),
    usage: jsonLines('usage', {
      path: '/skep/figures',
      query: { follow: 'true', service },
    }),
    events: jsonLines('event', {
      path: '/events',
      query: { tasks: 'true', since: '0', filters: formatFilters({ scope: ['swarm'] }) },
    }),
    ...(logs === undefined ? {} : { logs: (api, signal) => openLog(api, { name: logs, signal }) }),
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
    // The agent is trusted to speak its own API: which type a value has is the page's affair.
    for await (const { value } of readJsonLines<never>(body)) yield { type, value }
  }
  return async (api, signal) => wrapped((await api.stream('GET', path, { query, signal })).body)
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
    /** An agent that hangs closes nothing, and the page would go on showing the past as the present. */
    const watchSilence = (): (() => void) => {
      if (source !== 'overview') return () => undefined
      return clock.after(silenceMsMax, () => {
        failure = `the agent has not answered for ${silenceMsMax / 1000} s`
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
        // The time that the browser takes is not the agent's.
        unwatch()
        await send(one)
        unwatch = watchSilence()
      }
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      failure ??= sentenceOf(error)
    } finally {
      unwatch()
      api.close()
    }
    await sayBroken(failure ?? 'the agent has ended its answer')
    await clock.sleep(pausesMs[tries] ?? Math.max(...pausesMs), signal).catch(() => undefined)
  }
}
