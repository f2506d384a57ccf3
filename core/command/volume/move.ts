// Implements the commands with which users give a volume's slots to another node.

import { CodedError } from '../../base/error.ts'
import { asId, type NodeId, type VolumeId } from '../../base/id.ts'
import type { Random } from '../../base/random.ts'
import { shellWord } from '../../base/shell-word.ts'
import { coverGaps } from '../../control/volume/copy-gaps.ts'
import { moveObstacle } from '../../control/volume/destinations.ts'
import { formGroup, isolateVolume, retireGroup } from '../../control/volume/members.ts'
import {
  abandonMove,
  isLossy,
  movePlace,
  replaceTasks,
  startMove,
} from '../../control/volume/moves.ts'
import {
  isOutOfUse,
  linkedNames,
  tasksOfGroup,
  usedPlaces,
  usesOfGroup,
  volumeUses,
} from '../../control/volume/volume-uses.ts'
import { putPlaces } from '../../control/volume/volumes.ts'
import {
  describeVolume,
  isGlobalSlot,
  type Volume,
  type VolumePlace,
} from '../../object/volume/volume.ts'
import { cutOf } from '../../object/volume/volume-copy.ts'
import type { StorageCommand, VolumeGroup, VolumeMove } from '../../object/volume/volume-group.ts'
import type { Draft } from '../../store/draft.ts'
import { requireCapability } from '../../store/level.ts'
import type { View } from '../../store/view.ts'
import { beforeRestoreText, isCurrent, readyCopies } from '../../store/volume-copies.ts'
import {
  dataOn,
  isPrimaryLost,
  isVolumeLost,
  newerHolder,
  predatesRestore,
} from '../../store/volume-data.ts'
import { groupOn, groupsOf, holdsCopy, isNodeLost, nameOfNode } from '../../store/volume-groups.ts'
import type { CommandAnswer } from '../command.ts'
import type { CommandContext } from '../context.ts'

type Of<Type> = Extract<StorageCommand, { readonly type: Type }>

/** Starts a move, or does nothing if the same move is in progress or has finished. */
export function moveVolume(
  draft: Draft,
  command: Of<'volume.move'>,
  { random }: CommandContext,
): CommandAnswer {
  const { name, toNodeId, isForced } = command
  const primaryId = sourceOf(draft, command)
  const to = nameOfNode(draft, toNodeId)
  const refuse = (why: string): CodedError =>
    new CodedError(
      'failed-precondition',
      `${describeVolume(name)} cannot be moved to ${to}: ${why}`,
    )
  const old = groupOn(draft, primaryId, [name])
  if (primaryId === toNodeId) {
    if (old?.move) throw refuse(moveAdvice(draft, name, old.move))
    if (isVolumeLost(draft, toNodeId, name))
      throw refuse(
        'it is already on that node, which is down or lacks the data; see "agent status"',
      )
    return { id: name, warnings: [`The ${describeVolume(name)} was already on ${to}.`] }
  }
  const hasCopy = old?.copies.some(
    (copy) => copy.nodeId === toNodeId && cutOf(copy, name) !== undefined,
  )
  const all = volumeUses(draft)
  // A former primary looks like the last writer until the nodes report again, even though it
  // has been ordered to set its data aside or to delete it.
  const isGivingUp = [old?.aheadIds, old?.dropIds].some((ids) => ids?.includes(toNodeId))
  const source = { nodeId: primaryId, name }
  const holder = isGivingUp ? newerHolder(draft, source) : newerHolder(draft, source, true)
  if (isForced && !hasCopy && holder?.id === toNodeId) {
    // The data is already there, so only the managers' records change.
    const names = linkedNames(all, { primaryId, names: [name] })
    for (const each of names)
      giveSlots(draft, { name: each, fromNodeId: primaryId, toNodeId }, random)
    return { id: name, warnings: [] }
  }
  const whole = formGroup(draft, { primaryId, names: [name] }, { uses: all, random })
  const { group, emptyNames, notices } = coverGaps(draft, whole, { command, uses: all, random })
  const others = group.names.filter((each) => each !== name && !emptyNames.includes(each))
  const warnings =
    others.length === 0
      ? []
      : [`These volumes move too, because the same tasks use them: ${others.join(', ')}.`]
  warnings.push(...notices)
  if (isForced && predatesRestore(draft, group, toNodeId)) {
    warnings.push(
      `The copy on ${to} predates a restore or replacement of the data, so this move brings back the earlier files. Repeat the restore after the move.`,
    )
  }
  const { move } = group
  if (move?.toNodeId === toNodeId && (isLossy(move) || !isForced)) return { id: group.id, warnings }
  if (move !== undefined && !(isForced && move.phase === 'copying')) {
    throw refuse(moveAdvice(draft, name, move))
  }
  const fault =
    (isNodeLost(draft, toNodeId) ? `${to} is down` : undefined) ??
    moveObstacle(draft, { group, uses: usesOfGroup(all, group) }, toNodeId) ??
    sourceFault(draft, group, command)
  if (fault !== undefined) throw refuse(fault)
  for (const volume of group.names.flatMap((each) => draft.get('volume', each) ?? [])) {
    // An unused volume on the destination becomes the copy, and a volume that is moved counts as used.
    const places = volume.places.filter(({ nodeId }) => nodeId !== toNodeId)
    putPlaces(
      draft,
      volume,
      places.map((place) => (place.nodeId === primaryId ? claimed(place) : place)),
    )
  }
  const cause = isForced ? 'forced' : 'user'
  const empty = emptyNames.length > 0 && { emptyNames }
  draft.put<VolumeGroup>(startMove(draft, group, { toNodeId, cause, ...empty }))
  return { id: group.id, warnings }
}

