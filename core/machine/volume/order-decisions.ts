// Decides what the run of an order does around the steps of order-steps.ts: how it continues after a
// failure, a newer order or a round, and whether the outcome of a step lets the next step begin.
// agent/volume/copies/order-run.ts performs the effects.
//
//   plan ---> perform the steps ---> send or receive rounds, or rest after a report
//    ^              | failure               | a copy has received a round
//    |              v                       |
//    +--- wait <--- report ---> stop        |
//    '--------------------------------------'  before each round, and after a refused one
//
// A run never ends a move or a promotion itself. It reports to the leader, and keeps its role until
// its order changes, so that two nodes never disagree about which of them may write.

import { equal } from '../../base/equal.ts'
import { hasCode, reasonOf } from '../../base/error.ts'
import type { NodeId } from '../../base/id.ts'
import type { VolumeContent } from '../../object/volume/data-record.ts'
import type {
  CopyOrder,
  DropOrder,
  GroupOrder,
  GroupReport,
  PrimaryOrder,
} from '../../object/volume/storage-order.ts'
import type { CopyState, LocalVolume, VolumeRecord } from './order-steps.ts'

/** The wait after the first failure. It doubles with each further failure. */
const retryMsMin = 500
const retryMsMax = 30_000
/** A promotion is abandoned at this failure, which is after 3.5 seconds, because its tasks are down. */
const promotionFailuresMax = 4

export interface FailurePlan {
  readonly reports: readonly { readonly report: GroupReport; readonly isUrgent: boolean }[]
  readonly next: { readonly type: 'retry'; readonly afterMs: number } | { readonly type: 'stop' }
}

interface Failure {
  readonly cause: unknown
  /** The number of the run's attempts that have failed, including this one. */
  readonly count: number
}

/** Returns what follows when the steps of an order have failed. */
export function planFailure(order: GroupOrder, failure: Failure): FailurePlan {
  const afterMs = Math.min(retryMsMin * 2 ** (failure.count - 1), retryMsMax)
  const retry = { type: 'retry', afterMs } as const
  switch (order.type) {
    case 'primary':
      return { reports: reportsOfPrimary(order, failure), next: retry }
    case 'copy':
      // Only the leader can abandon a promotion. If it is unreachable, a later attempt may succeed, and
      // the report of that success replaces the unsent report of the failure.
      if (order.isPromoting) return { reports: reportsOfPromotion(order, failure), next: retry }
      // Waiting does not cure a refusal. The primary's next round repeats the steps anyway, and the
      // primary reports their failure to the managers.
      return { reports: [], next: isRefusal(failure.cause) ? { type: 'stop' } : retry }
    case 'drop':
      // No round repeats a drop, so even a refusal is retried. A missing disk may be mounted again.
      return { reports: [], next: retry }
  }
}

/** A primary whose own steps fail sends no rounds, so all of its copies become outdated. */
function reportsOfPrimary(order: PrimaryOrder, { cause }: Failure): FailurePlan['reports'] {
  const { id, epoch, move } = order
  const error = reasonOf(cause)
  return destinationsOf(order).map((nodeId) => {
    const isMoving = nodeId === move?.toNodeId
    // A refusal ends a move, which could not succeed. The managers would also replace a copy that has
    // refused, but the other copies are not to blame, and may hold the only intact data.
    const isRefused = isMoving && isRefusal(cause)
    // A move may have stopped the tasks, and they stay down until the leader has abandoned it.
    const isUrgent = isMoving
    return { report: { type: 'copy-failed', id, epoch, nodeId, error, isRefused }, isUrgent }
  })
}

/**
 * The report makes the leader abandon the promotion and stop counting the copy. A passing fault, such
 * as a slow engine, must not cost a good copy, so only a refusal is reported immediately.
 */
function reportsOfPromotion(
  { id, epoch }: CopyOrder,
  { cause, count }: Failure,
): FailurePlan['reports'] {
  if (!isRefusal(cause) && count < promotionFailuresMax) return []
  return [{ report: { type: 'sealed', id, epoch, error: reasonOf(cause) }, isUrgent: true }]
}

/** Returns the nodes to which a primary sends rounds. */
export function destinationsOf({ copyIds, move }: PrimaryOrder): readonly NodeId[] {
  return [...new Set(move === undefined ? copyIds : [...copyIds, move.toNodeId])]
}

