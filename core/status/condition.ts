// Defines a condition, which is one problem as it is reported to the user: its cause, its
// consequences and a suggested fix. `conditionsOf` in conditions.ts finds all conditions of a
// cluster.
//
//   edge-3 has been down since 02:58.                           message, which starts with the subject
//     shop_report.1 is pending until edge-3 returns.            follows
//     It rejoins automatically when it has power and a network.   help

import type { Bugs } from '../base/bugs.ts'
import type { NodeId, ServiceId } from '../base/id.ts'
import type { ZoneOffset } from '../base/time-zone.ts'
import type { WrongClock } from '../object/node-clock.ts'
import type { Voting } from '../store/voters.ts'
import type { ConditionKind } from './kinds.ts'

export interface Condition extends Consequence {
  /**
   * A short form of the message for headlines, without times, counts and reasons, such as "edge-3
   * is down".
   */
  readonly title: string
  /**
   * The time of day at which the condition began. The value may change while the
   * condition lasts.
   */
  readonly sinceMs: number
  /**
   * True if something that should be running is not running. Urgent problems are shown in red, and
   * other problems in amber.
   */
  readonly isUrgent: boolean
  /** The consequences of this problem. They are listed only here, and not as separate problems. */
  readonly follows: readonly Consequence[]
  /**
   * The advice in complete sentences. It ends with a colon if it introduces `command`. Use
   * `formatChoices` for several choices.
   */
  readonly help?: string
  /**
   * A suggested shell command, with names quoted as necessary. Users might run the command without
   * checking it, so it must never lose data. A destructive command is allowed only in the text of
   * the advice. Before the destructive command, that text must give the safe advice, state the
   * command's precondition and say which data would be lost (see
   * test/core/status/safe-advice.test.ts).
   */
  readonly command?: string
  /** The stack that `command` rolls back. */
  readonly rollbackStack?: string
  /** Present if this problem is combined with others when it affects many nodes (groups.ts). */
  readonly group?: Membership
  /** The problems that this entry combines. */
  readonly members?: readonly Condition[]
}

/** Describes the entry of a group. All members have the same values, apart from `nodeName`. */
export interface Membership extends Pick<Condition, 'id' | 'subject' | 'help' | 'command'> {
  /** Completes a title that begins with "20 nodes". */
  readonly predicate: string
  readonly nodeName: string
  /** True if the entry repeats the message of its newest member. */
  readonly hasExample?: true
}

export interface Consequence {
  /**
   * An ID such as "node:ID" or "task-fails:ID". It is the same on every manager, and it stays the
   * same when the problem recurs.
   */
  readonly id: string
  readonly kind: ConditionKind
  /**
   * The affected object, such as "edge-3", "shop_report.1" or "the last backup". This text appears
   * in metric labels and JSON output, so its wording must stay the same in future versions.
   */
  readonly subject: string
  /**
   * A one-line description of the problem, in complete sentences. If `subject` is the name of an
   * object, the message starts with that name.
   */
  readonly message: string
  /** A message that contains several choices, as the lines that people see instead. */
  readonly lines?: readonly string[]
  /**
   * A sentence that follows the message and quotes the output of a user's program. It is shown only
   * to clients of the API. Alerts omit it, because they go to third parties.
   */
  readonly quote?: string
  /**
   * Present if every absence of a node has this consequence, so that a group only counts it. The text
   * begins a sentence that ends with "on 20 of these nodes".
   */
  readonly routine?: string
  /** The affected node and service, if any. A problem with a published port has both. */
  readonly nodeId?: NodeId
  readonly serviceId?: ServiceId
}