function moveAdvice(view: View, name: string, { toNodeId }: VolumeMove): string {
  return `it is being moved to ${nameOfNode(view, toNodeId)}; wait for that move, or run "agent volume mv --cancel ${shellWord(name)}"`
}

function claimed({ isUnclaimed: _unused, ...place }: VolumePlace): VolumePlace {
  return place
}

function sourceOf(view: View, { name, fromNodeId, toNodeId }: Of<'volume.move'>): NodeId {
  const { places = [], isRemote } = view.get('volume', name) ?? {}
  if (isRemote === true) {
    throw new CodedError(
      'failed-precondition',
      `volume ${name} is not on a local disk, so every node can already use it`,
    )
  }
  const made = places.filter(({ nodeId, isMade }) => isMade && nodeId === (fromNodeId ?? nodeId))
  const used = made.filter(({ isUnclaimed }) => !isUnclaimed)
  const sources = (used.length > 0 ? used : made).map(({ nodeId }) => nodeId)
  const [source] = sources
  if (source === undefined) {
    // The source of a finished move no longer has the volume.
    const last = groupOn(view, toNodeId, [name])?.lastMove
    const isOnlyPlace = places.length === 1 && places[0]?.nodeId === toNodeId && places[0].isMade
    if (isOnlyPlace || (last?.toNodeId === toNodeId && last.fromNodeId === fromNodeId))
      return toNodeId
    const where = fromNodeId === undefined ? '' : ` on ${nameOfNode(view, fromNodeId)}`
    const isCopy = fromNodeId !== undefined && holdsCopy(view, fromNodeId, name)
    const hint = isCopy
      ? ', which has only a copy; name the primary in --from, or omit that flag'
      : ''
    throw new CodedError('not-found', `${describeVolume(name)} not found${where}${hint}`)
  }
  if (sources.length === 1) return source
  const names = sources
    .map((id) => nameOfNode(view, id))
    .sort()
    .join(', ')
  throw new CodedError(
    'invalid-argument',
    `several nodes have a separate ${describeVolume(name)} (${names}): choose one with --from`,
  )
}

