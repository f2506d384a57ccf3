// Liveness: which nodes are to be called down. A node is heard of through its session's heartbeats;
// a grace without any is the verdict, a closed connection is not.
//
//   heard --grace without a word--> due --alone--> down
//                                    '--with a third of all--> unknown --15 s, in batches--> down
//
// It lives on the leader only and is not in the log: a new leader gives everybody a fresh grace. A
// thousand nodes take a while to come to it: while others still come, who has not yet come is not missing.
//
// Against false verdicts: a node whose heartbeats come late now and then, over a connection that loses
// packets, has a longer grace for as long as that goes on; a machine that is slow by nature always has one.
// A node that was called down and was not (it comes back as the same process) gets twice the grace, which
// shrinks again over an hour. When many nodes fall silent together it is the network or the leader, so they
// are not replaced at once, and then not all at once. And time in which the leader itself stood still, or its
// clock was set, counts against nobody.

import type { NodeId } from '../base/id.ts'
import { graceHeartbeats as usualGraceHeartbeats } from '../object/lease.ts'

export interface LivenessOptions {
  readonly heartbeatMs: () => number
  /** Missed heartbeats that make the grace; absent: 3. */
  readonly graceHeartbeats?: () => number
}

export interface LivenessVerdict {
  readonly nodeId: NodeId
  readonly state: 'down' | 'unknown'
  readonly silentMs: number
}

const graceMsMax = 60_000
/** A grace that was doubled halves again in this time. */
const forgiveMs = 30 * 60_000
/** Nodes that fall silent within this time do so together. */
const togetherMs = 3_000
const unknownMs = 15_000
/**
 * Silent for so many heartbeats when another node's grace ends: lost with it. Two that are cut off in
 * one moment were last heard up to one heartbeat apart, and a little more on a busy machine.
 */
const lostHeartbeats = 1.75
/** At a new leader nobody is missing before so much of a grace has passed without anybody coming. */
const lullGraces = 1 / 2
/** Of those that are lost together, this part is given up at a time, and then the next. */
const batchShare = 0.2
const batchMs = 2_000
/** A late heartbeat moves the mean lateness by this part of the way, one in time by the other. */
const latenessRise = 1 / 4
const latenessFall = 1 / 16
/** The grace is longer by so many times the mean lateness. */
const latenessWeight = 4
/** Servers need a third of it; a board that needs more may be so much longer at its work, too. */
const usualStartCpuMs = 1_000
const slowMsMax = 3_000
/** A verdict that comes so much later than it was due was held up here. */
const lateMsMin = 250

interface Watched {
  heardAtMs: number
  /** Which start of the agent speaks. */
  incarnation: string
  /** The grace is so many times the usual one, as of `stretchedAtMs`. */
  stretch: number
  stretchedAtMs: number
  /** How much later than a heartbeat's time they come, on the mean. */
  latenessMs: number
  /** More time for a slow machine. */
  slowMs: number
  state: 'heard' | 'unknown' | 'down'
  unknownSinceMs: number
  /** This leader has not heard of it at all. */
  isAwaited: boolean
}

/** One start of a node's agent. */
export interface AgentStart {
  /** The same for all sessions of it. */
  readonly incarnation: string
  /** CPU time that it has needed. */
  readonly startCpuMs?: number
}

export class Liveness {
  readonly #options: LivenessOptions
  readonly #nodes = new Map<NodeId, Watched>()
  /** When it was asked last. */
  #judgedAtMs = -Infinity
  /**
   * No verdict is due before then: whoever is heard of meanwhile has more time, and nobody is looked
   * at for it. Undefined: to be found out.
   */
  #dueAtMs: number | undefined
  #usualMs = 0
  /** When the last of those that a new leader waits for has come. */
  #cameAtMs = -Infinity
  /** When the next batch of those that are lost together may be given up. */
  #nextBatchAtMs = -Infinity

  constructor(options: LivenessOptions) {
    this.#options = options
  }

