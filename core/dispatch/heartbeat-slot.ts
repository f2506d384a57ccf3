// Aligns the nodes' heartbeats with the leader's Raft heartbeat. The main cost for an idle leader
// is waking up with cold CPU caches. The leader of a small cluster therefore asks all nodes to send
// their heartbeats at a moment when the leader is awake anyway. This moment in each heartbeat
// period is called the slot.
//
//   leader   |raft     |raft     |raft     |raft     |raft     |raft     each response reports the lateness
//            slot                                              slot
//   node          beat ------------------------------------> beat        later heartbeats are sent earlier
//
// This is only an optimization, and a node that does not support it keeps its own schedule. Large
// clusters have no slot. Their many heartbeats keep the caches warm anyway, and would stall the
// leader if they arrived together.

/** A leader uses a slot only while it has at most this many sessions. */
export const slotSessionsMax = 32

/**
 * To approach the slot, a node shortens or lengthens one heartbeat interval by at most these
 * fractions of the period.
 */
const soonerMax = 1 / 10
const laterMax = 1 / 100

/** Returns the time since the most recent slot. `slotAtMs` may be any past or future slot. */
export function sinceSlotMs(nowMs: number, slotAtMs: number, heartbeatMs: number): number {
  return (((nowMs - slotAtMs) % heartbeatMs) + heartbeatMs) % heartbeatMs
}

/**
 * Returns the delay, in whole milliseconds, between a heartbeat sent now and the next heartbeat. A
 * node that is slightly ahead of the slot waits a little longer. Any other node approaches the slot
 * by shortening its interval, because a much longer interval would use up the node's grace period.
 */
export function heartbeatPauseMs(nowMs: number, slotAtMs: number, heartbeatMs: number): number {
  const lateMs = sinceSlotMs(nowMs, slotAtMs, heartbeatMs)
  const earlyMs = heartbeatMs - lateMs
  const stepMs = heartbeatMs * soonerMax
  const shiftMs =
    earlyMs < stepMs ? Math.min(earlyMs, heartbeatMs * laterMax) : -Math.min(lateMs, stepMs)
  return Math.round(heartbeatMs + shiftMs)
}
