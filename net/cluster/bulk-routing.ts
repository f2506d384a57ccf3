// Routes large one-way messages over the bulk connection when the round trip is long. On the
// control connection, the kernel's buffering and retransmission of a large message would delay
// heartbeats for seconds.
//
//   control --large message, bulk is open or dialing--> draining --earlier messages delivered--> bulk
//      ^                                                                                          |
//      '---- no large message for a second and all are delivered, or bulk is unavailable ---------'
//
// Messages that follow a large message use the same connection, which preserves their order. They
// wait while the bulk connection is being dialed. If no bulk connection is possible, or the round
// trip is short, all messages use the control connection.

import { CodedError } from '../../core/base/error.ts'
import { recordTargetBytes } from '../wire/frames.ts'
import type { Mux } from '../wire/mux.ts'
import {
  createSendQueue,
  type SendOptions,
  type SendQueue,
  type SendQueueCounts,
} from '../wire/send-queue.ts'

export interface BulkRoutingOptions {
  /** The queue of the control connection. Messages wait in it while the peer is disconnected. */
  readonly sendQueue: SendQueue
  /**
   * These two functions return the current connection, or undefined if it is missing or closing.
   */
  readonly control: () => Mux | undefined
  readonly bulk: () => Mux | undefined
  /**
   * Reports whether the round-trip time to the peer is so long that a large message would delay
   * other messages.
   */
  readonly isFar: () => boolean
  readonly after: (ms: number, callback: () => void) => () => void
  /** Dials a bulk connection. Returns undefined if the dial is unlikely to succeed soon. */
  readonly connectBulk: () => Promise<Mux | undefined> | undefined
}

export interface BulkRouting {
  /** Queues a message for either connection. Like `SendQueue.put`, it throws `too-large`. */
  readonly put: (bytes: Uint8Array, options?: SendOptions) => void
  /** Returns the counters of the bulk connection's queue. */
  readonly counts: () => SendQueueCounts
}

/**
 * A message counts as large if its size plus the size of the already queued messages exceeds this
 * value. The value is the size of one encrypted record.
 */
export const bulkRoutingBytesMin = recordTargetBytes

/**
 * How long messages keep using the bulk connection after the last large message. Switching back is
 * delayed because each switch between the control and bulk connections costs a round trip.
 */
const lingerMs = 1_000

export function createBulkRouting(options: BulkRoutingOptions): BulkRouting {
  const { sendQueue } = options
  const bulkQueue = createSendQueue()
  let isBulk = false
  let pushes = 0
  let largePushes = 0

  const sendByBulk = async (connecting: Mux | Promise<Mux | undefined>): Promise<void> => {
    try {
      const bulk = await connecting
      if (bulk === undefined) return
      // Waits until the earlier messages on the control connection have been delivered. A failure
      // of that connection is ignored, because those messages are then lost anyway.
      await options.control()?.flushed().catch(ignoreLoss)
      if (!bulk.isUsable) return
      bulk.attachQueue(bulkQueue)
      for (let isOver = false; !isOver; ) {
        const largeBefore = largePushes
        await new Promise<void>((resolve) => options.after(lingerMs, resolve))
        if (largePushes !== largeBefore && bulk.isUsable) continue
        const before = pushes
        await bulk.flushed()
        isOver = before === pushes
      }
      bulk.detachQueue()
    } catch (error) {
      ignoreLoss(error)
    } finally {
      isBulk = false
      bulkQueue.wake = () => {}
      for (let rest = bulkQueue.take(false); rest !== undefined; rest = bulkQueue.take(false)) {
        sendQueue.put(rest)
      }
    }
  }
  return {
    put: (bytes, how = {}) => {
      if (how.isUrgent === true || how.replaces !== undefined) return sendQueue.put(bytes, how)
      if (!isBulk) {
        const isSmall = sendQueue.ordinaryBytes() + bytes.length <= bulkRoutingBytesMin
        if (isSmall || !options.isFar()) return sendQueue.put(bytes, how)
        const connecting = options.bulk() ?? options.connectBulk()
        if (connecting === undefined) return sendQueue.put(bytes, how)
        isBulk = true
        void sendByBulk(connecting)
      }
      pushes++
      if (bytes.length > bulkRoutingBytesMin) largePushes++
      bulkQueue.put(bytes)
    },
    counts: () => bulkQueue.counts(),
  }
}

function ignoreLoss(error: unknown): void {
  if (!(error instanceof CodedError)) throw error
}
