// Judges certificates from the history that a restore or a recovery has lost. The cluster signed
// these certificates, but its state no longer records them.
//
//   The node is a member and has rotated its key.   The newer key replaces the recorded key.
//   The node joined after the backup.               The node needs a join token, because it may
//                                                   also have been removed after the backup.
//
// The caller must have verified that the holder of a certificate has the certified key.

import type { Node } from '../object/node.ts'
import type { View } from '../store/view.ts'
import { type Claim, isIssuedAfter } from './table.ts'

/** The fields of a node certificate that show when the node got its key. */
export interface KeyClaim extends Claim {
  readonly role: 'worker' | 'manager'
  readonly generation: number
  readonly rotation?: number
}

/** The position of a key in the sequence of a node's keys. */
export interface KeyOrigin {
  /** The epoch in which the key was certified. */
  readonly epoch: number
  /** The number of key rotations that led to the key. */
  readonly rotation: number
}

/** Returns the counter of the cluster's current epoch. */
export function epochOf(view: Pick<View, 'cluster'>): number {
  return view.cluster()?.epoch?.counter ?? 1
}

/** Returns the origin of a certified key. Older agents record only the sum of the two counters. */
export function originOf(claim: KeyClaim, node: Node): KeyOrigin {
  return { epoch: claim.epoch ?? 1, rotation: claim.rotation ?? claim.generation - node.generation }
}

/**
 * Reports whether a key succeeds the recorded key of a worker. A rotation revokes all earlier keys,
 * so a key never succeeds a key that was recorded in a later epoch or in the current epoch.
 */
export function succeedsKey(view: Pick<View, 'cluster'>, node: Node, key: KeyOrigin): boolean {
  const { keyEpoch = 0, rotation = 0 } = node
  if (isManager(node) || keyEpoch === epochOf(view)) return false
  return key.epoch >= keyEpoch && key.rotation > rotation
}

/** Reports whether the node is a manager, or is still a member of Raft after its demotion. */
export function isManager({ spec, memberId }: Node): boolean {
  return spec.role === 'manager' || memberId !== undefined
}

/**
 * Returns the worker whose recorded key this certificate replaces, or undefined if there is none.
 * The certificate must be signed with the current cluster key.
 */
export function rotatedNodeOf(view: View, claim: KeyClaim): Node | undefined {
  const node = view.get('node', claim.nodeId)
  if (node === undefined || claim.role !== 'worker') return undefined
  const origin = originOf(claim, node)
  return origin.epoch < epochOf(view) && succeedsKey(view, node, origin) ? node : undefined
}

/**
 * Reports whether a worker certificate was issued after the restored backup was made, and the
 * restored cluster has neither removed the node nor changed its key since. The cluster then cannot
 * know whether the certificate is valid.
 */
export function isUndecided(view: View, claim: KeyClaim): boolean {
  const restored = view.cluster()?.restored
  if (restored === undefined || claim.role !== 'worker') return false
  const { epoch = restored.backup.epoch } = claim
  const isOwnEpoch = epoch >= restored.epoch && epoch <= epochOf(view)
  if (isOwnEpoch || !isIssuedAfter(claim, restored.backup)) return false
  const node = view.get('node', claim.nodeId)
  if (node === undefined) return !restored.nodeIds.includes(claim.nodeId)
  return !isManager(node) && (node.keyEpoch ?? 0) < restored.epoch
}

/** Reports whether a node's epoch is older than the restore from which this cluster descends. */
export function isBeforeRestore(view: Pick<View, 'cluster'>, counter: number): boolean {
  return counter < (view.cluster()?.restored?.epoch ?? 0)
}
