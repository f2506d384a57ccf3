// Orders the keys that a worker has had. A restore or a recovery can lose the record of a key
// rotation, and the worker then presents a later key than the one in the store.

import type { NodeId } from '../base/id.ts'
import type { Node, NodeRole } from '../object/node.ts'
import type { View } from './view.ts'

/** The fields of a node certificate that show when the node got its key. */
export interface KeyClaim {
  readonly nodeId: NodeId
  readonly role: NodeRole
  readonly key: Uint8Array
  readonly generation: number
  readonly epoch?: number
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
