// Dirty: which services the controllers must look at after some changes, so that a pass costs what
// has changed and not what there is.

import { equal } from '../base/equal.ts'
import type { ServiceId } from '../base/id.ts'
import { isOnlyTold } from '../object/cluster.ts'
import { knownDependencies } from '../object/dependency.ts'
import type { Node } from '../object/node.ts'
import { type ClusterObject, levelOfKind } from '../object/object.ts'
import { isRebalanced } from '../object/rebalance.ts'
import type { Service } from '../object/service.ts'
import { isEnded } from '../object/task.ts'
import type { Change } from '../store/change.ts'
import { levelInUse } from '../store/level.ts'
import type { View } from '../store/view.ts'

/** The services that these changes concern; call it before the changes are laid over `view`. */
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
  return dirty
}

function mark(view: View, object: ClusterObject, dirty: Set<ServiceId>): void {
  switch (object.kind) {
    case 'service':
      dirty.add(object.id)
      // Its addresses may be others': it has left a network, or is gone.
      if (view.get('service', object.id)?.endpoint.virtualIps.length) markPending(view, dirty)
      return
    // Who waits for a volume may go elsewhere now, or to where it is.
    case 'volume':
    case 'attachment':
      markPending(view, dirty)
      return
    case 'task':
      dirty.add(object.serviceId)
      // What it held is free: others may have waited for it.
      if (isEnded(object.status.state)) markPending(view, dirty)
      return
    case 'cluster':
      if (!isOnlyTold(view.cluster(), object)) markAll(view, dirty)
      return
    case 'node':
      if (concernsTasks(view.get('node', object.id), object)) markNode(view, object, dirty)
      // What all managers know may be written from now on (core/control/volumes.ts).
      if (isHoldingLevel(view, view.get('node', object.id)) && !isHoldingLevel(view, object))
        markAll(view, dirty)
      return
    default:
      return
  }
}

/**
 * Services whose tasks wait for what these changes are about (core/control/dependencies.ts). One that is not prepared yet
 * is looked at again when it is.
 */
function markDependents(view: View, changes: readonly Change[], dirty: Set<ServiceId>): void {
  const held = view.readyTasks().filter(({ hold }) => hold !== undefined)
  if (held.length === 0) return
  const names = new Set(changes.flatMap((change) => changedService(view, change) ?? []))
  for (const id of new Set(held.map(({ serviceId }) => serviceId))) {
    const dependencies = knownDependencies(view.get('service', id)?.spec.labels ?? {})
    if (dependencies.some(({ service }) => names.has(service))) dirty.add(id)
  }
}

/** Name of the service that is another now, or has a task in another state. */
function changedService(view: View, change: Change): string | undefined {
  const before = change.type === 'put' ? undefined : view.get(change.kind, change.id)
  const object = change.type === 'put' ? change.object : before
  if (object?.kind === 'service') return object.spec.name
  if (object?.kind !== 'task' || change.type !== 'put') return undefined
  const isNews = view.get('task', object.id)?.status.state !== object.status.state
  return isNews ? object.serviceName : undefined
}

function markAll(view: View, dirty: Set<ServiceId>): void {
  for (const service of view.all('service')) dirty.add(service.id)
}

/** True for a manager that does not know of volumes: until it is upgraded, demoted or removed none is written down. */
function isHoldingLevel(view: View, node: Node | undefined): boolean {
  if (node?.spec.role !== 'manager') return false
  return Math.max(levelInUse(view), node.description?.stateLevel ?? 1) < levelOfKind.volume
}

/** What it has, and what it might have, may be elsewhere now. */
function markNode(view: View, { id }: Node, dirty: Set<ServiceId>): void {
  for (const task of view.tasksOfNode(id)) dirty.add(task.serviceId)
  for (const service of view.all('service')) {
    if (isGlobal(service) || isRebalanced(service)) dirty.add(service.id)
  }
  markPending(view, dirty)
}

/** Tasks without a place may find one now. */
function markPending(view: View, dirty: Set<ServiceId>): void {
  for (const task of view.pendingTasks()) dirty.add(task.serviceId)
}

function isGlobal(service: Service): boolean {
  return service.spec.mode.type === 'global' || service.spec.mode.type === 'global-job'
}

/** True if the change of a node may move tasks: its spec, its state, or what it has. */
function concernsTasks(before: Node | undefined, after: Node): boolean {
  return (
    before === undefined ||
    !equal(before.spec, after.spec) ||
    before.status.state !== after.status.state ||
    !equal(before.description, after.description)
  )
}
