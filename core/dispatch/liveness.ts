// Decides when nodes are marked down. A node is marked down when no heartbeat arrives for a whole
// grace period. A closed connection alone is not enough.
//
//   heard --grace period expires--> overdue --only this node--> down
//                                      '--a third of all nodes--> unknown --15 s, in batches--> down
//
// This state exists only in the leader's memory, so a new leader gives every node a fresh grace
// period. A thousand nodes need some time to reconnect, so a new leader keeps waiting for the
// remaining nodes while others are still reconnecting.
//
// Several rules prevent false alarms. A node whose heartbeats are often late, for example on a
// lossy link, gets a longer grace period until its heartbeats are on time again. A slow machine
// always gets a longer grace period. If a node was marked down but returns without having restarted
// its agent, its grace period is doubled and then shrinks back over time.
//
// When many nodes stop responding together, the cause is probably the network or the leader, so the
// tasks of those nodes are replaced later and in batches. Stalls of the leader itself, and jumps of
// the leader's clock, do not count against any node. A leader that stalls repeatedly also loses its
// connections, so it waits longer for every node. Otherwise it would take over their tasks, and
// stall even more. An overloaded leader does not stall, but works through a backlog that contains
// the heartbeats. Its host reports that lag, and the leader judges no node until it has caught up.
//
// A node whose agent is restarting is expected to be silent. It has its own, longer grace period,
// and does not count as part of a failure of many nodes.

import type { NodeId } from '../base/id.ts'
import { restartGraceMs } from '../object/agent-restart.ts'
import { graceHeartbeats as usualGraceHeartbeats } from '../object/lease.ts'

export interface LivenessOptions {
  readonly heartbeatMs: () => number
  /** Returns the length of the grace period in heartbeats. The default is 3. */
  readonly graceHeartbeats?: () => number
  /** Reports whether an overdue node may only be busy, and waiting for it delays no replacement. */
  readonly mayBeBusy?: (id: NodeId) => boolean
}

export interface LivenessVerdict {
  readonly nodeId: NodeId
  readonly state: 'down' | 'unknown'
  readonly silentMs: number
}

const graceMsMax = 60_000
/**
 * The half-life of an extension of a node's grace period. After this time, the extension has shrunk
 * by half.
 */
const forgiveMs = 30 * 60_000
/**
 * Nodes that stop responding within this time of each other are treated as part of the same
 * failure.
 */
const togetherMs = 3_000
const unknownMs = 15_000
/**
 * When one node's grace period expires, other silent nodes may be part of the same failure. A node
 * counts as part of that failure if it has been silent for this many heartbeat periods. The value
 * takes into account that nodes send heartbeats at different times. If two nodes were disconnected
 * at the same moment, their last heartbeats can be up to one period apart, or slightly more on a
 * busy machine.
 */
const lostHeartbeats = 1.75
/**
 * A new leader keeps waiting for missing nodes while other nodes are still reconnecting. It marks
 * the missing nodes as down only after no node has reconnected for this fraction of the grace
 * period.
 */
const lullGraces = 1 / 2
/** When many nodes are lost together, this fraction of all nodes is marked down in each batch. */
const batchShare = 0.2
const batchMs = 2_000
/**
 * The weight of a new sample in the moving average of heartbeat lateness. `latenessRise` applies to
 * samples above the average, and `latenessFall` to samples below it.
 */
const latenessRise = 1 / 4
const latenessFall = 1 / 16
/**
 * A node's grace period is extended by the average lateness of its heartbeats, multiplied by this
 * factor.
 */
const latenessWeight = 4
/**
 * A machine counts as slow if its agent needs more than this much CPU time to start. A typical
 * server needs a third of this time. Any CPU time above this limit is added to the grace period.
 */
const usualStartCpuMs = 1_000
const slowMsMax = 3_000
/** A slow node needs its extra time twice after an election: to notice the leader, and to connect. */
const slowReconnects = 2
/**
 * If a liveness check runs this much later than scheduled, the leader assumes that its own process
 * was stalled.
 */
const lateMsMin = 250

/** A node whose retries have backed off completely opens a session within this time. */
export const reconnectMs = 15_000
/** A lag postpones all verdicts by this multiple of its length, up to `reconnectMs`. */
const catchUpFactor = 2

