// Heartbeat batcher: a gateway sends the heartbeats of many nodes to the leader together. One request in
// 50 ms costs the leader the same whether a gateway has ten workers or a thousand. One that comes after a
// pause goes at once: a gateway with few workers need not be woken for others that will not come. But
// where the leader has a slot (core/dispatch/heartbeat-slot.ts) they do come together, and it waits for them.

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

/** One request in so long: little of a grace of seconds. */
const intervalMs = 50
/** Heartbeats are to be here so long before they must leave for the slot: timers are not more exact. */
const gatherMs = 4

/** Relays a heartbeat to the leader; resolves with its answer. Throws conflict, unavailable. */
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
          new CodedError('resource-exhausted', `${heartbeatsMax} heartbeats wait to be relayed`),
        )
    })
}
