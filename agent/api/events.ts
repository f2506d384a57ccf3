// Implements GET /events, which merges the engine's events and the cluster's events into one stream
// with one event per line.
//
//   engine  --line--line--------line-->  \
//                                          Lines are never split. Past events (`since`)
//   cluster --------line---line------->  /  are replayed in time order.
//
// The stream closes when both sources have reached `until`. As with Docker, it also closes when the
// engine stops, and clients then reconnect.

import { CodedError } from '../../core/base/error.ts'
import { parseFilters, type QueryFilters } from '../../core/store/query.ts'
import { readLines } from '../../net/base/streams.ts'
import { isOlder } from '../base/api-version.ts'
import { stackEvents } from './access/stack-status.ts'
import { type ClusterRequestContext, isRestricted, stackOf, unscoped } from './cluster-context.ts'
import { type ClusterEvent, type EventKinds, formatEvent, isWanted } from './event-log.ts'
import { readFlag, readTime } from './http/request-context.ts'
import { translateEvents } from './proxy/overlay-names.ts'

/** The maximum length of an engine event. A typical event has about 500 bytes, including labels. */
const lineBytesMax = 1024 * 1024

/**
 * The engine's replay of past events counts as finished when the engine has been silent for this
 * long. Past cluster events are held back until the replay has finished, so that the two sets of
 * events can be merged in time order.
 */
const replayQuietMs = 100

/** The interval between attempts to connect to an unreachable engine. */
const retryMs = 1_000

/**
 * The longest delay that setTimeout supports, about 24 days. A client whose `until` time is further
 * away has to reconnect.
 */
const timerMsMax = 2 ** 31 - 1

/** A slow client is disconnected when it has this many unread bytes. */
const unreadBytesMax = 4 * 1024 * 1024

/**
 * GET /events. With `tasks=true`, the stream includes task events. Throws `bad-request` for invalid
 * times or filters.
 */
export async function streamEvents(call: ClusterRequestContext): Promise<void> {
  const since = readTime(call, 'since')
  const until = readTime(call, 'until')
  if (since !== undefined && until !== undefined && until < since) {
    throw new CodedError(
      'bad-request',
      `\`since\` time (${call.query.get('since')}) cannot be after \`until\` time (${call.query.get('until')})`,
    )
  }
  const filters = parseFilters(call.query.get('filters') ?? undefined)
  const kinds = { hasTasks: readFlag(call, 'tasks') }
  const nowMs = call.api.backend.nowMs()
  const isPast = until !== undefined && until <= nowMs

  const shown = eventsOfClient(call)
  const type = contentTypeOf(call)
  const past = pastEvents(call, { filters, since, until, kinds }).flatMap(shown)
  const merge = startMerge(call, past, type === sequenceType ? '\x1e' : '')
  const stopListening = isPast
    ? undefined
    : call.api.events.listen((event) => {
        if (isWanted(event, filters)) shown(event).forEach(merge.take)
      }, kinds)
  const timer =
    until === undefined || isPast
      ? undefined
      : setTimeout(() => merge.endOurs(), Math.min(until - nowMs, timerMsMax))
  if (isPast) merge.endOurs()
  try {
    call.response.writeHead(200, { 'Content-Type': type })
    call.response.flushHeaders()
    await copyEngine(call, merge)
    await merge.ended
    merge.flush()
  } finally {
    stopListening?.()
    clearTimeout(timer)
    merge.close()
  }
  call.response.end()
}

/** Each event of this type starts with a record separator (RFC 7464). */
const sequenceType = 'application/json-seq'

/** Returns the format that the client prefers in its Accept header, from API 1.52 on. */
function contentTypeOf({ request, version }: ClusterRequestContext): string {
  const accepted = isOlder(version, '1.52') ? [] : (request.headers.accept ?? '').split(',')
  const [best] = accepted
    .map((entry) => ({
      type: entry.replace(/;.*/, '').trim(),
      weight: Number(/;\s*q=([\d.]+)/.exec(entry)?.[1] ?? 1),
    }))
    .filter(
      ({ type, weight }) => weight > 0 && ['application/x-ndjson', sequenceType].includes(type),
    )
    .toSorted((one, other) => other.weight - one.weight)
  return best?.type ?? 'application/json'
}

function eventsOfClient(
  call: ClusterRequestContext,
): (event: ClusterEvent) => readonly ClusterEvent[] {
  const stack = stackOf(call)
  if (stack === undefined) return (event) => [event]
  const { backend } = unscoped(call.api)
  return (event) =>
    backend.state().isManager ? stackEvents(backend.stale().view, stack, event) : []
}

