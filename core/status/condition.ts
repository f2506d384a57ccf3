// Condition: one thing that is wrong, as people are told of it: the cause, what follows from it, and what helps.
// `conditionsOf(view, circumstances)` of conditions.ts finds them all.
//
//   edge-3 is down since 02:58                                          message; it begins with the subject
//     shop_report.1 waits for it: no node meets node.labels.printer==yes    follows
//     2 of 3 managers are left: one more loss, and nothing can be changed   follows

import type { NodeId, ServiceId } from '../base/id.ts'

export type ConditionKind =
  /** Down, not drained, and it has not left for good. */
  | 'node'
  /** So few are left that the next loss stops the cluster. Mostly it follows from a node. */
  | 'managers'
  /** No manager leads: only where `leaderlessSinceMs` is given. */
  | 'leader'
  /** The third time in a row, or for good. One for a service, however many of its tasks fail. */
  | 'task-fails'
  /** For a node, or for another service. One for a service. */
  | 'task-waits'
  /** Paused. */
  | 'update'
  | 'disk'
  /** A node cannot listen on a published port. */
  | 'port'
  | 'backup'
  /** Ends within ten days and is not renewed, or has ended. */
  | 'certificate'
  /** Any other trouble of a host name: no certificate comes, requests reach no task. */
  | 'host'
  /** A fault that `agent doctor` finds on a node. */
  | 'machine'
  /** A target of alerts refuses them. */
  | 'alert-target'
  /** This agent is locked, cut off, or cannot take part: only in what it says of itself alone. */
  | 'agent'

export interface Condition extends Consequence {
  /** The message without times, counts and reasons, for headlines: "edge-3 is down". */
  readonly title: string
  /** When it began, by the cluster's clock. It may move while the condition lasts. */
  readonly sinceMs: number
  /** Something that should run does not (red); else that will come if nobody acts (amber). */
  readonly isUrgent: boolean
  /** What is wrong because of it. These are no conditions of their own meanwhile. */
  readonly follows: readonly Consequence[]
  /** What helps, in words; they end with a colon where they lead to the command. */
  readonly help?: string
  /** A line for a shell, with all names quoted as they must be. */
  readonly command?: string
}

export interface Consequence {
  /** The same for as long as it lasts, on every manager, and when it comes again: "node:ID", "task-fails:ID". */
  readonly id: string
  readonly kind: ConditionKind
  /** What people call it: "edge-3", "shop_report.1", "the last backup". */
  readonly subject: string
  /** One line without a full stop. It begins with the subject. */
  readonly message: string
  /** Whom it is about, if that is a node or a service; a port has both. */
  readonly nodeId?: NodeId
  readonly serviceId?: ServiceId
}

/** What conditions depend on besides the store. */
export interface Circumstances {
  /** By the cluster's clock. */
  readonly nowMs: number
  /** By the wall clock, which certificates go by; absent: the same. */
  readonly wallMs?: number
  /** How far this machine's local time is ahead of UTC, for "since 02:58"; absent: it is UTC. */
  readonly utcOffsetMs?: number
  /** Since when this manager has known of no leader; absent: one leads. */
  readonly leaderlessSinceMs?: number
  /** Managers that do not answer the leader, and since when: the store does not know that one is locked. */
  readonly silentManagers?: ReadonlyMap<NodeId, number>
  /** The view is of the node that is asked, and no more (own-view.ts). */
  readonly alone?: Alone
}

/** Why an agent knows only its own node. */
export type Alone =
  | { readonly type: 'worker' }
  /** `addresses`: of the managers that it knows. */
  | { readonly type: 'cut-off'; readonly sinceMs: number; readonly addresses: readonly string[] }
  | { readonly type: 'locked'; readonly sinceMs: number }
  | { readonly type: 'failed'; readonly sinceMs: number; readonly reason: string }
  /** In no cluster. */
  | { readonly type: 'outside'; readonly sinceMs: number }

/** A condition as a finder gives it. */
export interface Found extends Condition {
  /** If one of these is found too, this one follows from the first such. */
  readonly causeIds?: readonly string[]
  /** Its message then. */
  readonly asConsequence?: string
}

export interface Conditions {
  /** The urgent ones first, then the oldest; `limits.conditionsMax` at most. */
  readonly conditions: readonly Condition[]
  /** How many more there are. */
  readonly moreCount: number
}
