// Implements the commands that track where volumes are stored. Nodes report their volumes, and
// users remove them.

import { defined } from '../../base/defined.ts'
import { equal } from '../../base/equal.ts'
import { CodedError } from '../../base/error.ts'
import { asId, type NodeId, type VolumeId } from '../../base/id.ts'
import { limits } from '../../base/limits.ts'
import type { Random } from '../../base/random.ts'
import { isolateVolume, retireGroup } from '../../control/volume/members.ts'
import { reclaimGlobalVolumes } from '../../control/volume/volume-adoption.ts'
import { usedPlaces } from '../../control/volume/volume-uses.ts'
import { mayMakeVolumes, putPlaces, trackVolumes } from '../../control/volume/volumes.ts'
import { hasLeft, type Node, nodeName } from '../../object/node.ts'
import { isEnded, isWanted, slotName, stateRank, type Task } from '../../object/task.ts'
import type { DataReport } from '../../object/volume/data-report.ts'
import {
  claimsOf,
  isDirectoryName,
  isGlobalSlot,
  isSameDisk,
  type PresentVolume,
  type TaskVolume,
  type Volume,
  type VolumePlace,
} from '../../object/volume/volume.ts'
import type { VolumeGroup } from '../../object/volume/volume-group.ts'
import type { Draft } from '../../store/draft.ts'
import type { View } from '../../store/view.ts'
import { isVolumeLost } from '../../store/volume-data.ts'
import { holdersOf, holdsCopy } from '../../store/volume-groups.ts'
import type { Command, CommandAnswer } from '../command.ts'
import type { CommandContext } from '../context.ts'
import { checkRemoval } from './move.ts'
import { forgetDamage } from './report.ts'

/** Starts recording the volumes that nodes report. */
export function startVolumeTracking(draft: Draft): CommandAnswer {
  trackVolumes(draft)
  return { id: '', warnings: [] }
}

/**
 * Updates the stored volume locations from a node's report.
 *
 * - A volume in the report is marked as created.
 * - The record of a planned volume is deleted if the volume is not in the report and no task can
 *   create it any more. If the record stayed, the volume's tasks would wait forever.
 * - A volume that existed and is now missing stays recorded, because its disk may be mounted
 *   again.
 * - A volume that no task has used is recorded only while the node reports it.
 * - A volume that is not on the node's disk counts as remote on other nodes too only if it is new, and belongs
 *   to replicas. A report never changes the record of another node's data.
 */
export function reportVolumes(
  draft: Draft,
  command: Extract<Command, { type: 'volumes.report' }>,
): CommandAnswer {
  const { nodeId } = command
  const answer = { id: nodeId, warnings: [] }
  const present = (command.present ?? []).slice(0, limits.volumesPerNodeMax)
  const node = draft.get('node', nodeId)
  if (node === undefined) return answer
  putData(draft, node, command.data ?? [])
  if (present.length > 0 && !trackVolumes(draft)) return answer
  reclaimGlobalVolumes(draft, node, { present, remote: command.remote ?? [] })
  let count = reviewPlaces(draft, command)
  for (const volume of present) {
    if (putPresent(draft, nodeId, volume, count < limits.volumesPerNodeMax)) count++
  }
  return answer
}

export function reportAllVolumes(
  draft: Draft,
  { reports }: Extract<Command, { type: 'volumes.report-all' }>,
): CommandAnswer {
  for (const report of reports) reportVolumes(draft, report)
  return { id: '', warnings: [] }
}

/** The names in a node's object may take as much room as those of its volumes, although paths are longer. */
const dataCharactersMax = limits.volumesPerNodeMax * limits.volumeNameCharactersMax

function putData(draft: Draft, node: Node, reported: readonly DataReport[]): void {
  let characters = 0
  const data = reported.filter(({ name, setAside }) => {
    characters += name.length + (setAside?.from.length ?? 0)
    return characters <= dataCharactersMax
  })
  const { data: before = [], ...rest } = node
  if (!equal(before, data)) draft.put<Node>(data.length === 0 ? rest : { ...rest, data })
  for (const { name } of before.filter(({ setAside }) => setAside !== undefined)) {
    const isKept =
      data.length === 0 || data.some((each) => each.name === name && each.loss !== 'missing')
    if (!isKept) forgetSetAside(draft, name, node.id)
  }
  for (const { name, damagedTargets = [] } of before) {
    const isCleared = (target: string): boolean =>
      data.some((each) => each.name === name && !each.damagedTargets?.includes(target))
    if (damagedTargets.some(isCleared)) forgetDamage(draft, node.id, name)
  }
}

/**
 * Reconciles the volumes that are recorded for the node with its report. Returns the number of
 * recorded volumes.
 */