  /** A new leader: each of these nodes is given a fresh grace to be heard in. */
  begin(nodes: readonly NodeId[], nowMs: number): void {
    this.#nodes.clear()
    this.#judgedAtMs = nowMs
    this.#dueAtMs = undefined
    this.#nextBatchAtMs = -Infinity
    this.#cameAtMs = -Infinity
    for (const id of nodes) this.#nodes.set(id, { ...fresh('', nowMs), isAwaited: true })
  }

  /** A session was opened, by an agent that is known by its start. */
  open(id: NodeId, { incarnation, startCpuMs = 0 }: AgentStart, nowMs: number): void {
    const had = this.#nodes.get(id)
    const watched = had ?? fresh(incarnation, nowMs)
    const wasWrong = had?.state === 'down' && had.incarnation === incarnation
    if (wasWrong) {
      watched.stretch = stretchAt(watched, nowMs) * 2
      watched.stretchedAtMs = nowMs
    }
    watched.incarnation = incarnation
    watched.slowMs = Math.min(slowMsMax, Math.max(0, startCpuMs - usualStartCpuMs))
    this.#nodes.set(id, watched)
    this.hear(id, nowMs)
  }

  hear(id: NodeId, nowMs: number): void {
    const watched = this.#nodes.get(id)
    if (watched === undefined) return
    const silentMs = nowMs - watched.heardAtMs
    const lateMs = Math.max(0, silentMs - this.#options.heartbeatMs())
    const part = lateMs > watched.latenessMs ? latenessRise : latenessFall
    // Who was silent for the whole grace was not late, but away.
    if (watched.state === 'heard' && silentMs < this.graceMs(id, nowMs)) {
      watched.latenessMs += (lateMs - watched.latenessMs) * part
    }
    watched.heardAtMs = nowMs
    if (watched.isAwaited) this.#cameAtMs = nowMs
    watched.isAwaited = false
    if (watched.state === 'heard') {
      // A grace that shrinks may end sooner than the earliest that is known.
      const endsAtMs = nowMs + this.graceMs(id, nowMs)
      if (this.#dueAtMs !== undefined && endsAtMs < this.#dueAtMs) this.#dueAtMs = endsAtMs
      return
    }
    watched.state = 'heard'
    this.#dueAtMs = undefined
  }

  /** The node left in good order, or was removed. */
  forget(id: NodeId): void {
    this.#nodes.delete(id)
  }

  /** How long this node may be silent now, in milliseconds. */
  graceMs(id: NodeId, nowMs: number): number {
    const watched = this.#nodes.get(id)
    const usual = this.#usualGraceMs()
    const most = Math.max(graceMsMax, usual)
    if (watched === undefined) return usual
    const { latenessMs, slowMs } = watched
    return Math.min(most, usual * stretchAt(watched, nowMs) + latenessWeight * latenessMs + slowMs)
  }

  /** The nodes whose state changes now; each is named once. */
  judge(nowMs: number): readonly LivenessVerdict[] {
    this.#forgiveSleep(nowMs)
    const dueAtMs = this.wakeAtMs(nowMs)
    if (dueAtMs === undefined || nowMs < dueAtMs) return []
    this.#dueAtMs = undefined
    const silent = [...this.#nodes].filter(([id, watched]) => {
      return watched.state === 'heard' && nowMs >= this.#endMs(id, watched, nowMs)
    })
    const verdicts: LivenessVerdict[] = []
    const say = (id: NodeId, watched: Watched, state: 'down' | 'unknown'): void => {
      watched.state = state
      verdicts.push({ nodeId: id, state, silentMs: nowMs - watched.heardAtMs })
    }
    const isMass = this.#isMass(silent.length, nowMs)
    for (const [id, watched] of silent) {
      watched.unknownSinceMs = nowMs
      say(id, watched, isMass ? 'unknown' : 'down')
    }
    for (const [id, watched] of this.#batch(nowMs)) say(id, watched, 'down')
    return verdicts
  }

  /** When to judge again; undefined: nobody is watched. */
  wakeAtMs(nowMs: number): number | undefined {
    const usualMs = this.#usualGraceMs()
    if (usualMs !== this.#usualMs) this.#dueAtMs = undefined
    this.#usualMs = usualMs
    this.#dueAtMs ??= this.#earliest(nowMs)
    return this.#dueAtMs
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
          ? Math.max(watched.unknownSinceMs + unknownMs, this.#nextBatchAtMs)
          : this.#endMs(id, watched, nowMs)
      atMs = Math.min(atMs ?? Infinity, dueMs)
    }
    return atMs
  }

  /** When the node has been silent for too long. */
  #endMs(id: NodeId, watched: Watched, nowMs: number): number {
    const endMs = watched.heardAtMs + this.graceMs(id, nowMs)
    if (!watched.isAwaited) return endMs
    const lullEndMs = this.#cameAtMs + this.#usualGraceMs() * lullGraces
    return Math.max(endMs, Math.min(lullEndMs, watched.heardAtMs + graceMsMax))
  }

  /** Those whose time as unknown is over, as far as this batch takes them. */
  #batch(nowMs: number): readonly (readonly [NodeId, Watched])[] {
    if (nowMs < this.#nextBatchAtMs) return []
    const isOver = ({ state, unknownSinceMs }: Watched): boolean =>
      state === 'unknown' && nowMs >= unknownSinceMs + unknownMs
    const over = [...this.#nodes].filter(([, watched]) => isOver(watched))
    const batch = over.slice(0, Math.max(1, Math.ceil(this.#nodes.size * batchShare)))
    if (over.length > batch.length) this.#nextBatchAtMs = nowMs + batchMs
    return batch
  }

  /** Time in which this leader did not look, or that never passed, counts against nobody. */
  #forgiveSleep(nowMs: number): void {
    const sinceMs = nowMs - this.#judgedAtMs
    const isLate = this.#dueAtMs !== undefined && nowMs - this.#dueAtMs >= lateMsMin
    // Times of a clock that was set back lie ahead: they become now.
    const shiftMs = isLate ? Math.max(0, sinceMs) : 0
    this.#judgedAtMs = nowMs
    if (shiftMs === 0 && sinceMs >= 0) return
    this.#dueAtMs = undefined
    for (const watched of this.#nodes.values()) {
      watched.heardAtMs = Math.min(nowMs, watched.heardAtMs + shiftMs)
      watched.unknownSinceMs = Math.min(nowMs, watched.unknownSinceMs + shiftMs)
      watched.stretchedAtMs = Math.min(nowMs, watched.stretchedAtMs + shiftMs)
    }
    this.#cameAtMs = Math.min(nowMs, this.#cameAtMs + shiftMs)
    this.#nextBatchAtMs = Math.min(this.#nextBatchAtMs, nowMs + batchMs)
  }

  /** True if a third of all nodes, and at least two, are silent or were lost just now. */
  #isMass(silentCount: number, nowMs: number): boolean {
    if (silentCount === 0) return false
    let together = silentCount
    const lateMs = this.#options.heartbeatMs() * lostHeartbeats
    for (const [id, watched] of this.#nodes) {
      const isLost = watched.state !== 'heard' && nowMs - watched.unknownSinceMs < togetherMs
      // Whose grace is longer than usual may have been silent for longer than those.
      const isLate =
        watched.state === 'heard' &&
        nowMs - watched.heardAtMs >= lateMs &&
        nowMs < this.#endMs(id, watched, nowMs)
      if (isLost || isLate) together++
    }
    return together >= 2 && together * 3 >= this.#nodes.size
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
  }
}

function stretchAt(watched: Watched, nowMs: number): number {
  return Math.max(1, watched.stretch / 2 ** ((nowMs - watched.stretchedAtMs) / forgiveMs))
}
