// Judges certificates from the history that a restore or a recovery has lost. The cluster signed
// these certificates, but its state no longer records them.
//
//   The node is a member and has rotated its key.   The newer key replaces the recorded key.
//   The node joined after the backup.               The node needs a join token, because it may
//                                                   also have been removed after the backup.
//
// The caller must have verified that the holder of a certificate has the certified key.

import type { Node } from '../object/node.ts'
import { epochOf, isManager, type KeyClaim, originOf, succeedsKey } from '../store/key-order.ts'
import type { View } from '../store/view.ts'
import { type Claim, isIssuedAfter } from './table.ts'

/**
 * Returns the worker whose recorded key this certificate replaces, or undefined if there is none.
 * The certificate must be signed with the current cluster key.
 */
export function rotatedNodeOf(view: View, claim: Claim & KeyClaim): Node | undefined {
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
export function isUndecided(view: View, claim: Claim & KeyClaim): boolean {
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
