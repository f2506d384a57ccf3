// The types with which the leader polls a stack's source (read-ref.ts) and deploys a revision of it
// (deploy-revision.ts).

import type { Duplex } from 'node:stream'
import type { SourceSpec } from '../../../core/object/stack-source.ts'
import type { Clock } from '../../base/clock.ts'
import type { ConnectionSettings } from '../../outbound/connections.ts'

/** Where the files are. A location without `files` is the URL of a single Compose file. */
export type SourceLocation = Pick<SourceSpec, 'url' | 'ref' | 'files'>

export interface SourceContext {
  /** The proxies and CA certificates, usually from `registryOptions` in agent/outbound. */
  readonly settings: ConnectionSettings
  readonly clock: Pick<Clock, 'after' | 'nowMs'>
  readonly signal: AbortSignal
}

export interface PolledRef {
  /** The ID of a commit, or the SHA-256 digest of a single file, in hexadecimal. */
  readonly revision: string
  /** The branch or tag without its `refs/heads/` or `refs/tags/`. A single file has none. */
  readonly name?: string
  /** The ETag of a single file, with which the next poll avoids downloading the file. */
  readonly etag?: string
}

export type RevisionStep =
  /** Changes nothing, and reports the differences and the grants that the revision needs. */
  | { readonly type: 'preview' }
  /** Hands the resolved files to the leader, unless the revision needs more than the stack's `grants`. */
  | { readonly type: 'deploy'; readonly grants: readonly string[] }

export interface RevisionJob {
  readonly stack: string
  readonly source: SourceLocation & Pick<SourceSpec, 'env'>
  readonly revision: string
  /** The content of the source's secret: `USER:PASSWORD`, or a token. */
  readonly auth: string | undefined
  readonly step: RevisionStep
}

export interface RevisionOptions extends RevisionJob, SourceContext {
  /** Serves the API on a connection of the child process, with the rights of the deployment. */
  readonly connect: (connection: Duplex) => void
}

/** Each `reason` is a single line of bounded length, in the style of a thrown error. */
export type RevisionResult =
  /** `diff` has the warnings and the output of `stack diff`. `grants` is sorted. */
  | { readonly type: 'previewed'; readonly diff: string; readonly grants: readonly string[] }
  | { readonly type: 'deployed' }
  /** The revision cannot be deployed, and no service has changed. */
  | { readonly type: 'refused'; readonly reason: string; readonly missingGrants: readonly string[] }
  /** The child process exceeded a limit or met a bug. */
  | { readonly type: 'failed'; readonly reason: string }
  /** The server did not deliver the revision, and nothing has changed. Try again later. */
  | { readonly type: 'unreachable'; readonly reason: string }
  /** The server no longer has the revision, and nothing has changed. */
  | { readonly type: 'gone'; readonly reason: string }
  /** The cluster or the child process failed at an unknown point. Repeat the step later. */
  | { readonly type: 'interrupted'; readonly reason: string }
