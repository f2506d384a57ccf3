// Streams the cluster overview as JSON lines. One object tracks the changes for all clients, and
// exists only while at least one client is connected.
//
// A change to the store is sent to all clients within 250 ms. The overview is also recomputed every
// second. It depends on the current time and on which manager is the leader, and both can change
// without a change to the store.
//
// Nothing is queued for a slow client. Such a client misses lines, and receives the full state when
// it has caught up.

import type { ServerResponse } from 'node:http'
import { CodedError } from '../../../core/base/error.ts'
import { OverviewTracker } from '../../../core/status/overview-tracker.ts'
import { systemClock } from '../../base/clock.ts'
import type { ControlApi } from '../backend.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { createClientSource, type ViewSource } from './overview-source.ts'

const lineGapMsMin = 250
const lookGapMsMax = 1_000
/** After this long without a change, a keep-alive line that contains only the time is sent. */
const silenceMsMax = 20_000
/**
 * The interval between queries to the leader for its clock time and for the list of reachable
 * managers. Each query costs a round of Raft heartbeats.
 */
const catchUpMs = 10_000
const readersMax = 64

const feeds = new WeakMap<ControlApi, Map<boolean, OverviewFeed>>()

/**
 * Streams the overview until the client disconnects. Throws `resource-exhausted` if there are too
 * many clients.
 */
export async function followOverview(
  call: ClusterRequestContext,
  { hasServices }: { readonly hasServices: boolean },
): Promise<void> {
  const { backend } = call.api
  const open = feeds.get(backend) ?? new Map<boolean, OverviewFeed>()
  feeds.set(backend, open)
  const feed = open.get(hasServices) ?? new OverviewFeed(call, { hasServices })
  open.set(hasServices, feed)
  try {
    await feed.serve(call)
  } finally {
    if (feed.isUnread) {
      feed.close()
      open.delete(hasServices)
    }
  }
}

class OverviewFeed {
  readonly #viewSource: ViewSource
  readonly #tracker: OverviewTracker
  readonly #unwatch: () => void
  readonly #ready: Promise<void>
  /**
   * This promise rejects if computing the overview throws an unexpected error. A bug then fails
   * only the streaming requests instead of crashing the agent.
   */
  readonly #failure = Promise.withResolvers<never>()
  /** Maps each client's response to a flag that is true if the client has not missed any line. */
  readonly #readers = new Map<ServerResponse, boolean>()
  #readerCount = 0
  #cancelLook: (() => void) | undefined
  #isLookSoon = false
  #isClosed = false
  #lookedAtMs = 0
  #sentAtMs = 0
  /** The time of the last query to the leader, or Infinity while a query is in progress. */
  #caughtUpAtMs = Infinity
  #leaderId: string | undefined

  constructor(call: ClusterRequestContext, options: { readonly hasServices: boolean }) {
    this.#viewSource = createClientSource(call)
    this.#tracker = new OverviewTracker(options)
    this.#unwatch = call.api.backend.watch((applied) => {
      this.#tracker.note(applied)
      if (this.#readers.size > 0) this.#lookSoon()
      // A change to a node object may mean that a manager is back online, so the list of reachable
      // managers is refreshed immediately.
      if (applied.some(({ after }) => after?.kind === 'node')) this.#catchUpSoon()
    })
    this.#ready = this.#catchUp().then(() => this.#look())
  }

  get isUnread(): boolean {
    return this.#readerCount === 0
  }

  async serve({ response, signal }: ClusterRequestContext): Promise<void> {
    if (this.#readerCount >= readersMax) {
      const text = `${readersMax} clients are already following the overview of this agent: close one, or connect to another manager`
      throw new CodedError('resource-exhausted', text)
    }
    this.#readerCount++
    try {
      const gone = new Promise((resolve) =>
        signal.addEventListener('abort', resolve, { once: true }),
      )
      await Promise.race([this.#ready, this.#failure.promise])
      if (signal.aborted) return
      response.writeHead(200, { 'Content-Type': 'application/x-ndjson' })
      this.#readers.set(response, true)
      response.write(lineOf(this.#tracker.whole()))
      await Promise.race([gone, this.#failure.promise])
    } finally {
      this.#readerCount--
      this.#readers.delete(response)
    }
  }

  close(): void {
    this.#isClosed = true
    this.#cancelLook?.()
    this.#unwatch()
  }

  #lookSoon(): void {
    if (this.#isLookSoon) return
    this.#isLookSoon = true
    this.#lookAfter(Math.max(0, this.#lookedAtMs + lineGapMsMin - systemClock.steadyMs()))
  }

  #lookAfter(delayMs: number): void {
    this.#cancelLook?.()
    this.#cancelLook = systemClock.after(delayMs, () => {
      try {
        this.#look()
      } catch (error) {
        this.#failure.reject(error)
      }
    })
  }

  #look(): void {
    if (this.#isClosed) return
    const steadyMs = systemClock.steadyMs()
    const input = this.#viewSource.now()
    const isSilent = steadyMs - this.#sentAtMs >= silenceMsMax
    const change =
      this.#tracker.look(input, steadyMs) ?? (isSilent ? { NowMs: input.nowMs } : undefined)
    if (change !== undefined) this.#sentAtMs = steadyMs
    this.#send(change)
    this.#lookedAtMs = steadyMs
    this.#isLookSoon = false
    this.#lookAfter(lookGapMsMax)
    const isDoubted = input.leaderId !== this.#leaderId || input.leaderlessSinceMs !== undefined
    if (isDoubted || steadyMs - this.#caughtUpAtMs >= catchUpMs) this.#catchUpSoon()
    this.#leaderId = input.leaderId
  }

  #send(change: object | undefined): void {
    const line = change === undefined ? undefined : lineOf(change)
    for (const [response, hasAll] of this.#readers) {
      if (response.writableNeedDrain) this.#readers.set(response, hasAll && line === undefined)
      else if (!hasAll) {
        response.write(lineOf(this.#tracker.whole()))
        this.#readers.set(response, true)
      } else if (line !== undefined) response.write(line)
    }
  }

  #catchUpSoon(): void {
    if (this.#caughtUpAtMs !== Infinity) this.#catchUp().catch(this.#failure.reject)
  }

  async #catchUp(): Promise<void> {
    this.#caughtUpAtMs = Infinity
    await this.#viewSource.catchUp()
    this.#caughtUpAtMs = systemClock.steadyMs()
  }
}

function lineOf(change: object): string {
  return `${JSON.stringify(change)}\n`
}
