// Describes the revisions of a stack. A revision is a fully resolved deployment, so it can be applied
// again without any file, git server or tag lookup. core/stack/README.md explains the design.

import type { Author } from './access/author.ts'
import type { Labels } from './meta.ts'
import type { NetworkSpec } from './network.ts'
import type { ImageOrigin, ServiceSpec } from './service.ts'
import type { HeldData } from './swarm-hold.ts'

/** One service of a revision. */
export interface RevisionService {
  /** The spec in its written form (core/spec/same-service.ts). Networks are given by name. */
  readonly spec: ServiceSpec
  /** The spec without the protections that were added by hand, if there are any. */
  readonly declared?: ServiceSpec
  /** True for a service that the files do not list, and that the deployment leaves running. */
  readonly isUnlisted?: true
  /** Identifies an image that has no digest. */
  readonly imageId?: string
  readonly imageOrigin?: ImageOrigin
  /** The API never returns this field. */
  readonly registryAuth?: string
}

/** The version of one of the stack's own secrets or configs that a revision uses. */
export interface RevisionFile {
  readonly kind: 'secret' | 'config'
  /** In a preview, an object that has not been uploaded has `newFileId`. */
  readonly id: string
  readonly name: string
  readonly labels: Labels
}

export const newFileId = 'new'

/** Everything that a revision deploys, or one stored part of it. */
export interface StackContent {
  /** Each service follows the services that it depends on. */
  readonly services: readonly RevisionService[]
  readonly networks: readonly NetworkSpec[]
  readonly files: readonly RevisionFile[]
}

export type RevisionOrigin =
  | { readonly type: 'files'; readonly machine: string; readonly directory: string }
  | { readonly type: 'commit'; readonly commit: string }
  /** A deployment found these specs running, because of a manual change or another client. */
  | { readonly type: 'running' }

export interface Revision {
  readonly number: number
  readonly atMs: number
  readonly origin: RevisionOrigin
  /** The author as the audit trail shows it. */
  readonly author: string
  /** The IDs of the records that hold the content. Revisions share equal parts. */
  readonly parts: readonly string[]
  /** Says which services the revision has changed. */
  readonly summary: string
  /** The warnings about the files. They can change while the content stays the same. */
  readonly fileWarnings: readonly string[]
  /** The warnings of the plan and of the leader. */
  readonly warnings: readonly string[]
  /** Only a withdrawal (core/control/version/withdrawal.ts) or a restore takes the verdict `good` away. */
  readonly verdict: 'unproven' | 'good' | 'failed'
  readonly failure?: string
  /** This revision was good until that one failed in a service which both share. They recover together. */
  readonly withdrawnWith?: number
  /** True if the revision of a fleet comes from a restored backup, and has not been deployed since. */
  readonly isRestored?: true
  /** Present if the revision was deployed as a pilot. */
  readonly pilot?: 'started' | 'promoted'
  /** The last revision that ran before this one and had not failed. */
  readonly previous?: number
}

/**
 * The reason why a revision is applied: a user's `stack deploy`, a followed commit, a user's
 * `stack rollback`, or the automatic return after a failure.
 */
export type Intent = 'deploy' | 'commit' | 'rollback' | 'return'

/** The latest application of a revision. To find out how far it is, use `phaseOf` (rollout-phase.ts). */
export interface Rollout {
  readonly intent: Intent
  readonly author: Author
  /** The time from which the timeout runs. It starts again after a wait for which the revision is not to blame. */
  readonly sinceMs: number
  readonly sinceIndex: number
  /** The time of `sinceIndex`. A released leader does not record it. */
  readonly startedAtMs?: number
  /** The revision that ran immediately before. */
  readonly replaced?: number
  /** The revisions that the nodes of a fleet ran at the start. The history keeps them. */
  readonly inUse?: readonly number[]
  /** True if the stack had deviated from that revision, or has since lost a privilege or a grant. */
  readonly hadDrifted?: true
  /** The number of the revision's services that have been applied. It is absent when all have. */
  readonly cursor?: number
  /** The replaced services whose dependents a later batch must restart. */
  readonly restartCauses?: readonly string[]
  /** True if unscheduled jobs run again although they are unchanged. */
  readonly isRepeating: boolean
  /** Maps the ID of each service that has yet to prove itself to its spec version. */
  readonly awaited: Readonly<Record<string, number>>
  /** True if an awaited service was changed by hand, so that the revision cannot become good. */
  readonly isAltered?: true
  /** True while all nodes of an awaited service are absent. `sinceMs` starts again when one returns. */
  readonly isAwaitingNodes?: true
  /** True if the stack returns to its last good revision after a failure. */
  readonly isGuarded: boolean
  /** True if the boxes of a fleet take the revision regardless of their windows. */
  readonly isUrgent?: true
  /** True for the return to what ran immediately before, which needs no grants. */
  readonly isExempt?: true
  /** A rollout that takes longer than this has failed. */
  readonly timeoutMs?: number
  /** The `sinceIndex` of the source's deployment, if the revision comes from a followed source. */
  readonly sourceIndex?: number
  readonly failure?: string
  /** True if a step was refused after earlier batches had been applied. */
  readonly isIncomplete?: true
  /** The warnings of an automatic return, which no client receives. */
  readonly warnings?: readonly string[]
  /** The reason why the stack could not return after the failure. */
  readonly returnProblem?: string
}

