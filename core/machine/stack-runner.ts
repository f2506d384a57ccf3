// Decides when the leader continues the rollouts of stacks (core/command/stack/rollout.ts). It needs
// no timer while no rollout is open.

import { bugRetryMs, contain } from '../base/bugs.ts'
import { equal } from '../base/equal.ts'
import { deploymentPatienceMs } from '../control/source-deployment.ts'
import { phaseOf } from '../object/rollout-phase.ts'
import type { Applied } from '../store/change.ts'
import { historyOf } from '../store/stack-history.ts'
import type { ManagerContext } from './manager-context.ts'

/** The pause between two batches of steps, in which the leader does its other work. */
const batchPauseMs = 20
const watchMsMin = 250
/** A verdict reads the tasks of all nodes. */
const watchMsPerNode = 10
/** While nothing changes, only a time limit can end a rollout. */
const quietWatchMs = 3_000
/** An ordinary trial ends within this time after the last change, and a client then expects the verdict. */
const quietAfterMs = 6_000
/** A rollout that has failed or stalled may stay open for weeks. */
const stalledWatchMs = 10_000

export class StackRunner {
  readonly #context: ManagerContext
  /** The time at which each stack with an open rollout is next examined. */
  readonly #wakes = new Map<string, number>()
  #leadingSinceMs = -Infinity
  #changedAtMs = -Infinity

  constructor(context: ManagerContext) {
    this.#context = context
  }

  get wakeAtMs(): number {
    return this.#context.pace.delay(Math.min(...this.#wakes.values()))
  }

  begin(nowMs: number): void {
    this.#leadingSinceMs = nowMs
    for (const { name, history } of this.#context.store.newest.all('stack')) {
      if (history !== undefined) this.#schedule(name, nowMs)
    }
  }

  end(): void {
    this.#wakes.clear()
  }

  follow(applied: readonly Applied[], nowMs: number): void {
    if (!this.#context.isReady()) return
    const wasQuiet = this.#isQuiet(nowMs)
    this.#changedAtMs = nowMs
    for (const [stack, atMs] of wasQuiet ? this.#wakes : [])
      this.#wakes.set(stack, Math.min(atMs, nowMs + (this.#pauseMsOf(stack, nowMs) ?? 0)))
    for (const { after } of applied) {
      if (after?.kind === 'stack' && after.history !== undefined) this.#schedule(after.name, nowMs)
    }
  }

  run(nowMs: number): void {
    const { bugs, runOwn, isReady, pace } = this.#context
    for (const [stack, atMs] of this.#wakes) {
      // Between two rounds, a crashed task would look as if it were not going to be restarted.
      if (pace.delay(atMs) > nowMs) continue
      pace.beginRound()
      this.#wakes.set(stack, nowMs + bugRetryMs)
      contain(bugs, `the rollout of stack ${stack}`, () => {
        runOwn({ type: 'stack.advance', stack, leadingSinceMs: this.#leadingSinceMs }, nowMs)
        if (isReady()) this.#schedule(stack, nowMs)
      })
    }
  }

  #isQuiet(nowMs: number): boolean {
    return nowMs >= this.#changedAtMs + quietAfterMs
  }

  #schedule(stack: string, nowMs: number): void {
    const pauseMs = this.#pauseMsOf(stack, nowMs)
    if (pauseMs === undefined) this.#wakes.delete(stack)
    else this.#wakes.set(stack, nowMs + pauseMs)
  }

  /** Returns the time until the stack's rollout is next examined, or undefined if it has ended. */
  #pauseMsOf(stack: string, nowMs: number): number | undefined {
    const { newest, committed } = this.#context.store
    const rollout = historyOf(newest, stack)?.rollout
    if (rollout === undefined) return undefined
    const watchMs = Math.max(
      this.#isQuiet(nowMs) ? quietWatchMs : watchMsMin,
      watchMsPerNode * committed.count('node'),
    )
    switch (phaseOf(rollout).type) {
      case 'applying':
        // The next batch follows the commit of this one, so that a slow disk sets the pace.
        return equal(rollout, historyOf(committed, stack)?.rollout) ? batchPauseMs : stalledWatchMs
      case 'watching':
        return nowMs - rollout.sinceMs > deploymentPatienceMs ? stalledWatchMs : watchMs
      case 'failing':
        return stalledWatchMs
      case 'good':
      case 'altered':
      case 'failed':
      case 'incomplete':
        return undefined
    }
  }
}
