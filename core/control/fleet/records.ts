// Reads and edits the field `hold` of a fleet's services.

import { defined } from '../../base/defined.ts'
import { equal } from '../../base/equal.ts'
import type { NodeId } from '../../base/id.ts'
import { asId } from '../../base/id.ts'
import { isOnEachNode } from '../../object/node-scope.ts'
import { isOneOff } from '../../object/one-off.ts'
import type { HeldVersion, Service, ServiceHold, ServiceSpec } from '../../object/service.ts'
import { isGlobal } from '../../object/service.ts'
import type { Task } from '../../object/task.ts'
import type { Draft } from '../../store/draft.ts'
import { servicesOfStack } from '../../store/stack-history.ts'
import type { View } from '../../store/view.ts'
import { isDirty } from '../task-change.ts'
import { isFrozenOn, isOutsidePilot } from '../version/node-version.ts'

export type Kept = HeldVersion['version']

/** Returns the services and jobs that a stack runs on each node. */
export function fleetServicesOf(view: View, stack: string): readonly Service[] {
  return servicesOfStack(view, stack).filter(({ spec }) => isOfFleet(spec))
}

export function isOfFleet({ labels, mode }: ServiceSpec): boolean {
  return isOnEachNode(labels) && isGlobal(mode) && !isOneOff(labels)
}

/** Returns the service with the boxes admitted to their target. */
export function withAdmitted(draft: Draft, service: Service, nodeIds: readonly NodeId[]): Service {
  const { pilot, hold } = service
  const kept = keptVersionsOf(service)
  for (const id of nodeIds) kept.delete(id)
  // The stored tasks of a frozen box say nothing about it, and must never start again.
  const thawed = nodeIds.filter((id) => isFrozenOn(service, id))
  for (const task of thawed.flatMap((id) => draft.tasksOfNode(id)))
    if (task.serviceId === service.id) draft.remove('task', task.id)
  const frozenIds = hold?.frozenIds?.filter((id) => !thawed.includes(id))
  const chosen = nodeIds.filter((id) => !isOutsidePilot(draft, service, id))
  // Tasks are ordered by their versions. The migration of a box must count as newer than the tasks of its
  // earlier fallback or restart.
  const isBehind = chosen.some((id) =>
    draft
      .tasksOfNode(id)
      .some((task) => task.specVersion > service.specVersion && isOlder(draft, task)),
  )
  return {
    ...withRecords(
      { ...service, ...(hold && frozenIds && { hold: { ...hold, frozenIds } }) },
      kept,
    ),
    ...(isBehind && { specVersion: draft.index }),
    ...(pilot && {
      pilot: { ...pilot, nodeIds: [...new Set([...pilot.nodeIds, ...chosen])].sort() },
    }),
  }
}

function isOlder(view: View, task: Task): boolean {
  const service = view.get('service', task.serviceId)
  return service !== undefined && isDirty(service, task)
}

/** Returns the service with a change to each version that boxes keep. */
export function withKept(
  service: Service,
  change: (kept: NonNullable<Kept>) => NonNullable<Kept>,
): Service {
  const { hold } = service
  const versions = hold?.versions.map(({ version, ...rest }) => ({
    ...rest,
    ...(version && { version: change(version) }),
  }))
  return hold && versions ? { ...service, hold: { ...hold, versions } } : service
}

/** Returns the service with more boxes that have lost it. */
export function withLacking(service: Service, nodeIds: readonly NodeId[]): Service {
  const { hold, job } = service
  if (hold === undefined || job !== undefined || nodeIds.length === 0) return service
  return {
    ...service,
    hold: { ...hold, lackingIds: [...new Set([...(hold.lackingIds ?? []), ...nodeIds])] },
  }
}

export function isLackingOn({ hold }: Service, nodeId: NodeId): boolean {
  return hold?.lackingIds?.includes(nodeId) === true
}

/** Gives the new box of a replacement the versions of the old one, whose data it has. */
export function passHolds(draft: Draft, oldId: NodeId, newId: NodeId): void {
  for (const service of draft.all('service')) {
    const { hold } = service
    if (hold === undefined) continue
    const kept = keptVersionsOf(service)
    kept.delete(newId)
    if (kept.has(oldId)) kept.set(newId, kept.get(oldId))
    kept.delete(oldId)
    // The version of a frozen box is unknown, so its successor starts nothing until the next deployment.
    const isFrozen = isFrozenOn(service, oldId)
    const others = hold.frozenIds?.filter((id) => id !== oldId && id !== newId)
    const frozenIds = isFrozen ? [...(others ?? []), newId] : others
    const next = { ...service, hold: { ...hold, ...defined({ frozenIds }) } }
    putKept(draft, withLacking(next, isFrozen || isLackingOn(service, oldId) ? [newId] : []), kept)
  }
}

export function keptVersionsOf({ hold }: Service): Map<NodeId, Kept> {
  return new Map(
    hold?.versions.flatMap(({ nodeIds, version }) => nodeIds.map((id) => [id, version])),
  )
}

export function putKept(draft: Draft, service: Service, kept: ReadonlyMap<NodeId, Kept>): void {
  const next = withRecords(service, kept)
  if (!equal(next.hold, draft.get('service', service.id)?.hold)) draft.put<Service>(next)
}

/** The boxes with the same version share one record. */
function withRecords(service: Service, kept: ReadonlyMap<NodeId, Kept>): Service {
  if (service.hold === undefined) return service
  const { waits: all = {}, lackingIds: lost = [], isUrgent, ...rest } = service.hold
  const versions: { nodeIds: NodeId[]; version?: NonNullable<Kept> }[] = []
  for (const [id, version] of kept) {
    const record = versions.find((each) => equal(each.version, version))
    if (record === undefined) versions.push({ nodeIds: [id], ...defined({ version }) })
    else record.nodeIds.push(id)
  }
  const isHeld = (id: NodeId): boolean => kept.has(id) || isFrozenOn(service, id)
  const waits = Object.entries(all).filter(([id]) => isHeld(asId(id)))
  const lackingIds = lost.filter(isHeld)
  const hold: ServiceHold = {
    ...rest,
    versions,
    // A box that joins a pilot later is not part of the command that had --now.
    ...(isUrgent && (kept.size > 0 || rest.frozenIds?.length) && { isUrgent }),
    ...(lackingIds.length > 0 && { lackingIds }),
    ...(waits.length > 0 && { waits: Object.fromEntries(waits) }),
  }
  return { ...service, hold }
}
