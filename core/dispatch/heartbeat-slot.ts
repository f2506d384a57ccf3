// Aligns the nodes' heartbeats with the leader's Raft heartbeat. The main cost for an idle leader
// is waking up with cold CPU caches. The leader of a small cluster therefore asks all nodes to send
// their heartbeats at one point in each period, called the slot, when it is awake anyway.
//
//   leader   |raft     |raft     |raft     |raft     |raft     |raft     each response reports the lateness
//            slot                                              slot
//   node          beat ------------------------------------> beat        later heartbeats are sent earlier
//
// This is only an optimization, and a node that does not support it keeps its own schedule. Large
// clusters have no slot, because their heartbeats keep the caches warm anyway and would stall the
// leader if they arrived together.

/** A leader uses a slot only while it has at most this many sessions. */
export const slotSessionsMax = 32

/**
 * The largest fractions of the period by which a node shortens or lengthens one interval to
 * approach the slot.
 */
const soonerMax = 1 / 10
const laterMax = 1 / 100

/** Returns the time since the most recent slot. `slotAtMs` may be any past or future slot. */
export function sinceSlotMs(nowMs: number, slotAtMs: number, heartbeatMs: number): number {
  return (((nowMs - slotAtMs) % heartbeatMs) + heartbeatMs) % heartbeatMs
}

/**
 * Returns the whole milliseconds from a heartbeat sent now until the next one. A node that is
 * slightly early waits a little longer. Any other node shortens its interval, because a much longer
 * interval would use up its grace period.
 */
export function heartbeatPauseMs(nowMs: number, slotAtMs: number, heartbeatMs: number): number {
  const lateMs = sinceSlotMs(nowMs, slotAtMs, heartbeatMs)
  const earlyMs = heartbeatMs - lateMs
  const stepMs = heartbeatMs * soonerMax
  const shiftMs =
    earlyMs < stepMs ? Math.min(earlyMs, heartbeatMs * laterMax) : -Math.min(lateMs, stepMs)
  return Math.round(heartbeatMs + shiftMs)
}