function reviewPlaces(
  draft: Draft,
  { nodeId, ...told }: Extract<Command, { type: 'volumes.report' }>,
): number {
  const names = new Set(told.names.slice(0, limits.volumesPerNodeMax))
  const remote = new Set((told.remote ?? []).slice(0, limits.volumesPerNodeMax))
  let awaited: ReadonlySet<string> | undefined
  let count = 0
  for (const volume of draft.all('volume')) {
    const place = volume.places.find((each) => each.nodeId === nodeId)
    if (place === undefined) continue
    count++
    // Nodes do not report pinned directories (core/control/volume/pinned-directories.ts).
    if (isDirectoryName(volume.name)) continue
    if (remote.has(volume.name) && place.isUnclaimed !== true) {
      if (place.isRemote === undefined) putRemote(draft, volume, place)
      continue
    }
    const isMade = names.has(volume.name)
    if (place.isMade === true && (isMade || place.isUnclaimed !== true)) continue
    awaited ??= new Set(draft.tasksOfNode(nodeId).filter(mayMakeVolumes).flatMap(volumeNames))
    if (!isMade && awaited.has(volume.name)) continue
    if (!isMade) forgetSetAside(draft, volume.name, nodeId)
    const others = volume.places.filter((each) => each !== place)
    const { isRemote: _before, ...local } = place
    putPlaces(draft, volume, isMade ? [...others, { ...local, isMade }] : others)
  }
  return count
}

/** Replicas may run anywhere unless one of them has local data. The places of global services are separate. */
function putRemote(draft: Draft, volume: Volume, place: VolumePlace): void {
  const { nodeId, slots } = place
  const users = draft.tasksOfNode(nodeId).filter((task) => volumeNames(task).includes(volume.name))
  const isGlobal = slots.some(isGlobalSlot) || users.some(({ slot }) => slot === 0)
  const others = volume.places.filter((each) => each !== place)
  const hasOtherData = usedPlaces(draft, volume.name).some((each) => each !== place)
  if (isGlobal || hasOtherData)
    putPlaces(draft, volume, [...others, { nodeId, slots, isRemote: true }])
  else
    draft.put<Volume>({
      ...volume,
      places: others.filter((each) => each.slots.some(isGlobalSlot)),
      isRemote: true,
    })
}

/** Records that the volume is present on the node. Returns true if this location is new. */
function putPresent(
  draft: Draft,
  nodeId: NodeId,
  { name, createdAtMs, ownLabel }: PresentVolume,
  hasRoom: boolean,
): boolean {
  const volume = draft.get('volume', name)
  const places = volume?.places ?? []
  const place = places.find((each) => each.nodeId === nodeId)
  if ((volume?.isRemote === true && place === undefined) || isDirectoryName(name)) return false
  const time = createdAtMs === undefined ? {} : { createdAtMs }
  if (place !== undefined) {
    const isKnown = createdAtMs === undefined || place.createdAtMs === createdAtMs
    if (volume === undefined || isKnown) return false
    const now = { ...place, ...time, ...(place.isUnclaimed && defined({ ownLabel })) }
    putPlaces(
      draft,
      volume,
      places.map((each) => (each === place ? now : each)),
    )
    return false
  }
  if (!hasRoom || holdsCopy(draft, nodeId, name)) return false
  // A node that has left the cluster may have had a volume with the same name and creation time. In
  // that case, the machine has rejoined under a new ID or its disk was moved, so this is the same
  // volume. However, if a ready node has such a volume too, the machines are clones, and the volume
  // is treated as a different one.
  const same = places.filter((each) => isSameDisk(each, time))
  const isCopy = same.some(({ nodeId: id }) => draft.get('node', id)?.status.state === 'ready')
  const before = isCopy ? undefined : same.find((each) => isGone(draft, each.nodeId))
  const here: VolumePlace =
    before === undefined
      ? { nodeId, slots: [], isMade: true, isUnclaimed: true, ...time, ...defined({ ownLabel }) }
      : { ...before, nodeId, isMade: true }
  const id = asId<VolumeId>(name)
  const others = places.filter((each) => each !== before)
  draft.put<Volume>({ kind: 'volume', id, name, ...volume, places: [...others, here] })
  return true
}

/** Reports whether the node has left or was removed, and so will never return under this ID. */
function isGone(view: View, nodeId: NodeId): boolean {
  const node = view.get('node', nodeId)
  return node === undefined || hasLeft(node)
}

function volumeNames(task: Task): readonly string[] {
  return claimsOf(task).map(({ name }) => name)
}

/**
 * Removes the managers' record of where a volume is stored. The node has a separate record, which
 * it clears when a user removes the volume through the socket of that node's agent. Throws
 * `not-found` or `conflict`.
 */
