// Describes the git repository or the URL that a stack follows, and the progress of its deployments.
// In the stored fields, `revision` is the ID of a commit, or the digest of a single file.

import type { ServiceId } from '../base/id.ts'

export interface SourceSpec {
  readonly url: string
  /** A branch or tag. The default is the repository's default branch. */
  readonly ref?: string
  /**
   * The Compose files, relative to the repository's root, or `defaultFiles`. The list is empty for a
   * single file's URL.
   */
  readonly files: readonly string[]
  readonly env: Readonly<Record<string, string>>
  /** The name of the secret with the credentials for the URL. */
  readonly authSecret?: string
  readonly intervalMs: number
}

/** Stands for the files that `stack deploy` finds in the repository's root without -c. */
export const defaultFiles = '.'

export interface StackSource {
  readonly spec: SourceSpec
  /** Increases with each deployment. The leader refuses the commands of earlier attempts. */
  readonly attempt: number
  /** The newest revision on the server. */
  readonly head: SourceHead
  /** The last revision that was deployed successfully. */
  readonly good?: string
  /** The most recent revisions that have failed. They are not deployed again automatically. */
  readonly failures: readonly SourceFailure[]
  /** Maps the ID of each service that an unsuccessful deployment has changed to that revision. */
  readonly leftovers: Readonly<Record<string, string>>
  /** The reason why the stack could not return to its last good revision. */
  readonly returnProblem?: string
  readonly deployment?: Deployment
  /** Present while the polls fail. */
  readonly unreachable?: { readonly sinceMs: number; readonly reason: string }
}

export interface SourceHead {
  readonly revision: string
  /** The branch or tag. A single file has none. */
  readonly name?: string
}

export interface SourceFailure {
  readonly revision: string
  readonly reason: string
  readonly atMs: number
  /** If this list is not empty, the revision is tried again when the stack has these grants. */
  readonly missingGrants: readonly string[]
  /** True if an image was not found. The commit is then resolved again at each poll for a day. */
  readonly lacksImage?: true
}

export interface Deployment {
  readonly revision: string
  /** Only a leader of an earlier release uses the step `prune`. */
  readonly step: 'deploy' | 'watch' | 'prune'
  /** True if a user has asked for the deployment, which then runs even if the files are unchanged. */
  readonly isForced?: true
  readonly sinceMs: number
  /** The Raft index at which the deployment began. */
  readonly sinceIndex: number
  /** The services that the deployment has created or changed so far. */
  readonly changed: readonly ServiceId[]
  /** The reason why the step has to be repeated. */
  readonly problem?: string
}

/** The outcome of the step `deploy`. */
export type StepResult =
  | { readonly type: 'deployed' }
  | { readonly type: 'refused'; readonly reason: string; readonly missingGrants: readonly string[] }
  | { readonly type: 'failed' | 'unreachable' | 'gone' | 'interrupted'; readonly reason: string }

/** Users submit the first three commands, and the leader submits the others. */
export type SourceCommand =
  | {
      readonly type: 'stack.follow'
      readonly stack: string
      readonly spec: SourceSpec
      /** The revision that the user has seen in the preview, and the grants that it needs. */
      readonly head: SourceHead
      readonly grants: readonly string[]
    }
  | { readonly type: 'stack.unfollow'; readonly stack: string }
  /** Deploys the newest revision, even if it has failed or is already deployed. */
  | { readonly type: 'stack.redeploy'; readonly stack: string }
  | {
      readonly type: 'source.polled'
      readonly stack: string
      /** The result is dropped if the spec or the head has changed since the poll began. */
      readonly before: Pick<StackSource, 'spec' | 'head'>
      readonly result: SourceHead | { readonly problem: string }
    }
  /** Replaces `attempt` with the next attempt. Throws `conflict` if `attempt` is over. */
  | { readonly type: 'source.begun'; readonly stack: string; readonly attempt: number }
  | {
      readonly type: 'source.ended'
      readonly stack: string
      readonly attempt: number
      readonly result: StepResult
    }
  /** Begins the next deployment if the stack has gained a grant, or the current one has stalled. */
  | { readonly type: 'source.checked'; readonly stack: string }

/** Returns the failure of the newest revision, if it has failed. */
export function headFailure({ failures, head }: StackSource): SourceFailure | undefined {
  return failures.find(({ revision }) => revision === head.revision)
}

/** Returns the URL without its query, which may contain a token. */
export function shownUrl({ url }: SourceSpec): string {
  return url.replace(/[?#].*/s, '')
}

export function shortRevision(revision: string): string {
  return revision.slice(0, 7)
}