/** The inputs that are needed, in addition to the store, to find the cluster's problems. */
export interface StatusContext extends Voting {
  /** The current time of day. The view must be a dated view (core/store/dated-view.ts). */
  readonly nowMs: number
  /** Receives the exceptions of the checks. By default, they are thrown. */
  readonly bugs?: Bugs
  readonly wrongClocks?: readonly WrongClock[]
  /**
   * The offset of this machine's local time from UTC, for times such as "since 02:58". It defaults
   * to 0.
   */
  readonly utcOffsetMs?: number
  /** Resolves the time zones of backup schedules. */
  readonly zoneOffset?: ZoneOffset
  /**
   * The time since which this manager has not known of any leader. It is absent while there is a
   * leader.
   */
  readonly leaderlessSinceMs?: number
  /**
   * Maps each unreachable manager to the time at which it became unreachable. This information
   * cannot be read from the store, because the store does not show that a manager is locked.
   */
  readonly silentManagers?: ReadonlyMap<NodeId, number>
  /** The remote addresses of this manager's connections to other managers. */
  readonly managerHosts?: ReadonlyMap<NodeId, string>
  /** Without a leader, the reachable managers that are connected with their worker key. */
  readonly workerKeyIds?: readonly NodeId[]
  /** The nodes that have recently failed to authenticate with this manager. */
  readonly untrustedNodes?: readonly {
    readonly id: NodeId
    readonly sinceMs: number
    /** What the node says about itself, which may be empty. It is present if a manager can re-admit the node. */
    readonly remark?: string
  }[]
  /** Set if the view contains only the queried node (see own-view.ts). */
  readonly alone?: Isolation
  /** Set on a manager that has asked the leader. */
  readonly leaderReport?: LeaderReport
  /** Set on a worker that has asked its manager. `sinceMs` is when it first got such an answer. */
  readonly managerVerdict?: ManagerAnswer & { readonly sinceMs: number }
}

/** The facts that only the leader knows, because the cluster state does not contain them. */
export type LeaderReport =
  | {
      readonly type: 'report'
      /** The nodes that have no session with this leader. */
      readonly awaitedIds: readonly NodeId[]
      /** The managers that do not vote yet. Only released managers read this field. */
      readonly learnerIds: readonly NodeId[]
      /** The managers whose session uses their worker key. An older leader omits the field. */
      readonly lockedIds?: readonly NodeId[]
    }
  /** The leader runs an older version. */
  | { readonly type: 'unsupported' }
  | { readonly type: 'failed' }

/** A manager's summary of the cluster's status for a worker. It contains no names. */
export interface Verdict {
  /** The distinct kinds of the problems. A newer manager may send kinds that are unknown here. */
  readonly kinds: readonly string[]
  readonly problemCount: number
  readonly isUrgent: boolean
  readonly transitionCount: number
}

export type ManagerAnswer =
  | { readonly type: 'verdict'; readonly verdict: Verdict }
  /** The manager runs an older version. */
  | { readonly type: 'unsupported' }
  | { readonly type: 'failed'; readonly reason: string }

/** The reason why an agent knows only its own node. */
export type Isolation =
  | { readonly type: 'worker' }
  /** `addresses` lists the managers that the agent knows. */
  | { readonly type: 'cut-off'; readonly sinceMs: number; readonly addresses: readonly string[] }
  | { readonly type: 'locked'; readonly sinceMs: number }
  | { readonly type: 'failed'; readonly sinceMs: number; readonly reason: string }
  /** A deferred join is pending. `reason` is empty until an attempt has failed. */
  | { readonly type: 'joining'; readonly sinceMs: number; readonly reason: string }
  /** The agent is not part of a cluster. */
  | { readonly type: 'outside'; readonly sinceMs: number }

/**
 * A problem as the `find` functions return it, before it is grouped under the problem that caused
 * it.
 */
export interface FoundCondition extends Condition {
  /**
   * The IDs of other problems that could cause this problem. This problem is listed as a
   * consequence of the first of them that currently exists.
   */
  readonly causeIds?: readonly string[]
  /** The message to use when this problem is listed as a consequence of another problem. */
  readonly asConsequence?: string
  /** Until this time, the condition is a normal transition and not a problem. */
  readonly expectedUntilMs?: number
  /** True for a fact that is shown in the status, but is no problem and triggers no alert. */
  readonly isNote?: boolean
}

export interface Status extends Conditions {
  /** The normal changes that have not finished, at most `limits.conditionsMax`. None is urgent. */
  readonly transitions: readonly Condition[]
  readonly notes?: readonly Note[]
}

export interface Note extends Pick<Condition, 'rollbackStack'> {
  /** The note with its advice. */
  readonly text: string
  readonly serviceId?: ServiceId
  /** The name of the stack whose revisions the note concerns. */
  readonly stack?: string
}

export interface Conditions {
  /** At most `limits.conditionsMax` conditions, ordered by urgency, then by impact, then by age. */
  readonly conditions: readonly Condition[]
  /**
   * The number of problems that were omitted because the list is limited to `limits.conditionsMax`
   * entries.
   */
  readonly moreCount: number
  /** Problems of these kinds may be missing from the list, because their check has thrown. */
  readonly uncheckedKinds?: readonly string[]
}
