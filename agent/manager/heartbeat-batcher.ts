// Batches the workers' heartbeats that a manager relays to the leader. Such a manager is called a
// gateway. A gateway sends at most one request every 50 ms, so the leader's cost is the same
// whether the gateway has ten workers or a thousand.
//
// The first heartbeat after a pause is sent immediately. Otherwise a gateway with few workers would
// set a timer to wait for further heartbeats that never come. The exception is when the leader has
// asked all nodes to send their heartbeats at the same moment (core/dispatch/heartbeat-slot.ts).
// The heartbeats then arrive together, so the batcher waits briefly to collect them.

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
 * The minimum time between two batches of heartbeats. It is small compared with the grace period
 * for late heartbeats, which is several seconds.
 */
const intervalMs = 50
/**
 * The margin by which workers' heartbeats should reach the relaying manager before that manager
 * must forward them. The margin is needed because the leader can ask for heartbeats at a fixed
 * moment in each period. A smaller margin would not work, because timers are not precise enough.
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