export interface StackPilot {
  readonly constraints: readonly string[]
  /** The revision that the other nodes keep. */
  readonly base: number
}

export interface StackHistory {
  /** The revisions in ascending order. */
  readonly revisions: readonly Revision[]
  readonly current: number
  /** The good revision that ran most recently. */
  readonly good?: number
  /** The revision that a user has last deployed or restored, until a commit asks for the same one. */
  readonly chosen?: number
  /** The last commit that was resolved, and the revision that has its content. */
  readonly fetched?: { readonly commit: string; readonly number: number }
  /** Present while the current revision is meant for some nodes only. */
  readonly pilot?: StackPilot
  readonly rollout: Rollout
}

export interface StoredPart {
  readonly id: string
  readonly content: StackContent
}

/** A revision as a manager submits it. The leader adds the remaining fields. */
export type ProposedRevision = Omit<Revision, 'atMs' | 'author' | 'pilot' | 'previous'>

export type RevisionCommand =
  /** Stores a part of a revision that is too large for one log entry. */
  | {
      readonly type: 'stack.upload'
      readonly stack: string
      /** All parts of one deployment have this prefix. The unused parts of others are removed. */
      readonly prefix: string
      readonly part: StoredPart
    }
  /** Stores revisions, and applies one. Throws `out-of-sequence` if `base` is outdated. */
  | {
      readonly type: 'stack.apply'
      readonly stack: string
      /** The result of `baseOf` for the state from which the command was computed. */
      readonly base: string
      readonly parts: readonly StoredPart[]
      /** A revision with an existing number amends that revision. */
      readonly revisions: readonly ProposedRevision[]
      readonly target: number
      readonly intent: Exclude<Intent, 'return'>
      readonly isRepeating: boolean
      readonly isGuarded: boolean
      readonly isUrgent?: true
      readonly timeoutMs?: number
      /** The constraints of a pilot. Skep 0.3.0 would ignore them, so its managers must never get them. */
      readonly only?: readonly string[]
      /** The data for which new services await Docker Swarm. Under an older leader, only the nodes wait. */
      readonly heldData?: readonly HeldData[]
    }
  /** Gives the pilot's revision to all nodes. */
  | {
      readonly type: 'stack.promote'
      readonly stack: string
      readonly revision: number
      /** True if pilot nodes that have failed or are not ready do not prevent the promotion. */
      readonly isForced: boolean
      readonly isGuarded: boolean
      readonly isUrgent?: true
      readonly timeoutMs?: number
    }
  /** Gives the commit that is being deployed the verdict of the last commit, which it equals. */
  | {
      readonly type: 'stack.inherit'
      readonly stack: string
      readonly base: string
      readonly fileWarnings: readonly string[]
    }
  /** Continues a rollout. Only the leader's state machine submits this command. */
  | { readonly type: 'stack.advance'; readonly stack: string; readonly leadingSinceMs: number }

export function revisionOf(
  history: Pick<StackHistory, 'revisions'> | undefined,
  number: number | undefined,
): Revision | undefined {
  return history?.revisions.find((each) => each.number === number)
}

export function isBackward(intent: Intent): boolean {
  return intent === 'rollback' || intent === 'return'
}

/** Returns the revision to which a stack returns automatically: the fleet's, or the last good one. */
export function returnTargetOf(history: StackHistory | undefined): number | undefined {
  return history?.pilot?.base ?? history?.good
}

/** Returns the good revision that ran most recently before this one, or else the newest other good one. */
export function goodBefore(
  history: Pick<StackHistory, 'revisions'>,
  number: number | undefined,
): number | undefined {
  const earlier = new Set([revisionOf(history, number)])
  for (const each of earlier)
    if (each !== undefined) earlier.add(revisionOf(history, each.previous))
  return [...earlier, ...history.revisions.toReversed()].find(
    (each) => each?.verdict === 'good' && each.number !== number,
  )?.number
}

/** Clients compare this text with their own machine and directory. */
export function formatCheckout({
  machine,
  directory,
}: {
  readonly machine: string
  readonly directory: string
}): string {
  return `${machine}:${directory}`
}