function sourceFault(
  view: View,
  group: VolumeGroup,
  { name, toNodeId, isForced }: Of<'volume.move'>,
): string | undefined {
  const from = nameOfNode(view, group.primaryId)
  const isLost = isPrimaryLost(view, group)
  // While the primary has the data, its next round completes a copy that lacks a volume.
  const needed = isVolumeLost(view, group.primaryId, name) ? [name] : group.names
  const copyIds = readyCopies(view, group, needed).map(({ nodeId }) => nodeId)
  const holders = copyIds.map((id) => nameOfNode(view, id)).join(' or ')
  if (!isForced) {
    const force = `, or use --force to start from the copy on ${holders}, WITHOUT THE CHANGES since that copy was updated`
    const problem = isNodeLost(view, group.primaryId)
      ? 'has the data and is down; wait until it returns'
      : 'does not find the data; repair its disk'
    return isLost ? `${from} ${problem}${holders && force}` : undefined
  }
  if (!copyIds.includes(toNodeId)) {
    return `--force needs a complete copy on that node, and ${holders ? `only ${holders}` : 'no reachable node'} has one`
  }
  const isRunning = tasksOfGroup(view, group).some(({ status }) => status.state === 'running')
  return isRunning && !isLost
    ? `its tasks are running on ${from}, so --force would lose their latest changes; move it without --force`
    : undefined
}

/** Abandons the volume's moves. The tasks continue or start again on the primary. */
export function cancelMove(draft: Draft, { name }: Of<'volume.move-cancel'>): CommandAnswer {
  const group = groupsOf(draft, name).find(({ move }) => move !== undefined)
  if (group?.move === undefined) {
    if (groupsOf(draft, name).some(({ lastMove }) => lastMove?.isCancelled))
      return { id: name, warnings: [`The move of ${describeVolume(name)} was already cancelled.`] }
    throw new CodedError('failed-precondition', `${describeVolume(name)} is not being moved`)
  }
  const from = nameOfNode(draft, group.primaryId)
  if (
    group.move.cause === 'drain' &&
    draft.get('node', group.primaryId)?.spec.availability === 'drain'
  ) {
    const text = `${describeVolume(name)} is being moved because ${from} is drained: to keep it there, run "agent node update --availability active ${shellWord(from)}"`
    throw new CodedError('failed-precondition', text)
  }
  const { failoverSinceMs: _since, ...rest } = group
  draft.put<VolumeGroup>(
    abandonMove(draft, rest, { error: 'the move was cancelled', isCancelled: true }),
  )
  return { id: group.id, warnings: [] }
}

/** Gives the slots of a volume that is lost to the node on which a backup was restored. */
export function adoptRestored(
  draft: Draft,
  command: Of<'volume.restored'>,
  { random }: CommandContext,
): CommandAnswer {
  const { name, nodeId } = command
  const sources = checkRestored(draft, command)
  requireCapability(draft, 'volume-groups')
  for (const fromNodeId of sources) giveSlots(draft, { name, fromNodeId, toNodeId: nodeId }, random)
  const volume = draft.get('volume', name)
  if (volume?.places.some((place) => place.nodeId === nodeId) !== true) {
    const places = [...(volume?.places ?? []), { nodeId, slots: [], isMade: true }]
    draft.put<Volume>({ kind: 'volume', id: asId<VolumeId>(name), name, places })
  } else if (command.isClaimed === true) {
    const places = volume.places.map((place) => (place.nodeId === nodeId ? claimed(place) : place))
    draft.put<Volume>({ ...volume, places })
  }
  return { id: name, warnings: [] }
}