function pastEvents(
  call: ClusterRequestContext,
  asked: {
    readonly filters: QueryFilters
    readonly since: number | undefined
    readonly until: number | undefined
    readonly kinds: EventKinds
  },
): readonly ClusterEvent[] {
  const { filters, since, until, kinds } = asked
  // As with Docker, `until` without `since` replays all retained events.
  if (since === undefined && until === undefined) return []
  return call.api.events
    .recent(kinds)
    .filter((event) => event.atMs >= (since ?? 0) && event.atMs <= (until ?? Infinity))
    .filter((event) => isWanted(event, filters))
}

interface Merge {
  /** Adds a new cluster event. */
  readonly take: (event: ClusterEvent) => void
  /** Adds a complete line from the engine. */
  readonly line: (line: string) => void
  /** Marks the end of the cluster's events, for example because `until` has been reached. */
  readonly endOurs: () => void
  /** Resolves when the cluster's events have ended or the client has disconnected. */
  readonly ended: Promise<void>
  /** Writes the past events that are still held back. */
  readonly flush: () => void
  readonly close: () => void
}

function startMerge(
  call: ClusterRequestContext,
  past: readonly ClusterEvent[],
  prefix: string,
): Merge {
  const waiting = [...past]
  const over = Promise.withResolvers<void>()
  call.signal.addEventListener('abort', () => over.resolve(), { once: true })
  const write = (line: string): void => {
    if (call.response.destroyed) return
    call.response.write(`${prefix}${line}\n`)
    if (call.response.writableLength > unreadBytesMax) call.response.destroy()
  }
  const release = (upToMs: number): void => {
    while (waiting[0] !== undefined && waiting[0].atMs <= upToMs) {
      write(formatEvent(waiting[0]))
      waiting.shift()
    }
  }
  let quiet = setTimeout(() => release(Infinity), replayQuietMs)
  return {
    take: (event) => {
      if (waiting.length > 0) waiting.push(event)
      else write(formatEvent(event))
    },
    line: (line) => {
      if (waiting.length > 0) {
        release(timeOf(line))
        clearTimeout(quiet)
        quiet = setTimeout(() => release(Infinity), replayQuietMs)
      }
      write(line)
    },
    endOurs: () => over.resolve(),
    ended: over.promise,
    flush: () => release(Infinity),
    close: () => clearTimeout(quiet),
  }
}

/** Returns the time of an engine event in milliseconds. */
function timeOf(line: string): number {
  const nanoseconds = /"timeNano":(\d+)/.exec(line)?.[1]
  return nanoseconds === undefined ? Infinity : Number(nanoseconds) / 1e6
}

/**
 * Copies the engine's events to the client until the engine's stream closes. If the first
 * connection attempt fails, the function retries until the client disconnects or `until` is
 * reached. If an established stream breaks, the stream of cluster events is ended too.
 */
async function copyEngine(call: ClusterRequestContext, merge: Merge): Promise<void> {
  if (call.api.engine.socketPath === undefined || isRestricted(call)) return
  let isOver = false
  const over = merge.ended.then(() => {
    isOver = true
  })
  do {
    const result = await copyOnce(call, merge)
    if (result === 'broken') merge.endOurs()
    if (result !== 'absent') return
    await Promise.race([pause(retryMs), over])
  } while (!isOver)
}

function pause(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms))
}

async function copyLines(
  body: AsyncIterable<Uint8Array>,
  merge: Merge,
  translate: (line: string) => Promise<string | undefined>,
): Promise<void> {
  const error = (): Error =>
    new CodedError('too-large', 'an event from the container engine is too long')
  for await (const line of readLines(body, { sizeMax: lineBytesMax, error })) {
    const shown = await translate(line)
    if (shown !== undefined) merge.line(shown)
  }
}

async function copyOnce(
  call: ClusterRequestContext,
  merge: Merge,
): Promise<'ended' | 'broken' | 'absent'> {
  const { path, translate } = translateEvents(call)
  const url = await call.api.engine.adaptVersion(path)
  const request = call.api.engine.open({
    method: 'GET',
    path: url,
    headers: ['Host', 'docker', 'Connection', 'close'],
  })
  const { promise, resolve } = Promise.withResolvers<'ended' | 'broken' | 'absent'>()
  const giveUp = (): void => void request.destroy()
  call.signal.addEventListener('abort', giveUp, { once: true })
  request.on('error', () => resolve('absent'))
  request.on('response', (answer) => {
    if (answer.statusCode !== 200) {
      // An error from the engine is treated as an empty stream. The error cannot be the client's
      // fault, because the times and filters have already been validated.
      answer.resume()
      resolve('ended')
      return
    }
    copyLines(answer, merge, translate).then(
      // Without `until`, the engine's stream ends only when the engine stops, so the end of the
      // stream counts as a failure.
      () => resolve(call.query.get('until') ? 'ended' : 'broken'),
      () => resolve('broken'),
    )
  })
  request.end()
  const result = await promise
  call.signal.removeEventListener('abort', giveUp)
  return result
}