/** Reports whether the error means that the destination cannot hold the copy. */
export function isRefusal(error: unknown): boolean {
  return hasCode(error, 'forbidden', 'disk-full', 'not-supported')
}

export interface HeldOrder {
  readonly order: GroupOrder
  /** True if the order was read from the disk, and no manager has confirmed it. */
  readonly isRestored: boolean
}

/**
 * A new run would interrupt a round, and a first round can take hours, so these fields change within a
 * run. Another component makes the backups. A copy reads the other fields when it plans its next
 * round, and a primary reads the identity of its data from the disk.
 */
const adoptedFields = {
  tasks: [],
  backups: [],
  identities: [],
  refillIds: [],
  countedNames: [],
  isCounted: false,
  isAhead: false,
}

/** Decides whether a newer order replaces the run, or the run adopts it and perhaps pulls its images. */
export function decideUpdate(
  before: HeldOrder,
  after: HeldOrder,
): 'replace' | 'adopt' | 'adopt-and-pull' {
  // A restored order has skipped every step that changes a role or deletes data.
  if (before.isRestored !== after.isRestored) return 'replace'
  if (!equal({ ...before.order, ...adoptedFields }, { ...after.order, ...adoptedFields }))
    return 'replace'
  // A new run begins with a round, and only the managers know that a copy has lost its files.
  if (refillsOf(after.order).some((id) => !refillsOf(before.order).includes(id))) return 'replace'
  // A failover must not depend on a registry.
  return equal(imagesOf(before.order), imagesOf(after.order)) ? 'adopt' : 'adopt-and-pull'
}

function refillsOf(order: Pick<PrimaryOrder, 'names' | 'refillIds'>): readonly NodeId[] {
  return order.refillIds ?? []
}

function imagesOf(order: GroupOrder): readonly string[] {
  return order.type === 'copy' ? order.tasks.map(({ spec }) => spec.container.image) : []
}

/** Returns the reason why no task may start with the copy, or undefined if it can be promoted. */
export function promotionObstacle(
  { names }: GroupOrder,
  { state, isOriginal }: { readonly state: CopyState; readonly isOriginal: boolean },
): string | undefined {
  const copy = `the copy of ${names.join(' and ')}`
  switch (state) {
    case 'complete':
      return undefined
    case 'incomplete':
      return `${copy} is incomplete`
    case 'modified':
      // The files of a former primary were written by its tasks, so no round accounts for them.
      return isOriginal ? undefined : `${copy} was modified by another program`
  }
}

/**
 * Returns the reason why a reserved volume must not become a copy. The plan has found no data in it,
 * but a container may have written to the volume between the plan and the reservation.
 */
export function claimObstacle(name: string, content: VolumeContent): string | undefined {
  const hasOtherData = content === 'filled' || content === 'foreign'
  return hasOtherData ? `the destination already has other data in ${name}` : undefined
}

/** Returns the node that must confirm that it has the data before this node deletes its copy. */
export function primaryToAsk(
  order: DropOrder,
  { record }: LocalVolume,
  ownId: NodeId,
): NodeId | undefined {
  // The order of a released leader names no primary. The record names the node that sent the copy or
  // received the flush, and that node answers only if it is still the primary.
  const primaryId = order.primaryId ?? record?.peerId
  // This node would confirm the very files that it is about to delete.
  return primaryId === ownId ? undefined : primaryId
}

/**
 * Reports whether a task could start from this node's copy. The volumes of a group are usable only
 * together, and the record of another group describes other data.
 */
export function hasCompleteCopy(
  { id, names }: GroupOrder,
  records: ReadonlyMap<string, VolumeRecord>,
): boolean {
  return names
    .map((name) => records.get(name))
    .every((record) => record?.groupId === id && record.state === 'complete')
}

interface EndedRound {
  /** The results of `hasCompleteCopy` before and after the round. */
  readonly wasComplete: boolean
  readonly isComplete: boolean
  /** True if the copy now holds the round. */
  readonly isReceived: boolean
}

/** Decides what a copy does after a round. `record-age` makes the round's start the age of the copy. */
export function decideAfterRound(round: EndedRound): 'record-age' | 'plan-again' | 'wait' {
  // A first copy can take hours, so its start says little about its age.
  if (!round.wasComplete) return 'wait'
  if (round.isReceived) return 'record-age'
  // A round that has merely failed leaves the copy complete. Otherwise the copy has refused to be
  // overwritten, and the steps must set it aside and report that it no longer counts.
  return round.isComplete ? 'wait' : 'plan-again'
}
