// Admits the boxes of a fleet to a release. An admitted box runs its jobs and services in the order of
// their dependencies, and finishes what it has begun. A box is not admitted while
//
// 1. it is outside the pilot, offline, drained or paused,
// 2. the release has failed, or nothing has been deployed since a restore (restore.ts),
// 3. it could not run the release, its images have not arrived, or its window is closed (boxes.ts), or
// 4. the wave of a service that changes on it is full (waves.ts).

import { defined } from '../../base/defined.ts'
import { equal } from '../../base/equal.ts'
import type { NodeId, ServiceId, TaskId } from '../../base/id.ts'
import { minuteMs } from '../../base/time.ts'
import { isAvailable, nodeName } from '../../object/node.ts'
import { eachNodeParallelism } from '../../object/node-scope.ts'
import { phaseOf } from '../../object/rollout-phase.ts'
import type { BoxWait, Service } from '../../object/service.ts'
import { windowOf } from '../../object/window.ts'
import { historyOf, putHistory } from '../../store/stack-history.ts'
import { isPresent, nodesOfAny } from '../absence.ts'
import type { ControlPass } from '../controller.ts'
import { isActive, tasksOn } from '../slots.ts'
import { pauseUpdate, stopUpdate } from '../update-failure.ts'
import { placeMsMax } from '../update-progress.ts'
import { hasUnprovedTry } from '../version/failure.ts'
import { hasLeftRevision } from '../version/node-states.ts'
import { isFrozenOn, isHeldOn, isOutsidePilot, targetOn } from '../version/node-version.ts'
import { downloadMsMax } from '../version/slot-state.ts'
import { silenceCheckMs } from '../version/trial.ts'
import { type Box, boxesOf, isSlow, obstacleOf, waitOn } from './boxes.ts'
import { dropDownloads, errorOf, fetchImage, hasArrived, isMissing } from './downloads.ts'
import { fleetServicesOf, withAdmitted } from './records.ts'
import { isTroubled, parallelismOf, type Wave, waveOf } from './waves.ts'

/**
 * The order in which boxes are admitted. A version starts where it has been tried, so that a repetition does not
 * spread the damage. A box that is struggling with other versions is a poor first test. Once there is a proof,
 * repairs come first.
 */
const rank = { tried: 0, repair: 1, ordinary: 2, troubled: 3 } as const

interface Fleet {
  readonly pass: ControlPass
  readonly services: readonly Service[]
  readonly boxes: readonly Box[]
  readonly waves: ReadonlyMap<Service, Wave>
}

/** Returns the services for which the controllers have work because of this pass. */
export function admitBoxes(pass: ControlPass, stack: string): readonly ServiceId[] {
  const { draft } = pass
  const services = fleetServicesOf(draft, stack)
  const history = historyOf(draft, stack)
  // A box must get all batches of a large revision together.
  if (history !== undefined && phaseOf(history.rollout).type === 'applying') {
    pass.wake(draft.nowMs + silenceCheckMs)
    return []
  }
  const boxes = boxesOf(draft, services)
  const changed = new Set(boxes.flatMap(({ due }) => due))
  const waves = new Map([...changed].map((service) => [service, waveOf(pass, service)]))
  const fleet = { pass, services, boxes, waves }
  const admitted = chooseBoxes(fleet)
  const held = boxes.filter((box) => !admitted.includes(box))
  const downloads = fetchImages({ ...fleet, boxes: held })
  const retrying = delayedRetryOf(fleet)
  const waits = new Map(held.map((box) => [box, waitOf(fleet, box, retrying)]))
  for (const service of changed) store(pass, service, admitted, waits)
  for (const service of changed) failUnstartable(fleet, service)
  // The time limit counts from the admission of the box that must prove the release.
  const isUntried = admitted.some(({ due }) => due.some((each) => !waves.get(each)?.hasProof))
  if (history !== undefined && phaseOf(history.rollout).type === 'watching' && isUntried)
    putHistory(draft, stack, { ...history, rollout: { ...history.rollout, sinceMs: draft.nowMs } })
  for (const { id } of services) dropDownloads(draft, id, downloads)
  return services.flatMap((each) => (draft.get('service', each.id) === each ? [] : each.id))
}

/** Returns the waves in which the box needs a place. A box outside a pilot catches up with a version that has had them. */
function wavesOf(
  { pass, waves }: Fleet,
  { node, due }: Box,
): readonly (readonly [Service, Wave])[] {
  return [...waves].filter(
    ([service]) => due.includes(service) && targetOn(pass.draft, service, node.id) === service,
  )
}

/** Returns the service because of which the box must not get the release. */
function failedFor(fleet: Fleet, box: Box): Service | undefined {
  const waves = wavesOf(fleet, box)
  const [failed] = waves.find(([, { hasFailed }]) => hasFailed) ?? []
  const isForward = waves.some(([{ hold }]) => !hold?.isRollback)
  const { draft } = fleet.pass
  return (
    failed ??
    fleet.services.find(
      (each) =>
        isForward && hasLeftRevision(draft, each) && !isOutsidePilot(draft, each, box.node.id),
    )
  )
}

