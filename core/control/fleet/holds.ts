// Records what each box of a fleet runs when a release begins. The box keeps those versions
// (version/node-version.ts) until admission.ts removes its records from all services together.

import { defined } from '../../base/defined.ts'
import { equal } from '../../base/equal.ts'
import type { NetworkId, NodeId } from '../../base/id.ts'
import { lookUp } from '../../base/look-up.ts'
import { socketOfTask } from '../../object/docker-socket.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import { scheduleLabel } from '../../object/schedule.ts'
import type { Service, ServiceHold } from '../../object/service.ts'
import type { Task } from '../../object/task.ts'
import { withNetworks } from '../../spec/same-service.ts'
import { withoutStop } from '../../spec/stopped.ts'
import type { Draft } from '../../store/draft.ts'
import type { View } from '../../store/view.ts'
import { nodesOfAny } from '../absence.ts'
import { hasCompleted } from '../slots.ts'
import { isDirty, isTaskChange } from '../task-change.ts'
import { isHalted } from '../update-settings.ts'
import {
  fallbackOn,
  isDueOn,
  isFrozenOn,
  isOutsidePilot,
  isWithheldOn,
  keptOn,
  offeredOn,
  targetOn,
} from '../version/node-version.ts'
import { fleetServicesOf, isOfFleet, type Kept, putKept, withKept, withLacking } from './records.ts'
import { hasBegun, runningTaskOf, versionOf } from './running.ts'
import { type Stage, stageOn } from './stage.ts'

export interface Release {
  /**
   * - `forward`: each box waits for its window and its wave.
   * - `rollback`: the same, except that the jobs have no waves.
   * - `repair`: the boxes that have been admitted to a failed release return immediately.
   */
  readonly type: 'forward' | 'rollback' | 'repair'
  /** The stack's services before the change. */
  readonly before: readonly Service[]
  readonly isUrgent?: boolean
  /** True if a user or a commit has chosen all versions, and not only that of one service. */
  readonly isDeployment?: boolean
  /** True for a rollback to a version that has never proved itself, whose jobs therefore need their waves. */
  readonly isUnproven?: boolean
  /** The names of the added services that replace a removed one. */
  readonly heirs?: readonly string[]
  /** Maps the ID of each replaced network to that of its successor. */
  readonly networks?: ReadonlyMap<string, NetworkId>
}

/** Holds each box on what it runs, where that differs from what the stack wants now. */
export function holdBoxes(draft: Draft, services: readonly Service[], release: Release): void {
  const earlier = new Map(release.before.map((each) => [each.id, each]))
  const stages = new Map<NodeId, Stage>()
  const stageOf = (id: NodeId): Stage => {
    const stage = stages.get(id) ?? stageOn(draft, release.before, id)
    stages.set(id, stage)
    // A box does not finish a release that is being undone.
    return stage === 'finishing' && release.type !== 'forward' ? 'behind' : stage
  }
  for (const service of services) {
    const before = earlier.get(service.id)
    // An old version must not start on data that an operator has converted during `stack stop`.
    const isConverted = before && before.changedWhileStopped !== service.changedWhileStopped
    const nodeIds = nodesOfAny(draft, [withoutStop(service.spec)]).map(({ id }) => id)
    const kept = new Map<NodeId, Kept>()
    for (const id of nodeIds.filter((each) => !isFrozenOn(service, each))) {
      const record = keptOn(service, id)
      // A box that keeps any service has not had the failed release. A rollback brings a removed service back
      // immediately, as the removal was immediate.
      const keepsAny = (): boolean => release.before.some((each) => keptOn(each, id))
      const isImmediate =
        release.type === 'repair' ? !keepsAny() : release.type === 'rollback' && !before
      // A replacement may keep the migration of the old box before anything has run there.
      const isFresh = (): boolean => !hasBegun(draft, service.spec, id) && !keepsAny()
      if (record === undefined && (isImmediate || isFresh())) continue
      const found = isConverted
        ? {}
        : (record ?? findKept(draft, { service, before, stage: stageOf(id) }, id))
      const target = targetOn(draft, service, id)
      const isUndone = record !== undefined && release.type !== 'forward'
      if (found === undefined) continue
      // Without a record, a box that has yet to join a pilot would get the version of the other boxes.
      const isJoining = isDueOn(
        draft,
        { spec: service.spec, ...defined({ pilot: service.pilot }) },
        id,
      )
      if (!isJoining && isArrived(draft, target, id, found.version, isUndone)) continue
      kept.set(id, found.version && onNetworks(service, found.version, release))
    }
    const held = { ...service, hold: holdAfter(service, release, nodeIds) }
    const isLost = isConverted || release.heirs?.includes(service.spec.name)
    putKept(draft, withLacking(held, isLost ? [...kept.keys()] : []), kept)
  }
}

function onNetworks(
  { spec }: Service,
  kept: NonNullable<Kept>,
  { networks }: Release,
): NonNullable<Kept> {
  if (!networks?.size) return kept
  return {
    ...kept,
    spec: withNetworks({ ...spec, task: kept.spec }, (id) => networks.get(id)).task,
  }
}

