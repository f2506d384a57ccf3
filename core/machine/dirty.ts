// Determines which services the controllers must process after a set of changes. As a result, the
// cost of a controller pass depends on the changes and not on the size of the cluster.

import { equal } from '../base/equal.ts'
import { asId, type NodeId, type ServiceId } from '../base/id.ts'
import { allDependencies } from '../control/dependencies.ts'
import { supports } from '../object/agent-capability.ts'
import { isOnlyAlertChange } from '../object/cluster.ts'
import { networkOwnerOf } from '../object/host-access.ts'
import { hasFault, type Node } from '../object/node.ts'
import { nodeSecretLabel } from '../object/node-secrets.ts'
import type { ClusterObject } from '../object/object.ts'
import { isRebalanced, returnsDisplaced } from '../object/rebalance.ts'
import type { Service } from '../object/service.ts'
import { isGlobal, isHostMode } from '../object/service.ts'
import { isEnded, type Task } from '../object/task.ts'
import { placesByNode } from '../object/volume/volume.ts'
import { homeOf } from '../spec/project-home.ts'
import { writtenData } from '../spec/writers.ts'
import type { Change } from '../store/change.ts'
import { isInUse } from '../store/level.ts'
import type { View } from '../store/view.ts'

/** Stands for the services whose pending tasks may now be schedulable, so that they are listed only once. */
const allPending = asId<ServiceId>('')

/**
 * Returns the services that these changes affect. Call it before the changes are applied to `view`.
 */
export function dirtyServices(view: View, changes: readonly Change[]): ReadonlySet<ServiceId> {
  const dirty = new Set<ServiceId>()
  markDependents(view, changes, dirty)
  for (const change of changes) {
    if (change.type === 'put') mark(view, change.object, dirty)
    else {
      const object = view.get(change.kind, change.id)
      if (object?.kind === 'node' && isHoldingLevel(view, object)) markAll(view, dirty)
      if (object?.kind === 'node') markNode(view, object, dirty)
      else if (object !== undefined) mark(view, object, dirty)
    }
  }
  if (dirty.delete(allPending)) for (const id of view.waitingServices('pending')) dirty.add(id)
  markSharedNetworks(view, changes, dirty)
  return dirty
}

/**
 * Marks the guests on a node where a task has ended, because they may have to follow that task. Also
 * marks the owners of the affected guests, because an owner may have to move for its guest.
 */
function markSharedNetworks(view: View, changes: readonly Change[], dirty: Set<ServiceId>): void {
  const nodes = new Set<NodeId>()
  for (const change of changes) {
    const object = change.type === 'put' ? change.object : view.get(change.kind, change.id)
    if (object?.kind !== 'task') continue
    const isGone = change.type !== 'put' || isEnded(object.status.state)
    if (isGone && object.nodeId !== undefined) nodes.add(object.nodeId)
  }
  for (const { serviceId, serviceLabels } of [...nodes].flatMap((id) => view.tasksOfNode(id))) {
    if (networkOwnerOf(serviceLabels) !== undefined) dirty.add(serviceId)
  }
  for (const id of dirty) {
    const name = networkOwnerOf(view.get('service', id)?.spec.labels ?? {})
    const owner = name === undefined ? undefined : view.named('service', name)
    if (owner !== undefined) dirty.add(owner.id)
  }
}

function mark(view: View, object: ClusterObject, dirty: Set<ServiceId>): void {
  switch (object.kind) {
    case 'service':
      dirty.add(object.id)
      // The service may have left a network or been removed, which frees addresses and data for
      // pending tasks.
      if (mayBlockTasks(view.get('service', object.id))) dirty.add(allPending)
      return
    // A task that waits for a volume or an address may now be schedulable.
    case 'volume': {
      dirty.add(allPending)
      const { places = [] } = view.get('volume', object.id) ?? {}
      if (places.every(({ nodeId }) => placesByNode(object).has(nodeId))) return
      // The home of a Compose project follows data that has left its node.
      for (const { id, spec } of view.all('service')) if (homeOf(spec.labels)) dirty.add(id)
      return
    }
    case 'secret':
      markNodeSecretUsers(view, dirty)
      return
    case 'stack':
      // A deployment with --now ends the wait for update windows.
      if (object.history?.rollout.isUrgent) markNodeSecretUsers(view, dirty)
      return
    case 'attachment':
      dirty.add(allPending)
      return
    case 'volume-group':
      dirty.add(allPending)
      // The tasks of a drained node are evicted if their move is abandoned.
      if (view.get('volume-group', object.id)?.move !== undefined && object.move === undefined) {
        for (const task of view.tasksOfNode(object.primaryId)) dirty.add(task.serviceId)
      }
      return
    case 'task':
      dirty.add(object.serviceId)
      // The task's resources are free now, and pending tasks may be waiting for them.
      if (!isEnded(object.status.state)) return
      dirty.add(allPending)
      markUnfitBox(view, object, dirty)
      return
    case 'cluster':
      if (!isOnlyAlertChange(view.cluster(), object)) markAll(view, dirty)
      return
    case 'node':
      if (concernsTasks(view.get('node', object.id), object)) markNode(view, object, dirty)
      // Once all managers support volume tracking, volumes can be recorded
      // (core/control/volume/volumes.ts).
      if (isHoldingLevel(view, view.get('node', object.id)) && !isHoldingLevel(view, object))
        markAll(view, dirty)
      return
    default:
      return
  }
}