function mayPrepare(fleet: Fleet, box: Box): boolean {
  return isAble(box) && !failedFor(fleet, box)
}

/** A box whose agent is restarting keeps its turn. */
function isAble(box: Box): boolean {
  const { node, refusal } = box
  return isPresent(node) && node.spec.availability === 'active' && !refusal && !isRestored(box)
}

function isRestored({ node, due }: Box): boolean {
  return due.some((service) => service.hold?.isRestored && isFrozenOn(service, node.id))
}

function chooseBoxes(fleet: Fleet): readonly Box[] {
  const { pass, services } = fleet
  const { draft } = pass
  const able = fleet.boxes.filter((box) => mayPrepare(fleet, box))
  const ranks = new Map(able.map((box) => [box, rankOf(fleet, box)]))
  // The first test waits for a better box that is about to be ready, and a repetition waits for its boxes
  // however long that takes. A repair keeps no ordinary box waiting.
  const firstRank = Math.min(
    ...[...ranks].flatMap(([box, each]) =>
      each === rank.tried || !obstacleOf(box, draft.nowMs) ? each : [],
    ),
  )
  const rankMax = firstRank === rank.repair ? rank.ordinary : firstRank
  // A broken service has nothing to lose, but the box's other programs must not spread a version that has failed before.
  const isAtRisk = (box: Box): boolean =>
    rankMax === rank.tried &&
    wavesOf(fleet, box).some(
      ([service, { hasProof }]) => !hasProof && !box.broken.includes(service),
    )
  const isInTurn = (box: Box): boolean =>
    (box.broken.length > 0 && !isAtRisk(box)) || (ranks.get(box) ?? 0) <= rankMax
  const added = new Map<Service, number>()
  const hasPlace = (box: Box): boolean => {
    const limit = parallelismOf(box.due, services)
    // The service has nothing to lose on a box on which its old version fails.
    const waves = wavesOf(fleet, box).filter(([service]) => !box.broken.includes(service))
    const isFull = ([service, wave]: readonly [Service, Wave]): boolean =>
      limit < Infinity &&
      (added.get(service) ?? 0) >= Math.min(wave.size - wave.trialCount, limit - wave.movingCount)
    if (waves.some(isFull) || !isHeard(pass, box)) return false
    for (const [service] of waves) added.set(service, (added.get(service) ?? 0) + 1)
    return true
  }
  return able
    .filter(isInTurn)
    .filter((box) => box.downloads.every(hasArrived) && !obstacleOf(box, draft.nowMs))
    .sort((a, b) => (ranks.get(a) ?? 0) - (ranks.get(b) ?? 0) || (a.node.id < b.node.id ? -1 : 1))
    .filter(hasPlace)
}

function rankOf(fleet: Fleet, box: Box): number {
  const { draft } = fleet.pass
  const untried = wavesOf(fleet, box).flatMap(([service, { hasProof }]) =>
    hasProof ? [] : service,
  )
  if (untried.length === 0) return box.broken.length > 0 ? rank.repair : rank.ordinary
  if (untried.some((each) => hasUnprovedTry(each, tasksOn(draft, each, box.node.id))))
    return rank.tried
  return untried.some((each) => isTroubled(draft, each, box.node)) ? rank.troubled : rank.ordinary
}

/**
 * Returns a box for which all others wait, if none of the boxes that have tried the version can begin. The verdict
 * depends on this, so this must not ask whether the release has failed.
 */
function delayedRetryOf(fleet: Fleet): Box | undefined {
  const tried = fleet.boxes.filter((box) => isAble(box) && rankOf(fleet, box) === rank.tried)
  return tried.every((box) => obstacleOf(box, fleet.pass.draft.nowMs)) ? tried[0] : undefined
}

/** A box that is admitted while it is off would begin whenever it returns. */
function isHeard({ draft, isHeard, wake }: ControlPass, { node }: Box): boolean {
  const tasks = draft.tasksOfNode(node.id).filter(isActive)
  if (isAvailable(node) && (tasks.length === 0 || tasks.some(isHeard))) return true
  wake(draft.nowMs + silenceCheckMs)
  return false
}

