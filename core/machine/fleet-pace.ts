// Limits how often the leader does work that examines every node, such as a controller pass for a
// global service. Without a limit, each report of each node would cause such work, and the cost of a
// rollout would grow with the square of the number of nodes.
//
// All such work that is due runs together in one step of the manager, which is called a round. A
// pause follows that is proportional to the number of nodes, so the rounds take the same share of the
// leader's time at every size. An event in a quiet cluster starts a round immediately.

import type { View } from '../store/view.ts'

const pauseMsPerNode = 1
/** A slow leader pauses for this multiple of a round's duration, so that it still answers heartbeats. */
const restFactor = 4
const restMsMax = 5_000
/** Admitting boxes costs as much as the rest of a round, and no running task waits for it. */
const admissionPause = { msPerNode: 12, msMax: 5_000 }
/** The boxes of a wave report each step at about the same time. */
const progressPause = { msPerNode: 8, msMax: 2_000 }
/** The pauses of a release reach their full length when a tenth of the nodes are switching. */
const nodesPerSwitching = 10
/** The rounds of a smaller cluster are cheap, and have no pauses. */
const pacedNodesMin = 20

export class FleetPace {
  readonly #view: Pick<View, 'count'>
  #nextRoundAtMs = -Infinity
  #isInRound = false
  #roundAtMs = Infinity
  #admittedAtMs = -Infinity
  #switchingCount = Infinity

  constructor(view: Pick<View, 'count'>) {
    this.#view = view
  }

  /** Requests a step directly after a round. The time of that step shows how long the round took. */
  get wakeAtMs(): number {
    return this.#roundAtMs
  }

  /** Returns the time at which work may run that is due at `atMs`. */
  delay(atMs: number): number {
    return Math.max(atMs, this.#nextRoundAtMs)
  }

  /** How long the reports of a fleet's release are collected before a round, if no box lacks a service meanwhile. */
  get progressMs(): number {
    return this.#pauseMs(progressPause)
  }

  /** The few boxes of the first waves cause few rounds, and all other boxes wait for them. */
  noteSwitching(boxCount: number): void {
    this.#switchingCount = Math.max(1, boxCount)
  }

  /** Makes the current step a round. Call this method before the work. */
  beginRound(): void {
    this.#isInRound = true
  }

  /** Returns the time at which the boxes of the fleets may be admitted. If that is now, a pause follows. */
  claimAdmissions(nowMs: number): number {
    const pauseMs = this.#pauseMs(admissionPause)
    if (nowMs >= this.#admittedAtMs + pauseMs) this.#admittedAtMs = nowMs
    return this.#admittedAtMs === nowMs ? nowMs : this.#admittedAtMs + pauseMs
  }

  /** Lets the next round start immediately, so that a user's change does not wait. */
  skipPause(): void {
    this.#nextRoundAtMs = -Infinity
    this.#admittedAtMs = -Infinity
    this.#isInRound = false
  }

  endStep(nowMs: number): void {
    if (this.#isInRound && this.#view.count('node') >= pacedNodesMin) this.#roundAtMs = nowMs
    this.#isInRound = false
  }

  /** Starts the pause if the previous step was a round. */
  beginStep(nowMs: number): void {
    if (this.#roundAtMs === Infinity) return
    const restMs = Math.min(restMsMax, restFactor * (nowMs - this.#roundAtMs))
    this.#nextRoundAtMs = nowMs + Math.max(restMs, pauseMsPerNode * this.#view.count('node'))
    this.#roundAtMs = Infinity
  }

  #pauseMs({ msPerNode, msMax }: typeof admissionPause): number {
    const count = this.#view.count('node')
    if (count < pacedNodesMin) return 0
    return Math.min(msMax, msPerNode * Math.min(count, nodesPerSwitching * this.#switchingCount))
  }
}
