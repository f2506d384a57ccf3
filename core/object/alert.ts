// Defines alerts and the notification state that the cluster stores in `Cluster.told`. An alert is
// a problem that is reported to the alert targets. Each target is defined by a secret with the
// label `skep.alert`.
//
//              outlasts its delay       5 quiet minutes          an hour
//   (nothing) ----------------> begun -----------------> over ----------> (nothing)
//                                ^ | <----- recurs ----- | ^
//                an hour without | | the third time      | | a quiet hour
//                a change        | v in an hour          v |
//                                '------- flapping --------'

import type { NodeId, SecretId, ServiceId } from '../base/id.ts'
import type { SecretSpec } from './secret.ts'

/**
 * The label that turns a secret containing a URL into an alert target. The label's value is `ntfy`,
 * `slack`, `webhook`, `alive` or a request body template.
 */
export const alertLabel = 'skep.alert'

export function isAlertTarget({ labels }: Pick<SecretSpec, 'labels'>): boolean {
  return (labels[alertLabel] ?? '') !== ''
}

export interface AlertState {
  readonly alerts: readonly Alert[]
  readonly targets: readonly TargetStatus[]
}

export interface StoredAlertState extends AlertState {
  /**
   * A range of versions of the cluster object that differ only in the alert state. An update that
   * is based on a version in this range is not rejected as out of date.
   */
  readonly versions: { readonly from: number; readonly to: number }
}

export interface Alert {
  /**
   * This field and the next seven are copied from the detected problem (the alert condition) when
   * the alert begins.
   */
  readonly id: string
  readonly kind: string
  readonly subject: string
  readonly title: string
  readonly isUrgent: boolean
  readonly sinceMs: number
  readonly nodeId?: NodeId
  readonly serviceId?: ServiceId
  /** A description of the problem, its consequences and the suggested command. */
  readonly text: string

  readonly state: 'begun' | 'flapping' | 'over'
  /**
   * The time at which the alert entered its current state. No two state changes have the same time,
   * so this value also identifies the message that reports the state.
   */
  readonly turnMs: number
  /** The times within the last hour at which the alert began. */
  readonly startsMs: readonly number[]
  /** The time at which the problem that caused the alert disappeared. */
  readonly goneAtMs?: number
  /** The time at which the problem returned, if it returned before the alert was resolved. */
  readonly againAtMs?: number
  /** The alert targets that have not yet been notified of the alert's current state. */
  readonly owed: readonly SecretId[]
  /** The targets in `owed` that were never notified that the alert began. */
  readonly missed: readonly SecretId[]
}

export interface TargetStatus {
  readonly id: SecretId
  /** Present if the last delivery attempt failed. */
  readonly fault?: TargetFault & { readonly sinceMs: number }
  /**
   * The reason why messages were delayed. The reason is kept until the last delayed message has
   * been sent.
   */
  readonly lateReason?: string
  /** The last message that was dropped because the target rejected it while it accepted others. */
  readonly dropped?: { readonly title: string; readonly reason: string; readonly atMs: number }
  /** The last message that an alert target accepted. This message is shown in the event stream. */
  readonly last?: Pick<AlertMessage, 'id' | 'title'> & { readonly secretName: string }
}

export interface TargetFault {
  /**
   * A short description of the failure, such as an HTTP status. It never contains any part of the
   * URL.
   */
  readonly reason: string
  /** True if the target was reached and rejected the message, so that retrying will not help. */
  readonly isRefusal: boolean
}

/** A failed delivery, with the details that only the sending manager needs. */
export interface DeliveryFailure extends TargetFault {
  /** True if the message's content may be the cause, so that the target might accept another one. */
  readonly mayBeContent?: boolean
  /** The delay that the target asks for, from its Retry-After header. */
  readonly retryAfterMs?: number
}

/** The message that is sent to an alert target. */
export interface AlertMessage {
  /** The message's ID, which stays the same if the message is delivered twice. */
  readonly id: string
  readonly state: 'begun' | 'over'
  /** The cluster's name. */
  readonly cluster: string
  /** The subject of the first problem in the message. That problem is the root cause. */
  readonly subject: string
  readonly sinceMs: number
  readonly title: string
  /** One or two lines for each problem that the message reports. */
  readonly text: string
  readonly isUrgent: boolean
  /**
   * The IDs of the reported problems. The message that reports an alert and the message that
   * resolves the alert list the same IDs.
   */
  readonly conditions: readonly string[]
  /** The screen of the web UI that shows the first problem, if the web UI has a permanent address. */
  readonly url?: string
}
