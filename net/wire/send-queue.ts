// The queue of unsent one-way messages for one peer. It outlives connections. When it is full, it
// drops the oldest message, so senders must tolerate loss, as Raft and heartbeats do. A message
// with newer state replaces an older message with the same key, so a slow network carries only the
// latest heartbeat.
//
// Urgent messages, such as heartbeats and votes, are sent before all others. Order is preserved
// within each priority.

import { CodedError } from '../../core/base/error.ts'
import { encodeEnvelope } from './messages.ts'

export interface SendOptions {
  /**
   * Sends the message ahead of others. Use this option only for small, infrequent messages. It is
   * ignored for messages larger than 4 KiB.
   */
  readonly isUrgent?: boolean
  /**
   * A key that names what the message reports, such as a heartbeat. If an older message with the
   * same key is still queued, that older message is dropped.
   */
  readonly replaces?: string
  /**
   * The `replaces` key of another message whose information this message also contains. If that
   * other message is still queued, it is dropped.
   */
  readonly includes?: string
  /** How long the message is allowed to wait, so that it can be sent together with other data. */
  readonly mayWaitMs?: number
}

export interface SendQueueLimits {
  readonly messagesMax: number
  readonly bytesMax: number
}

/**
 * The limits of the send queue for one peer. They leave room for a few Raft append messages of the
 * maximum size, or for many small messages.
 */
const sendQueueLimits: SendQueueLimits = { messagesMax: 1_024, bytesMax: 12 * 1024 * 1024 }

/** The size limit of an urgent message, which keeps it from delaying other messages. */
export const urgentBytesMax = 4 * 1024

interface Entry {
  readonly bytes: Uint8Array
  readonly replaces: string | undefined
}

/**
 * Counts the messages that were dropped because the queue was full, and the messages that were
 * replaced by newer ones.
 */
export interface SendQueueCounts {
  readonly dropped: number
  readonly replaced: number
}

export interface SendQueue {
  /**
   * Encodes and queues a message. Throws `invalid-argument` if it cannot be encoded, or `too-large` if
   * it exceeds the queue's size.
   */
  readonly push: (kind: string, body: unknown, options?: SendOptions) => void
  /** Queues a message whose kind and body are already encoded. */
  readonly put: (bytes: Uint8Array, options?: SendOptions) => void
  /** Removes and returns the oldest urgent or non-urgent message, depending on `isUrgent`. */
  readonly take: (isUrgent: boolean) => Uint8Array | undefined
  readonly hasMessage: (isUrgent: boolean) => boolean
  /** Returns the total size of the queued non-urgent messages. */
  readonly ordinaryBytes: () => number
  /**
   * Called after each message is queued. The connection that sends from the queue sets this
   * callback.
   */
  wake: (mayWaitMs: number) => void
  readonly counts: () => SendQueueCounts
}

export function createSendQueue(limits: SendQueueLimits = sendQueueLimits): SendQueue {
  const urgent = new Set<Entry>()
  const ordinary = new Set<Entry>()
  const byKey = new Map<string, Entry>()
  let bytesHeld = 0
  let ordinaryBytes = 0
  let dropped = 0
  let replaced = 0

  const remove = (entry: Entry): void => {
    const entries = urgent.has(entry) ? urgent : ordinary
    entries.delete(entry)
    bytesHeld -= entry.bytes.length
    if (entries === ordinary) ordinaryBytes -= entry.bytes.length
    if (entry.replaces !== undefined) byKey.delete(entry.replaces)
  }
  const drop = (key: string): void => {
    const older = byKey.get(key)
    if (older === undefined) return
    remove(older)
    replaced++
  }
  const makeRoom = (): void => {
    while (
      urgent.size + ordinary.size > limits.messagesMax ||
      (bytesHeld > limits.bytesMax && urgent.size + ordinary.size > 1)
    ) {
      const oldest = firstOf(ordinary) ?? firstOf(urgent)
      if (oldest === undefined) return
      remove(oldest)
      dropped++
    }
  }
  const queue: SendQueue = {
    push: (kind, body, options) => queue.put(encodeEnvelope(kind, body), options),
    put: (bytes, options = {}) => {
      if (bytes.length > limits.bytesMax) {
        throw new CodedError(
          'too-large',
          `a message has ${bytes.length} bytes, at most ${limits.bytesMax} are allowed`,
        )
      }
      const entry: Entry = { bytes, replaces: options.replaces }
      if (options.includes !== undefined) drop(options.includes)
      if (options.replaces !== undefined) {
        drop(options.replaces)
        byKey.set(options.replaces, entry)
      }
      const isUrgent = options.isUrgent === true && bytes.length <= urgentBytesMax
      ;(isUrgent ? urgent : ordinary).add(entry)
      bytesHeld += bytes.length
      if (!isUrgent) ordinaryBytes += bytes.length
      makeRoom()
      queue.wake(options.mayWaitMs ?? 0)
    },
    take: (isUrgent) => {
      const entry = firstOf(isUrgent ? urgent : ordinary)
      if (entry === undefined) return undefined
      remove(entry)
      return entry.bytes
    },
    hasMessage: (isUrgent) => (isUrgent ? urgent : ordinary).size > 0,
    ordinaryBytes: () => ordinaryBytes,
    wake: () => {},
    counts: () => ({ dropped, replaced }),
  }
  return queue
}

/** Returns the oldest item of a Set, which iterates in insertion order. */
function firstOf<T>(set: ReadonlySet<T>): T | undefined {
  for (const item of set) return item
  return undefined
}
