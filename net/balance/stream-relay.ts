// The relay between a client and a task by Node's streams: for connections that the fast path leaves to it, and
// for those that come from, or go to, another node without a tunnel.
//
// It keeps what TCP says: a half-close goes through as one, a reset as a reset, and who does not read is not
// written to.

import type { Duplex } from 'node:stream'
import { isTcp } from '../linux/sockets/tcp-socket.ts'
import { noteBuffer } from '../native/gc-pressure.ts'
import { type ClientFlow, noteAnswer, noteBreak, type TaskBackend } from './backend.ts'
import { reset } from './mesh/mesh.ts'
import type { BalanceClock } from './published-port.ts'

const keepAliveMs = 60_000
/** How long the other side may take to answer our end of a connection with its own. */
const endMs = 1_000

/** A client and the backend that answered it, still counted as connecting. */
export interface JoinedClient {
  readonly client: Duplex
  readonly backend: TaskBackend
  readonly upstream: Duplex
}

/** Carries bytes between two connections until both have ended. */
export function relayStreams(joined: JoinedClient, clock: BalanceClock): ClientFlow {
  const { client, upstream, backend } = joined
  watchFirstAnswer(joined, clock)
  let activeAtMs = clock.nowMs()
  let isAwaited = false
  const carry = (from: Duplex, to: Duplex, count: (bytes: number) => void): void => {
    from.on('data', (chunk: Buffer) => {
      activeAtMs = clock.nowMs()
      if (isTcp(from)) noteBuffer(chunk.length)
      count(chunk.length)
      if (!to.write(chunk)) from.pause()
    })
    to.on('drain', () => {
      activeAtMs = clock.nowMs()
      from.resume()
    })
    from.on('end', () => to.end())
    // A side that broke breaks the other: to its peer it must not look like a good end.
    from.on('error', () => reset(to))
    from.on('close', () => {
      if (!from.readableEnded) to.destroy()
    })
  }
  carry(client, upstream, (bytes) => {
    isAwaited = true
    backend.bytesIn += bytes
  })
  carry(upstream, client, (bytes) => {
    isAwaited = false
    backend.bytesOut += bytes
  })
  for (const side of [client, upstream]) {
    if (isTcp(side)) side.setKeepAlive(true, keepAliveMs)
  }
  client.resume()
  const both = (act: (side: Duplex) => void): void => {
    act(client)
    act(upstream)
  }
  if (client.destroyed) reset(upstream)
  let endedAtMs: number | undefined
  return {
    activeAtMs: () => activeAtMs,
    isAwaited: () => isAwaited,
    end: () => {
      const nowMs = clock.nowMs()
      if (endedAtMs === undefined) both((side) => side.end())
      // Pools of clients often do not look at a connection before they use it again.
      else if (nowMs - endedAtMs >= endMs) both((side) => side.destroy())
      endedAtMs ??= nowMs
    },
    destroy: () => both(reset),
  }
}

/** A task that takes connections and breaks them off is to be left alone for a while. */
function watchFirstAnswer({ client, backend, upstream }: JoinedClient, clock: BalanceClock): void {
  let [isAsked, isAnswered] = [false, false]
  client.once('data', () => {
    isAsked = true
  })
  upstream.once('data', () => {
    isAnswered = true
    noteAnswer(backend)
  })
  const broke = (isClientThere: boolean): void => {
    if (isAsked && !isAnswered && isClientThere) noteBreak(backend, clock.nowMs())
    isAnswered = true
  }
  // Who has ended too may have wanted no answer.
  upstream.once('end', () => broke(!client.destroyed && !client.readableEnded))
  upstream.once('error', () => broke(!client.destroyed))
}