/**
 * Marks the services whose tasks are waiting for a dependency that has changed
 * (core/control/dependencies.ts). Tasks that are still being prepared are skipped. When the
 * preparation of such a task finishes, the controllers process the task's service anyway.
 */
function markDependents(view: View, changes: readonly Change[], dirty: Set<ServiceId>): void {
  const waiting = view.waitingServices('dependency')
  if (waiting.length === 0) return
  const names = new Set(changes.flatMap((change) => changedService(view, change) ?? []))
  for (const id of waiting) {
    const dependencies = allDependencies(view, view.get('service', id)?.spec.labels ?? {})
    if (dependencies.some(({ service }) => names.has(service))) dirty.add(id)
  }
}

/**
 * Returns the name of the affected service if the change is to a service or to the state of one of
 * its tasks.
 */
function changedService(view: View, change: Change): string | undefined {
  const before = change.type === 'put' ? undefined : view.get(change.kind, change.id)
  const object = change.type === 'put' ? change.object : before
  if (object?.kind === 'service') return object.spec.name
  if (object?.kind !== 'task' || change.type !== 'put') return undefined
  const had = view.get('task', object.id)?.status
  // The message says whether a running task is healthy (core/spec/lifecycle-labels.ts).
  const isNews = had?.state !== object.status.state || had.message !== object.status.message
  return isNews ? object.serviceName : undefined
}

function mayBlockTasks(service: Service | undefined): boolean {
  if (service === undefined) return false
  return service.endpoint.virtualIps.length > 0 || writtenData(service.spec.task).length > 0
}

/** A box that lacks room for a release has no pending task, because it is not admitted. */
function markUnfitBox(view: View, { nodeId, spec, ports }: Task, dirty: Set<ServiceId>): void {
  if (nodeId === undefined || (!spec.resources?.reservations && !ports.some(isHostMode))) return
  for (const { id, hold } of view.all('service'))
    if (hold?.waits?.[nodeId]?.type === 'unfit') dirty.add(id)
}

function markNodeSecretUsers(view: View, dirty: Set<ServiceId>): void {
  if (!isInUse(view, 'node-secret-label')) return
  for (const { id, spec } of view.all('service')) if (spec.labels[nodeSecretLabel]) dirty.add(id)
}

function markAll(view: View, dirty: Set<ServiceId>): void {
  for (const service of view.all('service')) dirty.add(service.id)
}

/**
 * Reports whether the node is a manager that is too old to track volumes. No volume is recorded
 * until that manager is upgraded, demoted or removed.
 */
function isHoldingLevel(view: View, node: Node | undefined): boolean {
  if (node?.spec.role !== 'manager') return false
  return !isInUse(view, 'volume-tracking') && !supports(node, 'volume-tracking')
}

/** Marks the services that have tasks on the node or could place tasks on it. */
function markNode(view: View, { id }: Node, dirty: Set<ServiceId>): void {
  for (const task of view.tasksOfNode(id)) dirty.add(task.serviceId)
  for (const service of view.all('service')) {
    const isDisplaced =
      returnsDisplaced(service) &&
      view.tasksOfService(service.id).some(({ restarts }) => restarts?.displacedFrom === id)
    const isHome = homeOf(service.spec.labels) === id
    if (isGlobal(service.spec.mode) || isRebalanced(service) || isDisplaced || isHome)
      dirty.add(service.id)
  }
  dirty.add(allPending)
}

/**
 * Reports whether a change to a node can affect task placement. This is true if the node's spec,
 * state or description has changed.
 */
function concernsTasks(before: Node | undefined, after: Node): boolean {
  return (
    before === undefined ||
    !equal(before.spec, after.spec) ||
    before.trustedNodes !== after.trustedNodes ||
    before.status.state !== after.status.state ||
    hasFault(before) !== hasFault(after) ||
    !equal(before.description, after.description)
  )
}