export function removeVolume(
  draft: Draft,
  command: Extract<Command, { type: 'volume.remove' }>,
  { random }: CommandContext,
): CommandAnswer {
  const { name, nodeId } = command
  const volume = draft.get('volume', name)
  const gone = (volume?.places ?? []).filter((each) => (nodeId ?? each.nodeId) === each.nodeId)
  const isHere = gone.length > 0 || (volume?.isRemote === true && nodeId === undefined)
  const wasSetAside = forgetSetAside(draft, name, nodeId)
  if (volume === undefined || !isHere) {
    if (wasSetAside) return { id: name, warnings: [] }
    throw new CodedError('not-found', `get ${name}: no such volume`)
  }
  const tasks = gone
    .flatMap((place) => draft.tasksOfNode(place.nodeId))
    .filter((task) => !isEnded(task.status.state) && volumeNames(task).includes(name))
  const user = tasks.find((task) => hasStarted(task) && !isNodeDownOrRemoved(draft, task.nodeId))
  if (user !== undefined) {
    const where = draft.get('node', user.nodeId ?? '')
    // A global service cannot be scaled, and its removal would stop it on all other nodes too.
    const remedy = user.slot === 0 ? 'drain that node' : 'remove the service or scale it to 0'
    const text = `remove ${name}: volume is in use by ${slotName(user)} on ${where === undefined ? user.nodeId : nodeName(where)}: first ${remedy}`
    throw new CodedError('conflict', text)
  }
  checkRemoval(
    draft,
    name,
    gone.map((place) => place.nodeId),
  )
  for (const place of gone) retireGroupsOf(draft, { name, nodeId: place.nodeId }, random)
  // Allow the tasks that are waiting for the volume to create an empty volume, provided that their
  // node is reachable.
  const waiting = tasks.filter((task) => isWanted(task) && !isNodeDownOrRemoved(draft, task.nodeId))
  for (const task of waiting) draft.put<Task>(allowCreation(task, name))
  const places = volume.places.flatMap((place) => {
    if (!gone.includes(place)) return [place]
    const { isMade: _gone, createdAtMs: _before, ...rest } = place
    return waiting.some((task) => task.nodeId === place.nodeId) ? [rest] : []
  })
  putPlaces(draft, volume, places)
  return { id: name, warnings: [] }
}

/** Ends the copies of a removed volume. The other volumes of its group keep theirs. */
function retireGroupsOf(
  draft: Draft,
  { name, nodeId }: { readonly name: string; readonly nodeId: NodeId },
  random: Random,
): void {
  for (const group of draft.all('volume-group')) {
    const { primaryId, names, removedNames = [] } = group
    if (primaryId !== nodeId || !names.includes(name)) continue
    // A user who abandons lost data may not know of a copy on a node that is down. That copy may also be all that
    // is left of data that was lost earlier, and the managers cannot detect that, because an empty volume has no identity.
    const isKnown =
      !isVolumeLost(draft, nodeId, name) &&
      holdersOf(group).every((id) => draft.get('node', id)?.status.state === 'ready')
    const removed = isKnown ? { removedNames: [...new Set([...removedNames, name])] } : {}
    const ended = isolateVolume(draft, group, { name, random })
    retireGroup(draft, { ...ended, ...removed }, 'one of the volumes was removed')
  }
}

/** Ends the warning about data that was set aside under this name. Returns true if there was one. */
function forgetSetAside(draft: Draft, name: string, nodeId: NodeId | undefined): boolean {
  const isIt = (each: VolumeGroup['setAside'][number]): boolean =>
    each.name === name && each.nodeId === (nodeId ?? each.nodeId)
  const groups = draft.all('volume-group').filter(({ setAside }) => setAside.some(isIt))
  for (const group of groups) {
    draft.put<VolumeGroup>({ ...group, setAside: group.setAside.filter((each) => !isIt(each)) })
  }
  return groups.length > 0
}

function allowCreation(task: Task, name: string): Task {
  const allow = (volumes: readonly TaskVolume[] = []): readonly TaskVolume[] =>
    volumes.map((volume) => (volume.name === name ? { ...volume, isNew: true } : volume))
  return isDirectoryName(name)
    ? { ...task, directories: allow(task.directories) }
    : { ...task, volumes: allow(task.volumes) }
}

function hasStarted({ status: { state } }: Task): boolean {
  return stateRank(state) >= stateRank('starting')
}

function isNodeDownOrRemoved(view: View, nodeId: NodeId | undefined): boolean {
  const node = nodeId === undefined ? undefined : view.get('node', nodeId)
  return node === undefined || node.status.state === 'down'
}