/**
 * Starting a container can stall a small machine for seconds, and in a rollout to more nodes than this,
 * some are likely to stall. A node that may be busy then gets the longer grace period.
 */
const fewNodesMax = 10
const busyGraceMs = 15_000

const noStalls = { totalMs: 0, lastAtMs: -Infinity, excusedUntilMs: -Infinity }

/** Returns how much longer than usual a machine may be silent, given the CPU time of its start. */
export function slowMsOf(startCpuMs: number): number {
  return Math.min(slowMsMax, Math.max(0, startCpuMs - usualStartCpuMs))
}

interface Watched {
  heardAtMs: number
  /** Identifies the current run of the node's agent. */
  incarnation: string
  /** The factor by which the grace period was extended at `stretchedAtMs`. */
  stretch: number
  stretchedAtMs: number
  /** The average lateness of the node's heartbeats. */
  latenessMs: number
  /** The time that is added to the node's grace period because the node's hardware is slow. */
  slowMs: number
  state: 'heard' | 'restarting' | 'unknown' | 'down'
  unknownSinceMs: number
  /** True until this leader first hears from the node. */
  isAwaited: boolean
  /** True if the node's current silence has the grace period of a busy node. */
  isBusy: boolean
  /** The last time at which a change of the node's role advanced. */
  roleChangedAtMs: number
}

/** Describes one run of a node's agent. */
export interface AgentStart {
  /** An ID that is the same for all sessions of one run of the agent. */
  readonly incarnation: string
  /** The CPU time that the agent needed to start. */
  readonly startCpuMs?: number
}

export class Liveness {
  readonly #options: LivenessOptions
  readonly #nodes = new Map<NodeId, Watched>()
  /** The time of the last call to `judge`. */
  #judgedAtMs = -Infinity
  /**
   * The earliest time at which any node's grace period can expire. No node has to be checked before
   * then. The value is undefined if it must be recomputed.
   */
  #dueAtMs: number | undefined
  #usualMs = 0
  /** The last time at which an awaited node reconnected to this new leader. */
  #cameAtMs = -Infinity
  /** The minimum time for which this new leader waits for a node to reconnect. */
  #waitMsMin = 0
  /** An awaited node may be as slow as the slowest node that has connected to this leader. */
  #slowestMs = 0
  /**
   * Nodes in the state `unknown` are marked down in batches. This is the earliest time for the next
   * batch.
   */
  #nextBatchAtMs = -Infinity
  /** The current series of this leader's stalls, and the time until which it excuses any silence. */
  #stalls = noStalls
  /** The time at which this leader is assumed to have caught up with its lag. */
  #caughtUpAtMs = -Infinity

  constructor(options: LivenessOptions) {
    this.#options = options
  }

  /**
   * Gives each of these nodes a fresh grace period, which lasts at least `waitMsMin`. A new leader
   * calls this first.
   */
  begin(nodes: readonly NodeId[], nowMs: number, waitMsMin = 0): void {
    this.#waitMsMin = waitMsMin
    this.#slowestMs = 0
    this.#nodes.clear()
    this.#judgedAtMs = nowMs
    this.#dueAtMs = undefined
    this.#nextBatchAtMs = -Infinity
    this.#cameAtMs = -Infinity
    this.#stalls = noStalls
    this.#caughtUpAtMs = -Infinity
    for (const id of nodes) this.#nodes.set(id, { ...fresh('', nowMs), isAwaited: true })
  }

  /** Records that a node has opened a session. */
  open(id: NodeId, { incarnation, startCpuMs = 0 }: AgentStart, nowMs: number): void {
    const had = this.#nodes.get(id)
    const watched = had ?? fresh(incarnation, nowMs)
    const wasWrong = had?.state === 'down' && had.incarnation === incarnation
    if (wasWrong) {
      watched.stretch = stretchAt(watched, nowMs) * 2
      watched.stretchedAtMs = nowMs
    }
    watched.incarnation = incarnation
    watched.slowMs = slowMsOf(startCpuMs)
    this.#slowestMs = Math.max(this.#slowestMs, watched.slowMs)
    this.#nodes.set(id, watched)
    this.#hear(id, watched, nowMs)
  }

  /** Returns how long this run of the node's agent has been silent, if it has been given up. */
  dropoutMs(id: NodeId, incarnation: string, nowMs: number): number | undefined {
    const watched = this.#nodes.get(id)
    const isLost = watched?.state === 'down' || watched?.state === 'unknown'
    return isLost && watched.incarnation === incarnation ? nowMs - watched.heardAtMs : undefined
  }

