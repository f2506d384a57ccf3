// Makes the records of held boxes agree with their tasks. A released leader leaves boxes behind without a
// record, and updates boxes in spite of theirs. A box without a manager may also finish a handover.

import type { NodeId } from '../../base/id.ts'
import { supports } from '../../object/agent-capability.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import { scheduleLabel } from '../../object/schedule.ts'
import type { Service } from '../../object/service.ts'
import { isUp, isWanted } from '../../object/task.ts'
import type { Draft } from '../../store/draft.ts'
import { isDirty } from '../task-change.ts'
import { lostPartOf } from '../version/last-good.ts'
import { fallbackOn, holdsNodes, serviceOn, targetOn } from '../version/node-version.ts'
import { holdBoxes } from './holds.ts'
import { fleetServicesOf, isLackingOn, keptVersionsOf, putKept, withLacking } from './records.ts'
import { freezeKeepers, keptStacksOn } from './restore.ts'
import { hasRun, runningTaskOf, versionOf } from './running.ts'

export function followTasks(draft: Draft, stack: string): void {
  freezeKeepers(draft, stack)
  const services = (): readonly Service[] => fleetServicesOf(draft, stack)
  const before = services()
  if (before.every(({ hold }) => hold === undefined)) {
    const isReturning = before.some((each) => each.updateStatus?.state === 'rollback_started')
    holdBoxes(draft, before, { type: isReturning ? 'repair' : 'forward', before })
    return
  }
  if (!before.some(holdsNodes)) return
  for (const service of before) thawReleased(draft, service)
  for (const service of services()) noteLosses(draft, service)
  for (const service of services()) followBoxes(draft, service)
}

/** Corrects the records of the boxes that are gone, or have moved on to another version. */
function followBoxes(draft: Draft, service: Service): void {
  const records = keptVersionsOf(service)
  if (records.size === 0) return
  const kept = new Map(records)
  for (const id of records.keys()) {
    const good = draft.get('task', fallbackOn(draft, service, id)?.goodTaskId ?? '')
    // A box may have fallen back to the version that it is waiting for.
    const isThere = good !== undefined && !isDirty(targetOn(draft, service, id), good)
    if (isThere || draft.get('node', id) === undefined) kept.delete(id)
  }
  for (const task of service.spec.labels[scheduleLabel] ? [] : draft.tasksOfService(service.id)) {
    const { nodeId, specVersion } = task
    if (nodeId === undefined || !kept.has(nodeId) || !hasRun(task) || !isWanted(task)) continue
    if (specVersion <= (records.get(nodeId)?.specVersion ?? 0) || isLackingOn(service, nodeId))
      continue
    const target = targetOn(draft, service, nodeId)
    if (!isDirty(serviceOn(draft, service, nodeId), task)) continue
    if (runningTaskOf(draft, target, nodeId) !== task || fallbackOn(draft, service, nodeId))
      continue
    if (isDirty(target, task)) kept.set(nodeId, versionOf(task))
    else kept.delete(nodeId)
  }
  if ([...records].some(([id, each]) => !kept.has(id) || kept.get(id) !== each))
    putKept(draft, service, kept)
}

/** A released agent takes the restored tasks anyway, so the controllers must look after them. */
function thawReleased(draft: Draft, service: Service): void {
  const { frozenIds: all = [], ...hold } = service.hold ?? { versions: [] }
  const frozenIds = all.filter((id) => {
    const node = draft.get('node', id)
    return node !== undefined && (node.status.state !== 'ready' || supports(node, 'kept-stacks'))
  })
  if (frozenIds.length < all.length)
    draft.put<Service>({ ...service, hold: { ...hold, frozenIds } })
}

/**
 * Records the boxes that have lost the service. A stopped version must not start again without its secrets or
 * its data, and a frozen box has given up its own tasks if it was drained or the stack was stopped.
 */
function noteLosses(draft: Draft, service: Service): void {
  const { versions = [], frozenIds = [] } = service.job ? {} : (service.hold ?? {})
  const isRunning = (nodeId: NodeId): boolean =>
    draft.tasksOfNode(nodeId).some((task) => task.serviceId === service.id && isUp(task))
  const stranded = versions
    .filter(({ version }) => version && lostPartOf(draft, service, version))
    .flatMap(({ nodeIds }) =>
      nodeIds.filter((id) => draft.get('node', id)?.status.state === 'ready' && !isRunning(id)),
    )
  const stack = service.spec.labels[namespaceLabel] ?? ''
  const emptied = frozenIds.filter(
    (id) => !isLackingOn(service, id) && !keptStacksOn(draft, id).includes(stack),
  )
  if (stranded.length + emptied.length === 0) return
  const kept = keptVersionsOf(service)
  for (const id of stranded) kept.set(id, undefined)
  putKept(draft, withLacking(service, [...stranded, ...emptied]), kept)
}