/** Makes the tasks use the data that another node already has. */
function giveSlots(
  draft: Draft,
  {
    name,
    fromNodeId,
    toNodeId,
  }: { readonly name: string; readonly fromNodeId: NodeId; readonly toNodeId: NodeId },
  random: Random,
): void {
  const whole = groupOn(draft, fromNodeId, [name])
  if (whole !== undefined) {
    const group = isolateVolume(draft, whole, { name, random })
    // A complete copy may be newer than that data, and a released agent would delete it.
    const copies = group.copies.filter(
      ({ nodeId, cutAtMs }) =>
        nodeId !== toNodeId && (cutAtMs === undefined || dataOn(draft, nodeId, name) !== undefined),
    )
    // The former primary sets its data aside when it returns.
    const dropIds = [...(group.dropIds ?? []), fromNodeId].filter((id) => id !== toNodeId)
    retireGroup(draft, { ...group, copies, dropIds }, 'the data was recovered on another node')
  }
  // Tasks are replaced for another node, so nothing here depends on the leader's timers.
  const pass = { draft, random, wake: () => {}, isHeard: () => true, leadingSinceMs: draft.nowMs }
  replaceTasks(pass, { primaryId: fromNodeId, names: [name] }, toNodeId)
  movePlace(draft, name, { fromNodeId, toNodeId })
}

/**
 * Throws `failed-precondition` unless a backup of the volume may be restored on the node. Returns the
 * nodes that lose their slots to it.
 */
export function checkRestored(
  view: View,
  { name, nodeId }: Pick<Of<'volume.restored'>, 'name' | 'nodeId'>,
): readonly NodeId[] {
  const to = nameOfNode(view, nodeId)
  const refuse = (why: string): CodedError =>
    new CodedError(
      'failed-precondition',
      `${describeVolume(name)} cannot be restored on ${to}: ${why}`,
    )
  if (view.get('node', nodeId) === undefined) throw refuse('that node was removed')
  if (view.get('volume', name)?.isRemote === true) throw refuse('it is not on a local disk')
  const [move] = groupsOf(view, name).flatMap((group) => group.move ?? [])
  if (move !== undefined) throw refuse(moveAdvice(view, name, move))
  const places = usedPlaces(view, name)
  if (places.some((place) => place.nodeId === nodeId)) return []
  // The slot of a global service belongs to its node.
  const movable = places
    .filter(({ slots }) => !slots.some(isGlobalSlot))
    .map((place) => place.nodeId)
  const sources = movable.filter((id) => isVolumeLost(view, id, name))
  if (sources.length === 0 && movable[0] !== undefined) {
    throw refuse(
      `its tasks use the data on ${nameOfNode(view, movable[0])}; restore it there, or first run "agent volume mv ${shellWord(name)} ${shellWord(to)}"`,
    )
  }
  const advice = sources.map((id) => copyAdvice(view, id, name)).find(Boolean)
  if (advice !== undefined) throw refuse(advice)
  return sources
}

/** Throws `conflict` if the volume is being moved, or if removing it would delete its last copies. */
export function checkRemoval(view: View, name: string, nodeIds: readonly NodeId[]): void {
  for (const nodeId of nodeIds) {
    const why = groupOn(view, nodeId, [name])?.move
      ? `the volume is being moved; wait for the move, or run "agent volume mv --cancel ${shellWord(name)}"`
      : isVolumeLost(view, nodeId, name) &&
        !isOutOfUse(view, nodeId, name) &&
        copyAdvice(view, nodeId, name)
    if (why) throw new CodedError('conflict', `remove ${name}: ${why}`)
  }
}

function copyAdvice(view: View, primaryId: NodeId, name: string): string | undefined {
  const group = groupOn(view, primaryId, [name])
  const [copy] = group === undefined ? [] : readyCopies(view, group, [name])
  if (copy === undefined) return undefined
  const holder = nameOfNode(view, copy.nodeId)
  const caveat = isCurrent(copy) ? '' : `, which ${beforeRestoreText}`
  return `${holder} has a complete copy${caveat}; first run "agent volume mv --force ${shellWord(name)} ${shellWord(holder)}", and then try again if you still need to`
}