/** Returns the hold of a release, without its versions. `nodeIds` are the boxes that run the service. */
function holdAfter({ hold }: Service, release: Release, nodeIds: readonly NodeId[]): ServiceHold {
  const { waits, lackingIds, frozenIds: all = [], isRestored } = hold ?? {}
  // A deployment stops the stack on the nodes that do not match its constraints.
  const frozenIds = release.isDeployment ? all.filter((id) => nodeIds.includes(id)) : all
  const isUndecided = isRestored && !release.isDeployment
  // The change of another service must not leave a leaked secret in use.
  const isStillUrgent = hold?.isUrgent && release.type === 'forward' && !release.isDeployment
  return {
    versions: [],
    ...defined({ waits, lackingIds }),
    ...((release.isUrgent || isStillUrgent) && { isUrgent: true }),
    ...(release.type !== 'forward' && !release.isUnproven && { isRollback: true }),
    ...(frozenIds.length > 0 && { frozenIds, ...(isUndecided && { isRestored: true }) }),
  }
}

interface Change {
  readonly service: Service
  readonly before: Service | undefined
  readonly stage: Stage
}

/** Returns the version that the box runs or is about to start, or undefined if the box needs no record. */
function findKept(
  view: View,
  { service, before, stage }: Change,
  nodeId: NodeId,
): { readonly version?: Kept } | undefined {
  const isSpared = service.pilot?.isAdded && isOutsidePilot(view, service, nodeId)
  if (isSpared || fallbackOn(view, service, nodeId)) return undefined
  if (before === undefined || isWithheldOn(view, before, nodeId)) return {}
  // The last run of a scheduled job may be older than the box's version.
  const isScheduled = Boolean(service.spec.labels[scheduleLabel])
  const isAsOffered = stage === 'finishing' || (isScheduled && stage === 'complete')
  const task = isAsOffered
    ? undefined
    : runningTaskOf(view, targetOn(view, service, nodeId), nodeId)
  if (task !== undefined) return { version: versionOf(task) }
  if (isScheduled && !isAsOffered) return {}
  const offered = offeredOn(view, before, nodeId)
  const { spec, specVersion, imageIds, registryAuth, job, endpoint } = offered
  const imageId = lookUp(imageIds, spec.task.container.image)
  const fields = { spec: spec.task, specVersion, serviceLabels: spec.labels, ports: endpoint.ports }
  const optional = defined({ imageId, registryAuth, jobIteration: job?.iteration })
  return { version: { ...fields, ...optional, ...socketOfTask(offered) } }
}

/**
 * Reports whether a box that keeps this version needs no release. A rollback counts restarts and runs of
 * jobs like any change. A box that never got the undone version must not notice that, so its tasks are
 * relabelled instead.
 */
function isArrived(
  draft: Draft,
  target: Service,
  nodeId: NodeId,
  kept: Kept,
  isUndone: boolean,
): boolean {
  if (kept === undefined) return false
  const jobIteration = kept.jobIteration === undefined ? undefined : target.job?.iteration
  if (!isDirty(target, kept) && kept.jobIteration === jobIteration) return true
  const spec = { ...kept.spec, forceUpdate: target.spec.task.forceUpdate }
  const isSameBuild = kept.imageId === lookUp(target.imageIds, spec.container.image)
  if (!isUndone || !isSameBuild || isDirty(target, { ...kept, spec })) return false
  const tasks = draft
    .tasksOfNode(nodeId)
    .filter((task) => task.serviceId === target.id && equal(task.spec, kept.spec))
    .filter((task) => jobIteration === undefined || task.jobIteration === kept.jobIteration)
  const isOwed = jobIteration !== undefined && !target.spec.labels[scheduleLabel]
  if (isOwed && !tasks.some(hasCompleted)) return false
  for (const task of tasks) draft.put<Task>({ ...task, spec, ...defined({ jobIteration }) })
  return true
}

/** Holds the boxes for a change of one service, as `service update` and a followed image make it. */
export function followChange(draft: Draft, before: Service | undefined, service: Service): void {
  if (!isOfFleet(service.spec)) return
  const services = fleetServicesOf(draft, service.spec.labels[namespaceLabel] ?? '')
  const others = services.filter(({ id }) => id !== service.id)
  if (before === undefined) return holdBoxes(draft, services, { type: 'forward', before: others })
  const wasPaused = isHalted(before.updateStatus)
  if (isRestart(before, service)) return restartKept(draft, service)
  const isRelease =
    isTaskChange(withoutStop(before.spec), withoutStop(service.spec)) ||
    (before.job?.iteration !== service.job?.iteration &&
      !isTaskChange(before.spec, service.spec)) ||
    !equal(before.fallbacks, service.fallbacks) ||
    (wasPaused && service.updateStatus === undefined)
  if (!isRelease) return
  const all = [before, ...others]
  if (service.spec !== before.previousSpec)
    return holdBoxes(draft, services, { type: 'forward', before: all })
  const isUnproven = !before.healthySpec || isTaskChange(before.healthySpec, service.spec)
  holdBoxes(draft, [service], { type: wasPaused ? 'repair' : 'rollback', before: all, isUnproven })
}

/** Reports whether the change only replaces the tasks with equal ones. */
function isRestart(before: Service, { spec, imageIds }: Service): boolean {
  const { forceUpdate, container } = before.spec.task
  return (
    forceUpdate !== spec.task.forceUpdate &&
    lookUp(before.imageIds, container.image) === lookUp(imageIds, container.image) &&
    !isTaskChange(before.spec, { ...spec, task: { ...spec.task, forceUpdate } })
  )
}

/** A restart never waits, so a held box restarts the version that it keeps. */
function restartKept(draft: Draft, service: Service): void {
  const restarted = (kept: NonNullable<Kept>): NonNullable<Kept> => ({
    ...kept,
    spec: { ...kept.spec, forceUpdate: kept.spec.forceUpdate + 1 },
    specVersion: service.specVersion - 1,
    ...(kept.jobIteration !== undefined && { jobIteration: kept.jobIteration + 1 }),
  })
  draft.put<Service>(withKept(service, restarted))
}
