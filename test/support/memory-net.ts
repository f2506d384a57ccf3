// Provides an in-memory network for tests: pairs of streams, pairs of record links, and a manual
// clock.

import { type Duplex, duplexPair } from 'node:stream'
import { CodedError } from '../../core/base/error.ts'
import type { RecordLink } from '../../net/wire/mux.ts'

/** Returns the two ends of a pipe. Destroying one end also destroys the other, as with TCP. */
export function memoryPipe(): readonly [Duplex, Duplex] {
  const [left, right] = duplexPair()
  left.on('close', () => right.destroy())
  right.on('close', () => left.destroy())
  for (const end of [left, right]) end.on('error', () => {})
  return [left, right]
}

/** A clock that moves only when the test advances it. */
export interface ManualClock {
  readonly steadyMs: () => number
  readonly after: (ms: number, callback: () => void) => () => void
  readonly randomBytes: (count: number) => Uint8Array
  /** Advances the time and runs the timers that are due, in order. */
  readonly advance: (ms: number) => void
}

export function manualClock(): ManualClock {
  let nowMs = 0
  const due = new Set<{ readonly atMs: number; readonly callback: () => void }>()
  return {
    steadyMs: () => nowMs,
    after: (ms, callback) => {
      const row = { atMs: nowMs + ms, callback }
      due.add(row)
      return () => void due.delete(row)
    },
    randomBytes: (count) => new Uint8Array(count),
    advance: (ms) => {
      const end = nowMs + ms
      for (;;) {
        const next = [...due].filter(({ atMs }) => atMs <= end).sort((a, b) => a.atMs - b.atMs)[0]
        if (next === undefined) break
        nowMs = Math.max(nowMs, next.atMs)
        due.delete(next)
        next.callback()
      }
      nowMs = end
    },
  }
}

type Listener = Parameters<RecordLink['listen']>[0]

/** One end of a pair of links whose records are delivered only when the test calls `deliver`. */
export interface MemoryLink extends RecordLink {
  /** Records that wait to be delivered to the other end. */
  readonly waiting: Uint8Array[]
  /** Delivers the next record to the other end. Returns false if no record is waiting. */
  readonly deliver: () => boolean
  /** Breaks the link in both directions. */
  readonly cut: () => void
}

/**
 * Returns two connected links. Each link accepts one record at a time and calls `onSent` when the
 * record has been delivered, like a socket with a full buffer.
 */
export function memoryLinks(): readonly [MemoryLink, MemoryLink] {
  const ends = [makeEnd(), makeEnd()] as const
  const link = (index: 0 | 1): MemoryLink => {
    const [own, other] = index === 0 ? ends : [ends[1], ends[0]]
    const close = (error: CodedError | undefined): void => {
      if (own.isClosed) return
      own.isClosed = true
      own.listener?.onClose(error)
    }
    return {
      waiting: own.waiting,
      send: (record, onSent) => {
        if (own.isClosed) return
        own.waiting.push(record.slice())
        own.sent.push(onSent)
      },
      listen: (listener) => {
        own.listener = listener
      },
      deliver: () => {
        const record = own.waiting.shift()
        if (record === undefined) return false
        other.listener?.onRecord(record)
        own.sent.shift()?.()
        return true
      },
      useAes: () => {},
      close: () => {
        for (const record of own.waiting.splice(0)) other.listener?.onRecord(record)
        close(undefined)
        if (!other.isClosed) links[index === 0 ? 1 : 0].close()
      },
      destroy: (error) => {
        close(error)
        if (!other.isClosed) links[index === 0 ? 1 : 0].cut()
      },
      cut: () => {
        close(new CodedError('unavailable', 'the connection was cut'))
        if (!other.isClosed) links[index === 0 ? 1 : 0].cut()
      },
    }
  }
  const links: readonly [MemoryLink, MemoryLink] = [link(0), link(1)]
  return links
}

interface End {
  readonly waiting: Uint8Array[]
  readonly sent: (() => void)[]
  listener: Listener | undefined
  isClosed: boolean
}

function makeEnd(): End {
  return { waiting: [], sent: [], listener: undefined, isClosed: false }
}