/** Starts the downloads that may start now, and returns the IDs of all that are still needed. */
function fetchImages(fleet: Fleet): ReadonlySet<TaskId> {
  const { pass, boxes } = fleet
  const { nowMs } = pass.draft
  const isBusy = ({ downloads }: Box): boolean =>
    downloads.some((each) => each.task && !hasArrived(each) && !isSlow(each, nowMs))
  // The boxes may share a registry or a manager's uplink. A slow download gives up its place.
  const limit = Math.max(
    eachNodeParallelism,
    parallelismOf([...fleet.waves.keys()], fleet.services),
  )
  let room = limit - boxes.filter(isBusy).length
  const ids = new Set<TaskId>()
  for (const box of boxes) {
    const isNew = !isBusy(box) && box.downloads.some(({ task }) => task === undefined)
    const isWanted = mayPrepare(fleet, box)
    const mayFetch = isWanted && (!isNew || room-- > 0)
    for (const download of box.downloads) {
      const task = mayFetch ? fetchImage(pass, box.node, download) : download.task
      if (task === undefined) continue
      ids.add(task.id)
      const slowAtMs = task.createdAtMs + downloadMsMax
      if (!hasArrived(download) && slowAtMs > nowMs) pass.wake(slowAtMs)
    }
  }
  return ids
}

function waitOf(fleet: Fleet, box: Box, retrying: Box | undefined): BoxWait | undefined {
  const { draft, wake } = fleet.pass
  const { node, window, downloads } = box
  if (isRestored(box)) return { type: 'restore' }
  const failed = failedFor(fleet, box)
  const fate = failed && hasLeftRevision(draft, failed) ? 'was rolled back' : 'has paused'
  const failure = failed && `${failed.spec.name}: its update ${fate} after failures`
  if (window.opensAtMs) wake(window.opensAtMs - draft.wall.offsetMs)
  // An open window may close while the box waits for its turn.
  else if (windowOf(node) && isAvailable(node) && !failed)
    wake(draft.nowMs + minuteMs - ((draft.nowMs + draft.wall.offsetMs) % minuteMs))
  const found: Pick<BoxWait, 'type' | 'reason'> | undefined =
    obstacleOf(box, draft.nowMs) ??
    (retrying && {
      type: 'retry',
      reason: `it waits for ${nodeName(retrying.node)}, where an earlier attempt at this version has not succeeded`,
    })
  // The error of the last attempt stays visible while the next one has received nothing.
  const { type, reason = '' } = waitOn(box.due, node) ?? {}
  const isRetrying = downloads.some(({ task }) => task?.restarts && !task.status.download)
  const obstacle =
    found?.type === 'download' && type === 'unprepared' && isRetrying ? { type, reason } : found
  if (obstacle === undefined && failure === undefined && !window.openedCount) return undefined
  return { type: 'turn', ...obstacle, ...window, ...defined({ failure }) }
}

function store(
  { draft }: ControlPass,
  service: Service,
  admitted: readonly Box[],
  all: ReadonlyMap<Box, BoxWait | undefined>,
): void {
  const ids = admitted.flatMap(({ node, due }): NodeId[] =>
    due.includes(service) ? [node.id] : [],
  )
  const next = ids.length === 0 ? service : withAdmitted(draft, service, ids)
  const { waits: before = {}, ...hold } = next.hold ?? { versions: [] }
  const entries = [...all].flatMap(([{ node, due }, wait]) =>
    wait && due.includes(service) ? [[node.id, wait] as const] : [],
  )
  const waits = Object.fromEntries(entries)
  if (next === service && equal(waits, before)) return
  draft.put<Service>({ ...next, hold: { ...hold, ...(entries.length > 0 && { waits }) } })
}

/** A version fails without an admission if it has no image, or if no box, present or absent, could run it. */
function failUnstartable({ pass, boxes, waves }: Fleet, before: Service): void {
  const { draft } = pass
  const service = draft.get('service', before.id) ?? before
  const wave = waves.get(before)
  const isUntried = nodesOfAny(draft, [service.spec]).every(
    ({ id, spec }) => spec.availability === 'drain' || isHeldOn(draft, service, id),
  )
  if (service.hold?.isRollback || service.hold?.isRestored || wave?.hasFailed || !isUntried) return
  const own = boxes.filter(
    ({ node, due }) => due.includes(before) && node.spec.availability !== 'drain',
  )
  const stop = (cause: string): void =>
    (service.job ? pauseUpdate : stopUpdate)(pass, service, { cause: `because ${cause}` })
  const tried = own.flatMap(({ node, downloads, refusal }) => {
    const download = downloads.find(({ target }) => target === before)
    return download && !refusal && isAvailable(node) ? { node, download } : []
  })
  const missing = tried.filter(({ download }) => isMissing(download))
  const last = missing.find(({ download }) => errorOf(download) !== undefined)
  const isNowhere = !tried.some(({ download }) => hasArrived(download))
  if (last !== undefined && isNowhere && missing.length >= Math.min(2, tried.length))
    return stop(`${nodeName(last.node)} could not get its image: ${errorOf(last.download)}`)
  const refusal = own.find((box) => box.refusal?.serviceName === before.spec.name)?.refusal
  if (refusal === undefined || own.some((box) => box.refusal?.type !== 'unfit')) return
  const dueMs = (service.updateStatus?.startedAtMs ?? service.updatedAtMs) + placeMsMax
  if (dueMs > draft.nowMs) pass.wake(dueMs)
  else stop(`no node can run it: ${refusal.reason}`)
}
