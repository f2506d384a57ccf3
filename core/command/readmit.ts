// Decides whether a node that presents a join token may keep its node ID. The token only proves that
// the operator allows some machine to join. A node ID comes with tasks and their secrets, so an ID
// that belongs to a member needs one of these proofs in addition:
//
//   - The node holds the member's recorded key.
//   - The node holds a later key of the member, which the cluster has certified.
//   - The token is the manager token, whose holder could read all secrets anyway. A named token is
//     never such a proof, because its holder could then take over more nodes than it has uses.

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import { CodedError } from '../base/error.ts'
import type { CredentialId, NodeId } from '../base/id.ts'
import { type NodeAvailability, type NodeRole, nodeName } from '../object/node.ts'
import { isManager, type KeyClaim, originOf, succeedsKey } from '../store/key-order.ts'
import type { View } from '../store/view.ts'
import type { Command } from './command.ts'

export interface Readmission {
  readonly id: NodeId
  /** The worker key that the node has proved to hold. */
  readonly key: Uint8Array
  readonly tokenRole: NodeRole
  /** Present for a named token. Its use is counted only if the cluster does not know the node. */
  readonly tokenId?: CredentialId
  /** The node's certificate, if it is signed with the current cluster key or a successor of it. */
  readonly claim: KeyClaim | undefined
  readonly address: string
  /** The availability of the node, if the cluster does not know the node. */
  readonly availability: NodeAvailability
  /** The index of the last applied log entry. */
  readonly index: number
}

/**
 * Returns the command that makes the node a worker with this key. Throws `failed-precondition` if
 * the ID belongs to a manager, and `permission-denied` if the node has no proof.
 */
export function readmitCommand(view: View, request: Readmission): Command {
  const { id, key, tokenRole, tokenId, claim, address, availability, index } = request
  const keys = { worker: key }
  const node = view.get('node', id)
  if (node === undefined) {
    // The node may have been removed because its key was stolen. Every rotation takes a log entry,
    // so counting on from the log index puts the new key after all keys that the ID has had.
    const join = { id, role: 'worker', keys, address, availability, rotation: index } as const
    return { type: 'node.join', ...join, ...defined({ tokenId }) }
  }
  if (isManager(node)) {
    throw new CodedError(
      'failed-precondition',
      `node ${nodeName(node)} is a manager of the cluster, and only a worker can be re-admitted: run "agent node demote ${id}" on another manager and try again; if the cluster was restored from a backup of this machine, the restored manager has this node ID, so run "agent leave --force" here, which removes the task containers, and join as a new node`,
    )
  }
  const isCertified =
    claim?.nodeId === id &&
    claim.role === 'worker' &&
    equal(claim.key, key) &&
    succeedsKey(view, node, originOf(claim, node))
  const isConfirmed = tokenRole === 'manager' && tokenId === undefined
  if (equal(node.keys.worker, key) || isCertified || isConfirmed)
    return { type: 'node.rekey', id, from: { worker: node.keys.worker }, keys }
  throw new CodedError(
    'permission-denied',
    `this machine cannot prove that it is node ${nodeName(node)}, because the cluster cannot verify its key; if it is that node, confirm this with the manager token: run "agent token manager -q" on a manager, and "agent join --readmit TOKEN" here; the node stays a worker`,
  )
}
