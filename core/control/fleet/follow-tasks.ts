// Makes the records of held boxes agree with their tasks. A released leader leaves boxes behind without a
// record, and updates boxes in spite of theirs. A box without a manager may also finish a handover.

import type { NodeId } from '../../base/id.ts'
import { supports } from '../../object/agent-capability.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import { scheduleLabel } from '../../object/schedule.ts'
import type { Service } from '../../object/service.ts'
import { isUp, isWanted, type Task } from '../../object/task.ts'
import type { Draft } from '../../store/draft.ts'
import { tasksOn } from '../slots.ts'
import { isDirty } from '../task-change.ts'
import { lostPartOf } from '../version/last-good.ts'
import { fallbackOn, holdsNodes, serviceOn, targetOn } from '../version/node-version.ts'
import { holdBoxes } from './holds.ts'
import {
  fleetServicesOf,
  isLackingOn,
  type Kept,
  keptVersionsOf,
  putKept,
  withLacking,
} from './records.ts'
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
  /** The new records. A box with the value undefined needs none. */
  const corrected = new Map<NodeId, Kept>()
  for (const { nodeIds, version } of service.hold?.versions ?? []) {
    for (const id of nodeIds) {
      const target = targetOn(draft, service, id)
      const good = draft.get('task', fallbackOn(draft, service, id)?.goodTaskId ?? '')
      // A box may have fallen back to the version that it is waiting for.
      const isThere = good !== undefined && !isDirty(target, good)
      const task = newerTaskOn(draft, service, id, version)
      if (isThere || draft.get('node', id) === undefined) corrected.set(id, undefined)
      else if (task) corrected.set(id, isDirty(target, task) ? versionOf(task) : undefined)
    }
  }
  if (corrected.size === 0) return
  const kept = keptVersionsOf(service)
  for (const [id, version] of corrected) {
    if (version === undefined) kept.delete(id)
    else kept.set(id, version)
  }
  putKept(draft, service, kept)
}

/** Returns the task with which a box has moved on from its recorded version. */
function newerTaskOn(draft: Draft, service: Service, id: NodeId, kept: Kept): Task | undefined {
  if (service.spec.labels[scheduleLabel] || isLackingOn(service, id)) return undefined
  return tasksOn(draft, service, id).find(
    (task) =>
      task.specVersion > (kept?.specVersion ?? 0) &&
      hasRun(task) &&
      isWanted(task) &&
      isDirty(serviceOn(draft, service, id), task) &&
      runningTaskOf(draft, targetOn(draft, service, id), id) === task &&
      !fallbackOn(draft, service, id),
  )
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
