// The records of `agent node replace`, with which a new machine takes the place of a lost node.
//
//   node.replace           drains the new node, and records each volume that has been restored there
//   node.replace-finish    moves the labels, removes the old node and activates the new node, atomically
//   node.replace-cancel    deletes the record, and leaves the new node drained

import type { NodeId } from '../base/id.ts'
import type { Labels } from './meta.ts'
import type { DataIdentity } from './volume/data-identity.ts'

/** What a replacement must know about the old node. The cluster keeps this after `node rm`. */
export interface FormerNode {
  readonly id: NodeId
  readonly hostname: string
  readonly backupName: string
  readonly labels: Labels
  readonly lostAtMs: number
  /** True if the node's agent did not record the origin of its backups. */
  readonly hasUntaggedBackups: boolean
  /** The volumes and pinned directories of its global services. */
  readonly volumes: readonly FormerVolume[]
}

export interface FormerVolume {
  readonly name: string
  readonly slots: readonly string[]
  readonly identity?: DataIdentity
}

/** The record in the new node. */
export interface NodeReplacement {
  readonly oldId: NodeId
  readonly oldHostname: string
  readonly startedAtMs: number
  readonly isFinished: boolean
  readonly restored: readonly RestoredVolume[]
}

export interface RestoredVolume {
  readonly name: string
  readonly backupId: string
  /** The identity of the data in that backup. */
  readonly identity?: DataIdentity
}

export interface NodePair {
  readonly oldId: NodeId
  readonly newId: NodeId
}

export type ReplacementCommand =
  | (NodePair & {
      readonly type: 'node.replace'
      /** Accepts a new node that seems to be in use. */
      readonly isForced: boolean
      readonly restored?: RestoredVolume
    })
  | (NodePair & { readonly type: 'node.replace-finish' })
  | (NodePair & { readonly type: 'node.replace-cancel' })

export function isReplacing(node: { readonly replacement?: NodeReplacement } | undefined): boolean {
  return node?.replacement?.isFinished === false
}

/** Returns the advice for an unfinished replacement. It uses IDs, because host names may be equal. */
export function continueAdvice({ oldId, newId }: NodePair): string {
  return `continue with "agent node replace ${oldId} ${newId}", or add --cancel to that command to give up`
}
