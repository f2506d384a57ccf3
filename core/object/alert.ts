// Alert: a condition that people are told of, and what the cluster remembers of that (`Cluster.told`). Whom it is told
// stands in secrets with the label `skep.alert`: the targets.
//
//              lasts its delay          5 quiet minutes          an hour
//   (nothing) ----------------> begun -----------------> over ----------> (nothing)
//                                ^ | <----- again ------ | ^
//                an hour without | | the third time      | | a quiet hour
//                a change        | v in an hour          v |
//                                '------- flapping --------'

import type { NodeId, SecretId, ServiceId } from '../base/id.ts'
import type { SecretSpec } from './secret.ts'

/** Label of a secret that holds a URL: `ntfy`, `webhook`, `alive`, or a template of what is posted there. */
export const alertLabel = 'skep.alert'

export function isAlertTarget({ labels }: Pick<SecretSpec, 'labels'>): boolean {
  return (labels[alertLabel] ?? '') !== ''
}

export interface Told {
  readonly alerts: readonly Alert[]
  readonly targets: readonly TargetStatus[]
}

export interface StoredTold extends Told {
  /** From one to the other of these versions of the cluster nothing but this has changed: that is no conflict. */
  readonly versions: { readonly from: number; readonly to: number }
}

export interface Alert {
  /** These are the condition's, as it was when it began. */
  readonly id: string
  readonly kind: string
  readonly subject: string
  readonly title: string
  readonly isUrgent: boolean
  readonly sinceMs: number
  readonly nodeId?: NodeId
  readonly serviceId?: ServiceId
  /** Its message, what follows from it, and the command that helps. */
  readonly text: string

  readonly state: 'begun' | 'flapping' | 'over'
  /** When it came into that state, and the number of the message that says so: no two messages have the same. */
  readonly turnMs: number
  /** When it has begun within the last hour. */
  readonly startsMs: readonly number[]
  /** Since when the condition is not there. */
  readonly goneAtMs?: number
  /** Since when it is there again, before it was over. */
  readonly againAtMs?: number
  /** Targets that have yet to be told of this state. */
  readonly owed: readonly SecretId[]
  /** Those of them that were not told that it began. */
  readonly missed: readonly SecretId[]
}

export interface TargetStatus {
  readonly id: SecretId
  /** The last try has failed. */
  readonly fault?: TargetFault & { readonly sinceMs: number }
  /** Why messages have waited; it stays until the last of them is out. */
  readonly lateReason?: string
  /** The last message that it has taken, for events. */
  readonly last?: Pick<AlertMessage, 'id' | 'title'> & { readonly secretName: string }
}

export interface TargetFault {
  /** A few words without the URL or a part of it: "it answers 404". */
  readonly reason: string
  /** It was reached and says no: waiting will not help. */
  readonly isRefusal: boolean
}

/** What a target is sent. */
export interface AlertMessage {
  /** The same when it comes twice. */
  readonly id: string
  readonly state: 'begun' | 'over'
  /** The cluster's name. */
  readonly cluster: string
  /** Of the first condition, which is the cause. */
  readonly subject: string
  readonly sinceMs: number
  readonly title: string
  /** A line or two for each condition. */
  readonly text: string
  readonly isUrgent: boolean
  /** The ids of its conditions: the same when they begin and when they are over. */
  readonly conditions: readonly string[]
}
