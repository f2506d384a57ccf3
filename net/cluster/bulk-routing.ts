// Bulk routing: on a connection with a long round trip, one-way messages that are too large to share it with
// heartbeats take the bulk connection instead. What the kernel holds of a large message, and what it sends
// again after a loss, would else come before every heartbeat, for seconds.
//
//   control --a large one, and bulk stands or is dialed--> draining --all earlier have come--> bulk
//      ^                                                                                       |
//      '---- no large one for a second, and all has come; or there is no bulk (any more) ------'
//
// What follows a large message takes the same connection, so that the order is kept. Where no bulk connection
// can be had, and on short round trips, all stay on control. For one that is being dialed they wait.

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
  /** Messages for the control connection; they wait there while there is none. */
  readonly sendQueue: SendQueue
  /** Today's connections; undefined for one that does not stand or is closing. */
  readonly control: () => Mux | undefined
  readonly bulk: () => Mux | undefined
  /** The round trip is so long that a large message would hold up others. */
  readonly isFar: () => boolean
  readonly after: (ms: number, callback: () => void) => () => void
  /** Has a bulk connection dialed; undefined if none may come of it soon. */
  readonly connectBulk: () => Promise<Mux | undefined> | undefined
}

export interface BulkRouting {
  /** As SendQueue.put, on either connection. Throws too-large as that does. */
  readonly put: (bytes: Uint8Array, options?: SendOptions) => void
  /** Messages that were dropped on their way to the bulk connection. */
  readonly counts: () => SendQueueCounts
}

/** A message is large if more than this waits with it: it would fill more than one record. */
export const bulkRoutingBytesMin = recordTargetBytes

/** Changing the connection and back costs a round trip each. */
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
      // What is lost with its connection is not waited for.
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
