// Batches the heartbeats that a gateway manager relays to the leader. With one request every 50 ms,
// the leader's cost is the same whether a gateway has ten workers or a thousand.
//
// The first heartbeat after a pause is sent immediately. Otherwise a gateway with few workers would
// set a timer to wait for further heartbeats that never come. The exception is a gateway to which
// the leader has assigned a heartbeat slot (core/dispatch/heartbeat-slot.ts). Its heartbeats do
// arrive together, so the batcher waits briefly for them.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import {
  type HeartbeatReply,
  heartbeatsMax,
  type RelayedHeartbeats,
  readRelayedHeartbeatReplies,
} from '../../net/wire/session-messages.ts'
import type { Clock } from '../base/clock.ts'

export interface HeartbeatBatcherOptions {
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
  readonly relay: (to: NodeId, body: RelayedHeartbeats) => Promise<unknown>
}

interface Waiting {
  readonly beat: RelayedHeartbeats['beats'][number]
  readonly cameAtMs: number
  readonly resolve: (pulse: HeartbeatReply) => void
  readonly reject: (error: unknown) => void
}

/**
 * The minimum time between requests. It is small compared with the heartbeat grace period of
 * several seconds.
 */
const intervalMs = 50
/**
 * Heartbeats should reach the gateway this long before it must relay them for its heartbeat slot. A
 * smaller margin would not work, because timers are not precise enough.
 */
const gatherMs = 4

/**
 * Returns a function that relays a heartbeat to the leader and resolves with the response. That
 * function throws `conflict` or `unavailable`.
 */
export function createHeartbeatBatcher(
  options: HeartbeatBatcherOptions,
): (to: NodeId, beat: RelayedHeartbeats['beats'][number]) => Promise<HeartbeatReply> {
  const queues = new Map<NodeId, Waiting[]>()
  let sentAtMs = -Infinity
  let hasSlot = false

  const send = async (to: NodeId): Promise<void> => {
    const waiting = queues.get(to) ?? []
    queues.delete(to)
    const leftAtMs = options.clock.steadyMs()
    sentAtMs = leftAtMs
    try {
      const reply = await options.relay(to, { beats: waiting.map(({ beat }) => beat) })
      const { seqs, isQuorate, lateMs: allLateMs } = readRelayedHeartbeatReplies(reply)
      hasSlot = allLateMs !== undefined
      for (const [index, { beat, cameAtMs, resolve, reject }] of waiting.entries()) {
        const seq = seqs[index] ?? -1
        const overMs = Math.round(leftAtMs - cameAtMs) - gatherMs
        const lateMs = allLateMs === undefined ? undefined : allLateMs - overMs
        if (seq >= 0) resolve({ seq, isQuorate, lateMs })
        else reject(new CodedError('conflict', `node ${beat.nodeId} has no such session`))
      }
    } catch (error) {
      for (const { reject } of waiting) reject(error)
    }
  }
  return (to, beat) =>
    new Promise((resolve, reject) => {
      const queue = queues.get(to)
      const cameAtMs = options.clock.steadyMs()
      const waiting = { beat, cameAtMs, resolve, reject }
      if (queue === undefined) {
        queues.set(to, [waiting])
        const leftMs = Math.max(sentAtMs + intervalMs - cameAtMs, hasSlot ? gatherMs : 0)
        if (leftMs <= 0) void send(to)
        else options.clock.after(leftMs, () => void send(to))
      } else if (queue.length < heartbeatsMax) queue.push(waiting)
      else
        reject(
          new CodedError(
            'resource-exhausted',
            `too many heartbeats are waiting to be relayed (limit: ${heartbeatsMax})`,
          ),
        )
    })
}
