// Heartbeat slot: the moment in each period at which the leader of a small cluster wants the heartbeats of all nodes.
// What it costs at rest is to wake up, with cold caches; so they are to come when Raft's heartbeat has woken it anyway.
//
//   leader   |raft     |raft     |raft     |raft     |raft     |raft      each answer says how late its heartbeat came
//            slot                                              slot
//   node          beat ------------------------------------> beat         the next ones are sent that much sooner
//
// It is a saving and no more: a node that knows nothing of it keeps its own time. The heartbeats of many nodes keep
// the caches warm themselves, and all at once they would hold up the leader: there it has no slot.

/** Sessions of a leader that has a slot, at most. */
export const slotSessionsMax = 32

/** By so much of the period a node may hurry towards the slot, and by so much wait for it. */
const soonerMax = 1 / 10
const laterMax = 1 / 100

/** How long after the last slot it is now; `slotAtMs` is any of them, before or after. */
export function sinceSlotMs(nowMs: number, slotAtMs: number, heartbeatMs: number): number {
  return (((nowMs - slotAtMs) % heartbeatMs) + heartbeatMs) % heartbeatMs
}

/**
 * From a heartbeat that leaves now to the next, in whole milliseconds. One that is a little early waits, any other
 * hurries: a pause that is longer by much would be taken out of the grace.
 */
export function heartbeatPauseMs(nowMs: number, slotAtMs: number, heartbeatMs: number): number {
  const lateMs = sinceSlotMs(nowMs, slotAtMs, heartbeatMs)
  const earlyMs = heartbeatMs - lateMs
  const stepMs = heartbeatMs * soonerMax
  const shiftMs =
    earlyMs < stepMs ? Math.min(earlyMs, heartbeatMs * laterMax) : -Math.min(lateMs, stepMs)
  return Math.round(heartbeatMs + shiftMs)
}
