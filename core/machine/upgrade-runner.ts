// Decides when the leader runs the controller of an upgrade (core/control/upgrade/upgrade.ts), and hands
// leadership to a manager on trial. It needs no timer while no node is being upgraded.

import { equal } from '../base/equal.ts'
import { CodedError } from '../base/error.ts'
import type { Random } from '../base/random.ts'
import { advanceUpgrade } from '../control/upgrade/upgrade.ts'
import { nonVoterIdsOf } from '../dispatch/members.ts'
import { orderOf } from '../dispatch/upgrade-orders.ts'
import { nodeOfMember } from '../object/node.ts'
import { type Upgrade, upgradeId } from '../object/upgrade.ts'
import { turnsOf, unpackUpgrade } from '../object/upgrade-state.ts'
import type { Applied, Change } from '../store/change.ts'
import type { ManagerContext } from './manager-context.ts'

export interface UpgradeRunnerOptions {
  readonly random: Random
  /** Appends a log entry with these changes. Throws a CodedError if Raft rejects it. */
  readonly propose: (changes: readonly Change[], nowMs: number) => void
  readonly isReachable: (memberId: string) => boolean
}

/** The interval at which the controller checks what the store does not show, such as reachability. */
const pollMs = 500
/** The delay between attempts to hand over, during each of which the leader accepts no writes. */
const handOverRetryMs = 5_000
/** A run reads every node and stores a result for each, so a large cluster collects reports for longer. */
const restMs = { perNode: 5, most: 2_000 }

export class UpgradeRunner {
  readonly #context: ManagerContext
  readonly #options: UpgradeRunnerOptions
  #wakeAtMs = Infinity
  #isDue = false
  #restUntilMs = -Infinity
  #handOverAtMs = -Infinity

  constructor(context: ManagerContext, options: UpgradeRunnerOptions) {
    this.#context = context
    this.#options = options
  }

  get wakeAtMs(): number {
    return this.#wakeAtMs
  }

  end(): void {
    this.#wakeAtMs = Infinity
  }

  /** Called when this manager becomes the leader. */
  begin(): void {
    this.#restUntilMs = -Infinity
    this.#isDue = true
  }

  follow(applied: readonly Applied[]): void {
    this.#isDue ||= applied.some(({ before, after }) => {
      const kind = (after ?? before)?.kind
      return kind === 'node' || kind === 'upgrade'
    })
  }

  run(nowMs: number): void {
    const { store, raft, isReady } = this.#context
    if (!isReady() || (!this.#isDue && nowMs < this.#wakeAtMs)) return
    this.#isDue = false
    const view = store.newest
    const upgrade = view.get('upgrade', upgradeId)
    if (upgrade === undefined) return
    if (nowMs < this.#restUntilMs) {
      this.#wakeAtMs = this.#restUntilMs
      return
    }
    this.#restUntilMs = nowMs + Math.min(restMs.most, restMs.perNode * view.count('node'))
    const { random, isReachable } = this.#options
    const leaderId = nodeOfMember(raft.id)
    const { wall, zoneOffset } = store.draft({ index: raft.lastIndex + 1, nowMs })
    const next = advanceUpgrade(upgrade, {
      view,
      nowMs,
      wall,
      zoneOffset,
      random,
      leaderId,
      isReachable,
      nonVoterIds: nonVoterIdsOf(view, raft.membership),
    })
    const isChanged = !equal(next, upgrade)
    this.#wakeAtMs = isChanged ? nowMs + pollMs : wakeTime(upgrade, nowMs)
    if (isChanged) this.#write(next, upgrade, nowMs)
    else this.#handOver(upgrade, nowMs)
  }

  #write(next: Upgrade, before: Upgrade, nowMs: number): void {
    const { store, raft, log } = this.#context
    const draft = store.draft({ index: raft.lastIndex + 1, nowMs })
    draft.put<Upgrade>(next)
    try {
      this.#options.propose(draft.changes(), nowMs)
    } catch (error) {
      // Raft accepts nothing while it transfers leadership, so the next run tries again.
      if (error instanceof CodedError) return
      throw error
    }
    const known = unpackUpgrade(before).failures
    const { failures, turns } = unpackUpgrade(next)
    for (const failure of failures) {
      if (known.some((each) => equal(each, failure))) continue
      log('warn', 'upgrade.paused', { node: failure.nodeId, reason: failure.reason })
    }
    for (const { nodeId, order } of turns) {
      if (equal(order, orderOf(before, nodeId))) continue
      log('info', 'upgrade.step', { node: nodeId, step: order.step })
    }
  }

  #handOver(upgrade: Upgrade, nowMs: number): void {
    const { store, stepRaft, follow } = this.#context
    const turn = turnsOf(upgrade).find(({ order }) => order.step === 'lead')
    if (turn === undefined || nowMs < this.#handOverAtMs) return
    const node = store.newest.get('node', turn.nodeId)
    const to = node?.memberId
    if (to === undefined || node?.status.state !== 'ready' || !this.#options.isReachable(to)) return
    this.#handOverAtMs = nowMs + handOverRetryMs
    follow(stepRaft({ type: 'transferRequested', to }))
  }
}

function wakeTime(upgrade: Upgrade, nowMs: number): number {
  const { blocked, results } = upgrade
  if (blocked !== undefined || turnsOf(upgrade).some((turn) => !turn.isOverdue))
    return nowMs + pollMs
  const times = Object.values(results).map((result) =>
    result.type === 'postponed' ? result.retryAtMs : Infinity,
  )
  return Math.min(...times)
}
