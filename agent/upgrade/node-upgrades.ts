// Connects a node to the upgrades of its cluster. It adds the report on the executable to the node's
// description, and passes the leader's orders to the follower. The follower is loaded only when the
// node gets its turn or starts on trial.

import type { Bugs } from '../../core/base/bugs.ts'
import { defined } from '../../core/base/defined.ts'
import type { Assignments } from '../../core/dispatch/protocol.ts'
import type { NodeDescription } from '../../core/object/node.ts'
import type { AttemptReport, UpgradeOrder } from '../../core/object/upgrade.ts'
import type { Clock } from '../base/clock.ts'
import { Feature } from '../base/feature.ts'
import type { FollowerOptions, UpgradeFollower } from './follower.ts'

export interface NodeUpgradesOptions extends Omit<FollowerOptions, 'fail'> {
  readonly clock: Clock
  readonly bugs: Bugs
  readonly isLocked: () => boolean
}

/** If the old agent needs longer than this for its first session, the network was at fault. */
const reconnectMsMax = 20_000

export class NodeUpgrades {
  readonly #options: NodeUpgradesOptions
  readonly #follower: Feature<UpgradeFollower>
  /** The leader's last word on this node's turn. */
  #heard: { readonly order: UpgradeOrder | undefined } | undefined
  /** The time since which the agent has tried to open its first session. */
  #connectingSinceMs: number | undefined
  #wasCutOff = false

  constructor(options: NodeUpgradesOptions) {
    this.#options = options
    this.#follower = new Feature<UpgradeFollower>({
      subject: 'the upgrade of the agent',
      clock: options.clock,
      bugs: options.bugs,
      open: async ({ clock, fail }) => {
        const { UpgradeFollower } = await import('./follower.ts')
        return new UpgradeFollower({ ...options, clock, fail })
      },
      close: (follower) => follower.close(),
      resume: (follower) => {
        if (options.installation.trial()?.state === 'running') follower.watchTrial()
        if (this.#heard !== undefined) follower.follow(this.#heard.order)
      },
    })
  }

  /** Call it when the node starts to open its session. */
  start(): void {
    const { installation, isLocked, clock } = this.#options
    // A locked manager may have no session for a reason that is unrelated to the network.
    if (!isLocked()) this.#connectingSinceMs = clock.steadyMs()
    if (installation.trial()?.state === 'running')
      this.#follower.tell((follower) => follower.watchTrial())
  }

  assign({ isComplete, upgrade }: Assignments): void {
    this.#connectingSinceMs = undefined
    if (!isComplete && upgrade === undefined) return
    const order = upgrade?.order
    this.#heard = { order }
    if (order !== undefined || this.#follower.isUsed) {
      this.#follower.tell((follower) => follower.follow(order))
    }
  }

  /** Adds the report on this node's executable to its description. */
  describe(description: NodeDescription): NodeDescription {
    const { installation, clock } = this.#options
    const { platform, commitSeconds } = installation.build
    const sinceMs = this.#connectingSinceMs
    this.#wasCutOff ||= sinceMs !== undefined && clock.steadyMs() - sinceMs > reconnectMsMax
    const executable = {
      platform,
      commitSeconds,
      restartMsMax: Math.ceil(installation.restartMsMax),
      ...defined({
        attempt: this.#follower.ifOpen(({ attempt }) => attempt) ?? this.#trialReport(),
      }),
    }
    return { ...description, stateLevel: installation.stateLevel(), executable }
  }

  close(): void {
    void this.#follower.close()
  }

  /** Reports the trial that is recorded on disk, which is how a result survives a restart. */
  #trialReport(): AttemptReport | undefined {
    const trial = this.#options.installation.trial()
    if (trial === undefined) return undefined
    const { id, receivedBytes, reason } = trial
    const failed = this.#wasCutOff || trial.wasInterrupted === true ? 'interrupted' : 'failed'
    const state = ({ running: 'trial', confirmed: 'done', failed } as const)[trial.state]
    return { id, state, receivedBytes, ...defined({ reason }) }
  }
}
