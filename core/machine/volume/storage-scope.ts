// Finds the volume groups that a change can affect. A global service has one group on each node, so an
// event on one node of a fleet must not make the leader examine all groups.

import { equal } from '../../base/equal.ts'
import type { NodeId } from '../../base/id.ts'
import { changedKeys } from '../../base/maps.ts'
import { supports } from '../../object/agent-capability.ts'
import { hasLeft, type Node } from '../../object/node.ts'
import type { ClusterObject } from '../../object/object.ts'
import type { Service } from '../../object/service.ts'
import { placesByNode, staysWithData } from '../../object/volume/volume.ts'
import { isTrusted } from '../../spec/constraint.ts'

/** Returns the nodes for `groupsAround`, or `all` if the change can affect any group. */
export function storageScopeOf(
  before: ClusterObject | undefined,
  after: ClusterObject | undefined,
): readonly NodeId[] | 'all' {
  const object = after ?? before
  if (object?.kind === 'task') {
    if (!staysWithData(object)) return []
    return object.slot === 0 && object.nodeId !== undefined ? [object.nodeId] : 'all'
  }
  if (before?.kind === 'node' && after?.kind === 'node')
    return equal(sharedFactsOf(before), sharedFactsOf(after)) ? [after.id] : 'all'
  if (after?.kind === 'volume-group')
    return before?.kind === 'volume-group' ? [before.primaryId, after.primaryId] : [after.primaryId]
  if (before === undefined && after?.kind === 'volume') return [...placesByNode(after).keys()]
  if (before?.kind === 'volume' && after?.kind === 'volume') {
    const [was, is] = [placesByNode(before), placesByNode(after)]
    return changedKeys(was, is).filter((id) => !equal(was.get(id), is.get(id)))
  }
  if (before?.kind === 'service' && after?.kind === 'service')
    return equal(withoutProgress(before), withoutProgress(after)) ? [] : 'all'
  const kinds = ['volume-group', 'volume', 'service', 'node', 'cluster', 'secret', 'login']
  return kinds.includes(object?.kind ?? '') ? 'all' : []
}

/** Each wave of a fleet's release rewrites the services, in fields that no group depends on. */
function withoutProgress(service: Service): object {
  return { ...service, hold: undefined, updateStatus: undefined, version: 0, updatedAtMs: 0 }
}

/** Returns what the orders of other nodes depend on, because any node may hold their backup target. */
function sharedFactsOf(node: Node): readonly unknown[] {
  return [
    node.description?.hostname,
    node.backupName,
    isTrusted(node),
    hasLeft(node),
    supports(node, 'volume-copies'),
    supports(node, 'served-stores'),
  ]
}
