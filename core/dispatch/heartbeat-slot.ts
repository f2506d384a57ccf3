// Aligns the nodes' heartbeats with the leader's Raft heartbeat. The main cost for an idle leader
// is waking up with cold CPU caches. The leader of a small cluster therefore asks all nodes to send
// their heartbeats at a moment when the leader is awake anyway. This moment in each heartbeat
// period is called the slot.
//
//   leader   |raft     |raft     |raft     |raft     |raft     |raft     each response reports the lateness
//            slot                                              slot
//   node          beat ------------------------------------> beat        later heartbeats are sent earlier
//
// The alignment is only an optimization, and a node that does not support it keeps its own
// schedule. Large clusters have no slot. Their many heartbeats keep the caches warm anyway, and
// would stall the leader if they arrived together.

/**
 * The maximum number of node sessions for which the leader asks nodes to send their heartbeats at a
 * common moment (the slot). With more sessions, there is no slot.
 */
export const slotSessionsMax = 32

/**
 * A node moves its heartbeats gradually toward the moment that the leader has requested. One
 * heartbeat interval is shortened by at most `soonerMax` of the heartbeat period, or lengthened by
 * at most `laterMax` of that period.
 */
const soonerMax = 1 / 10
const laterMax = 1 / 100

/**
 * Returns the time since the most recent slot, which is the moment in each period at which
 * heartbeats should arrive. `slotAtMs` is the time of any past or future slot.
 */
export function sinceSlotMs(nowMs: number, slotAtMs: number, heartbeatMs: number): number {
  return (((nowMs - slotAtMs) % heartbeatMs) + heartbeatMs) % heartbeatMs
}

/**
 * Returns the delay, in whole milliseconds, between a heartbeat sent now and the next heartbeat.
 * The delay moves the heartbeats toward the slot, which is the moment that the leader has
 * requested. A node that sends slightly before the slot waits a little longer. Any other node
 * shortens its interval, because the leader could mark a node as down if its interval were much
 * longer.
 */
export function heartbeatPauseMs(nowMs: number, slotAtMs: number, heartbeatMs: number): number {
  const lateMs = sinceSlotMs(nowMs, slotAtMs, heartbeatMs)
  const earlyMs = heartbeatMs - lateMs
  const stepMs = heartbeatMs * soonerMax
  const shiftMs =
    earlyMs < stepMs ? Math.min(earlyMs, heartbeatMs * laterMax) : -Math.min(lateMs, stepMs)
  return Math.round(heartbeatMs + shiftMs)
}