  /** Reports whether this leader has never heard from the node. */
  isAwaited(id: NodeId): boolean {
    return this.#nodes.get(id)?.isAwaited === true
  }

  /** Reports whether the node has missed a heartbeat, and so may be about to be marked down. */
  isLate(id: NodeId, nowMs: number): boolean {
    const heardAtMs = this.#nodes.get(id)?.heardAtMs ?? nowMs
    return nowMs - heardAtMs >= this.#options.heartbeatMs() * lostHeartbeats
  }

  /** Starts the grace period for a restart of the node's agent. A second call does not extend it. */
  awaitRestart(id: NodeId, nowMs: number): void {
    const watched = this.#nodes.get(id) ?? fresh('', nowMs)
    if (watched.state === 'restarting') return
    this.#nodes.set(id, { ...watched, state: 'restarting', heardAtMs: nowMs, isAwaited: false })
    this.#dueAtMs = undefined
  }

  hear(id: NodeId, nowMs: number): void {
    const watched = this.#nodes.get(id)
    // Only a new session ends a restart.
    if (watched === undefined || watched.state === 'restarting') return
    this.#hear(id, watched, nowMs)
  }

  #hear(id: NodeId, watched: Watched, nowMs: number): void {
    const silentMs = nowMs - watched.heardAtMs
    const lateMs = Math.max(0, silentMs - this.#options.heartbeatMs())
    const part = lateMs > watched.latenessMs ? latenessRise : latenessFall
    // If no heartbeat arrives for a whole grace period, the gap counts as an outage. An outage is
    // not included in the average delay of the node's heartbeats.
    if (watched.state === 'heard' && silentMs < this.graceMs(id, nowMs)) {
      watched.latenessMs += (lateMs - watched.latenessMs) * part
    }
    watched.heardAtMs = nowMs
    if (watched.isAwaited) this.#cameAtMs = nowMs
    watched.isAwaited = false
    watched.isBusy = false
    if (watched.state === 'heard') {
      // The grace period may have shrunk, so it may now expire before the cached deadline.
      const endsAtMs = nowMs + this.graceMs(id, nowMs)
      if (this.#dueAtMs !== undefined && endsAtMs < this.#dueAtMs) this.#dueAtMs = endsAtMs
      return
    }
    watched.state = 'heard'
    this.#dueAtMs = undefined
  }

  /** Records that this leader has fallen behind in reading its messages. */
  noteLag(lagMs: number, nowMs: number): void {
    const leftMs = Math.max(0, this.#caughtUpAtMs - nowMs) + catchUpFactor * lagMs
    this.#caughtUpAtMs = nowMs + Math.min(reconnectMs, leftMs)
  }

  /**
   * Excuses the node's silence for a while. In a new role, a node writes keys, opens or closes its
   * manager and replaces all its connections, which takes seconds on a slow machine or link.
   */
  noteRoleChange(id: NodeId, nowMs: number): void {
    const watched = this.#nodes.get(id)
    if (watched !== undefined) watched.roleChangedAtMs = nowMs
  }

  /** Stops watching a node that has left or was removed. */
  forget(id: NodeId): void {
    this.#nodes.delete(id)
  }

  /** Returns the node's current grace period in milliseconds. */
  graceMs(id: NodeId, nowMs: number): number {
    const watched = this.#nodes.get(id)
    const usual = this.#usualGraceMs()
    const most = Math.max(graceMsMax, usual)
    if (watched === undefined) return usual
    const { latenessMs, slowMs } = watched
    return Math.min(most, usual * stretchAt(watched, nowMs) + latenessWeight * latenessMs + slowMs)
  }

  /** Returns the nodes whose state changes now. Each change is returned only once. */
  judge(nowMs: number): readonly LivenessVerdict[] {
    this.#compensateStall(nowMs)
    const dueAtMs = this.wakeAtMs(nowMs)
    if (dueAtMs === undefined || nowMs < dueAtMs) return []
    this.#dueAtMs = undefined
    const silent = this.#findSilent(nowMs)
    const verdicts: LivenessVerdict[] = []
    const say = (id: NodeId, watched: Watched, state: 'down' | 'unknown'): void => {
      watched.state = state
      verdicts.push({ nodeId: id, state, silentMs: nowMs - watched.heardAtMs })
    }
    const isMass = this.#isMassFailure(silent.length, nowMs)
    for (const [id, watched] of silent) {
      watched.unknownSinceMs = nowMs
      say(id, watched, isMass ? 'unknown' : 'down')
    }
    for (const [id, watched] of this.#batch(nowMs)) say(id, watched, 'down')
    for (const [id, watched] of this.#nodes) {
      const isOverdue = watched.state === 'restarting' && nowMs >= this.#endMs(id, watched, nowMs)
      if (isOverdue) say(id, watched, 'down')
    }
    return verdicts
  }

  /**
   * Returns the time at which `judge` must be called next, or undefined if no node can become
   * overdue.
   */
  wakeAtMs(nowMs: number): number | undefined {
    const usualMs = this.#usualGraceMs()
    if (usualMs !== this.#usualMs) this.#dueAtMs = undefined
    if (usualMs < this.#usualMs) {
      // The nodes have been sending heartbeats at the longer interval, so their silence until now
      // must not be measured against the shorter grace period.
      for (const watched of this.#nodes.values()) {
        if (watched.state === 'heard') watched.heardAtMs = nowMs
      }
    }
    this.#usualMs = usualMs
    this.#dueAtMs ??= this.#earliest(nowMs)
    return this.#dueAtMs
  }

  /** Returns the overdue nodes, after extending the grace period of those that may be busy. */
  #findSilent(nowMs: number): readonly (readonly [NodeId, Watched])[] {
    const isOverdue = ([id, watched]: readonly [NodeId, Watched]): boolean =>
      watched.state === 'heard' && nowMs >= this.#endMs(id, watched, nowMs)
    const overdue = [...this.#nodes].filter(isOverdue)
    if (this.#nodes.size <= fewNodesMax) return overdue
    for (const [id, watched] of overdue) watched.isBusy = this.#options.mayBeBusy?.(id) === true
    return overdue.filter(isOverdue)
  }

  #usualGraceMs(): number {
    const { heartbeatMs, graceHeartbeats } = this.#options
    return heartbeatMs() * (graceHeartbeats?.() ?? usualGraceHeartbeats)
  }

  #earliest(nowMs: number): number | undefined {
    let atMs: number | undefined
    for (const [id, watched] of this.#nodes) {
      if (watched.state === 'down') continue
      const dueMs =
        watched.state === 'unknown'
          ? Math.max(this.#unknownEndMs(watched), this.#nextBatchAtMs)
          : this.#endMs(id, watched, nowMs)
      // A late check counts all the time since the previous check as a stall. Regular checks keep
      // one late check from doubling the long grace period of a restart.
      const checkMs = watched.state === 'restarting' ? nowMs + this.#usualGraceMs() : Infinity
      atMs = Math.min(atMs ?? Infinity, dueMs, checkMs)
    }
    return atMs
  }

  /** The excuse is limited, so that a leader that always lags still replaces the tasks of a dead node. */
  #excusedUntilMs({ heardAtMs, roleChangedAtMs, slowMs }: Watched): number {
    const inRoleAtMs = roleChangedAtMs + reconnectMs + slowReconnects * slowMs
    const untilMs = Math.max(this.#stalls.excusedUntilMs, this.#caughtUpAtMs, inRoleAtMs)
    return Math.min(untilMs, heardAtMs + graceMsMax)
  }

  #unknownEndMs(watched: Watched): number {
    return Math.max(watched.unknownSinceMs + unknownMs, this.#excusedUntilMs(watched))
  }

  /** Returns the time at which the node becomes overdue. */
  #endMs(id: NodeId, watched: Watched, nowMs: number): number {
    const graceMs = Math.max(this.graceMs(id, nowMs), watched.isBusy ? busyGraceMs : 0)
    const endMs = Math.max(watched.heardAtMs + graceMs, this.#excusedUntilMs(watched))
    if (watched.state === 'restarting') return Math.max(endMs, watched.heardAtMs + restartGraceMs)
    if (!watched.isAwaited) return endMs
    const lullEndMs = this.#cameAtMs + this.#usualGraceMs() * lullGraces
    const waitEndMs = watched.heardAtMs + this.#waitMsMin
    const slowEndMs = endMs + slowReconnects * this.#slowestMs
    return Math.max(slowEndMs, waitEndMs, Math.min(lullEndMs, watched.heardAtMs + graceMsMax))
  }

  /**
   * Returns the next batch of nodes to mark down. These nodes have been in the state `unknown` for
   * long enough.
   */
  #batch(nowMs: number): readonly (readonly [NodeId, Watched])[] {
    if (nowMs < this.#nextBatchAtMs) return []
    const isOver = (watched: Watched): boolean =>
      watched.state === 'unknown' && nowMs >= this.#unknownEndMs(watched)
    const over = [...this.#nodes].filter(([, watched]) => isOver(watched))
    const batch = over.slice(0, Math.max(1, Math.ceil(this.#nodes.size * batchShare)))
    if (over.length > batch.length) this.#nextBatchAtMs = nowMs + batchMs
    return batch
  }

  /**
   * Shifts all timestamps so that a stall of this leader, or a jump of its clock, does not count
   * against any node.
   */
  #compensateStall(nowMs: number): void {
    const sinceMs = nowMs - this.#judgedAtMs
    const isLate = this.#dueAtMs !== undefined && nowMs - this.#dueAtMs >= lateMsMin
    // If the clock was set back, some timestamps lie in the future. They are clamped to the
    // present.
    const shiftMs = isLate ? Math.max(0, sinceMs) : 0
    this.#judgedAtMs = nowMs
    if (shiftMs === 0 && sinceMs >= 0) return
    // A single stall excuses no more than its own duration, because it may be a jump of the clock.
    const { totalMs, lastAtMs } = this.#stalls
    const earlierMs = shiftMs > 0 && nowMs - shiftMs - lastAtMs < graceMsMax ? totalMs : 0
    this.#stalls = {
      totalMs: Math.min(graceMsMax, earlierMs + shiftMs),
      lastAtMs: nowMs,
      excusedUntilMs: nowMs + earlierMs,
    }
    this.#dueAtMs = undefined
    for (const watched of this.#nodes.values()) {
      watched.heardAtMs = Math.min(nowMs, watched.heardAtMs + shiftMs)
      watched.unknownSinceMs = Math.min(nowMs, watched.unknownSinceMs + shiftMs)
      watched.stretchedAtMs = Math.min(nowMs, watched.stretchedAtMs + shiftMs)
      watched.roleChangedAtMs = Math.min(nowMs, watched.roleChangedAtMs + shiftMs)
    }
    this.#cameAtMs = Math.min(nowMs, this.#cameAtMs + shiftMs)
    this.#caughtUpAtMs = Math.min(this.#caughtUpAtMs, nowMs + reconnectMs)
    this.#nextBatchAtMs = Math.min(this.#nextBatchAtMs, nowMs + batchMs)
  }

  /**
   * Reports whether many nodes have failed together. A node counts as failed if its heartbeat is
   * overdue or if it has recently stopped responding. At least a third of the nodes that were not
   * already down, and at least two nodes, must have failed.
   */
  #isMassFailure(silentCount: number, nowMs: number): boolean {
    if (silentCount === 0) return false
    let together = silentCount
    let absentCount = 0
    for (const [id, watched] of this.#nodes) {
      if (watched.state === 'restarting') continue
      const isLost = watched.state !== 'heard' && nowMs - watched.unknownSinceMs < togetherMs
      // Also count nodes that have stopped sending heartbeats but are not overdue yet, for example
      // because they have a longer grace period.
      const isLate =
        watched.state === 'heard' &&
        this.isLate(id, nowMs) &&
        nowMs < this.#endMs(id, watched, nowMs)
      if (isLost || isLate) together++
      else if (watched.state === 'down') absentCount++
    }
    return together >= 2 && together * 3 >= this.#nodes.size - absentCount
  }
}

function fresh(incarnation: string, nowMs: number): Watched {
  return {
    heardAtMs: nowMs,
    incarnation,
    stretch: 1,
    stretchedAtMs: nowMs,
    latenessMs: 0,
    slowMs: 0,
    state: 'heard',
    unknownSinceMs: -Infinity,
    isAwaited: false,
    isBusy: false,
    roleChangedAtMs: -Infinity,
  }
}

function stretchAt(watched: Watched, nowMs: number): number {
  return Math.max(1, watched.stretch / 2 ** ((nowMs - watched.stretchedAtMs) / forgiveMs))
}
