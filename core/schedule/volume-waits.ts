// Explains why a task cannot be scheduled because of its volumes, and suggests a remedy.

import { asId, type NodeId } from '../base/id.ts'
import { shellWord } from '../base/shell-word.ts'
import { isRestarting } from '../object/agent-restart.ts'
import { hasFault, isAvailable, listNodes, type Node, nodeName } from '../object/node.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import { isOneOff } from '../object/one-off.ts'
import type { Task } from '../object/task.ts'
import { formatTaskWait } from '../object/task-wait.ts'
import { failoverLabel } from '../object/volume/storage-labels.ts'
import {
  describeVolume,
  isDirectoryName,
  serviceOfSlot,
  type VolumePlace,
} from '../object/volume/volume.ts'
import { copiedNames } from '../object/volume/volume-copy.ts'
import type { VolumeGroup, VolumeMove } from '../object/volume/volume-group.ts'
import { areDisjoint, matchesNode, parseConstraints, satisfiesAll } from '../spec/constraint.ts'
import { homeOf, writtenConstraints } from '../spec/project-home.ts'
import { changeAdvice } from '../spec/service-advice.ts'
import { constraintFor, isDistrustedFor, selectAdvice } from '../spec/trusted-nodes.ts'
import { heldData } from '../spec/writers.ts'
import { canSpread } from '../store/replica-sharing.ts'
import type { View } from '../store/view.ts'
import { beforeRestoreText, isCurrent, rankCopies, readyCopies } from '../store/volume-copies.ts'
import {
  groupOn,
  hasLastChanges,
  isNodeLost,
  nameOfNode,
  selectorOf,
} from '../store/volume-groups.ts'
import { findUnmovedPath } from './host-paths.ts'
import { judgeBackup, mayRestore } from './usable-backup.ts'
import {
  choosePlaces,
  findAmbiguous,
  placesFor,
  slotOf,
  successorOf,
  volumesOn,
} from './volumes.ts'

type NodeLookup = Pick<View, 'get' | 'all'>

const phaseTexts: Readonly<Record<VolumeMove['phase'], string>> = {
  copying: 'the data is being copied',
  stopping: 'the old tasks are stopping',
  flushing: 'the last changes are being sent',
  promoting: 'the copy is being checked',
}

/**
 * Lists the nodes that store the task's volumes. `node` can be any candidate node. It is used only
 * to expand templates in volume names.
 */
export function nameVolumePlaces(view: NodeLookup, node: Node, task: Task): string {
  const all = placedVolumes(view, node, task)
  const text = all.map(
    ({ name, places }) =>
      `${placeNames(view, places)} ${places.length === 1 ? 'has' : 'have'} ${describeVolume(name)}`,
  )
  const isApart = all.some(({ places }) => !places.some((place) => hasAll(all, place)))
  const help = isApart
    ? '. To keep the data, use "agent volume mv" to bring all of these volumes to one node. If you no longer need one of them, you can start WITHOUT ITS EXISTING DATA by removing it with "agent volume rm -f"'
    : ''
  return `${text.join(', ')}${help}`
}

/**
 * Explains that the task's volumes are on a node that is unavailable or excluded. Returns undefined
 * if the task is pending for another reason.
 */
export function explainVolumes(view: View, node: Node, task: Task): string | undefined {
  return explainVolumesInLines(view, node, task)?.replaceAll('\n', ' ')
}

/** Works like `explainVolumes`, but puts each of several remedies on its own line. */
export function explainVolumesInLines(view: View, node: Node, task: Task): string | undefined {
  if (task.slot === 0) return undefined
  if (isOneOff(task.serviceLabels) && isOnEachNode(task.serviceLabels))
    return explainOwnVolumes(view, task)
  const ambiguous = findAmbiguous(view, node, task)
  if (ambiguous !== undefined) return explainChoice(view, task, ambiguous)
  const all = placedVolumes(view, node, task)
  for (const { name, places } of all) {
    const allowed = placesFor(view, task, name) ?? []
    const [place] = allowed.length > 0 ? allowed : places
    const { move } = groupOn(view, place?.nodeId, [name]) ?? {}
    if (
      move !== undefined &&
      (move.phase !== 'copying' || !allowed.some((each) => isReady(view, each)))
    ) {
      return `waits for ${describeVolume(name)} to move to ${nameOfNode(view, move.toNodeId)}: ${phaseTexts[move.phase]}`
    }
    if (place === undefined || allowed.some((each) => isReady(view, each))) continue
    const volumes = all.filter((each) => isAt(each, place))
    const homeId = all.find((each) => !volumes.includes(each))?.places[0]?.nodeId
    const home = homeId && shellWord(nameOfNode(view, homeId))
    return explainPlace(view, task, { place, volumes, home, isAllowed: allowed.length > 0 })
  }
  return undefined
}

/** Each box has its own data, so the volumes of other boxes are not a remedy for a command that runs on one box. */
function explainOwnVolumes(view: View, task: Task): string | undefined {
  const constraints = parseConstraints(task.spec.placement?.constraints ?? [])
  const box = view.all('node').find((node) => matchesNode(constraints, node))
  const lacking = (box ? placedVolumes(view, box, task) : [])
    .filter(({ places }) => places.every(({ nodeId }) => nodeId !== box?.id))
    .map(({ name }) => name)
  if (box === undefined || lacking.length === 0) return undefined
  return `${nodeName(box)} does not have its ${listVolumes(lacking)} yet, because the stack has not started there; "agent status" says why`
}

function explainChoice(
  view: View,
  task: Task,
  { name, nodeIds }: { readonly name: string; readonly nodeIds: readonly NodeId[] },
): string | undefined {
  const { spec, swarmHold } = view.get('service', task.serviceId) ?? {}
  const allows = (count: number): boolean => canSpread(spec, view.all('service'), { name, count })
  // The replicas get their volumes when the wait for Docker Swarm ends.
  if (swarmHold !== undefined && allows(nodeIds.length)) return undefined
  const names = nodeIds.map((nodeId) => nameOfNode(view, nodeId))
  const shown = names.length > 3 ? [...names.slice(0, 3), `${names.length - 3} others`] : names
  const first = view.get('node', nodeIds[0] ?? '')
  const constraint = first ? constraintFor(first) : `node.id==${nodeIds[0]}`
  const advice = changeAdvice(task, {
    flags: `--constraint-add ${shellWord(constraint)}`,
    edit: `add ${constraint} to deploy.placement.constraints`,
  })
  const count = spec?.mode.type === 'replicated' ? spec.mode.replicas : 0
  const spread =
    count > 1 && count < names.length && allows(count)
      ? ` To give each replica its own volume, exclude all but ${count} of these nodes with node.hostname!=NODE.`
      : ''
  const reason = `${shown.join(' and ')} each have a volume ${name} that no task has used. To use the volume on ${names[0]}, ${advice}.${spread}`
  return formatTaskWait({ type: 'choice', reason })
}

function explainPlace(
  view: View,
  task: Task,
  wait: {
    readonly place: VolumePlace
    /** The volumes that are stored on that node. */
    readonly volumes: readonly PlacedVolume[]
    /** The node of the task's other volumes, if it has any. */
    readonly home: string | undefined
    readonly isAllowed: boolean
  },
): string {
  const { place, volumes, home = 'NODE', isAllowed } = wait
  const names = volumes.map(({ name }) => name)
  const isApart = wait.home !== undefined
  const which = `which stores its ${listVolumes(names)}`
  const explain = (safeAdvice: string, precondition: string): string =>
    explainRemedies(view, task, { place, volumes, home, safeAdvice, precondition })
  const node = view.get('node', place.nodeId)
  if (node === undefined) {
    // Nodes do not report directories, so a machine that joins again is not recognized by them.
    const rejoin = names.every(isDirectoryName)
      ? 'To keep the data, bring it to the same path on a node of the cluster, and constrain the service to that node before you release the old location.'
      : 'To keep the data, join that machine to the cluster again.'
    return `waits for node ${place.nodeId} (removed), ${which}.\n${explain(rejoin, 'If the machine is permanently lost')}`
  }
  const name = nodeName(node)
  const start = moveCommand(view, node, names[0] ?? '')
  const move = `${start} ${home}`
  if (!isAllowed) {
    const by = writtenConstraints(task).filter(
      (one) => !satisfiesAll(parseConstraints([one]), node),
    )
    if (isDistrustedFor(task, node))
      return `waits for ${name}, ${which} but is not a trusted node. To stay there, ${selectAdvice}. To move the data, run "${move}".`
    if (by.length === 0) {
      const other = nameOfNode(view, asId<NodeId>(homeOf(task.serviceLabels) ?? ''))
      return `waits for ${name}, ${which}, but its other files are on ${other}. To bring them together, run "${start} ${shellWord(other)}".`
    }
    const lead = `waits for ${name}, ${which} but is excluded by ${by.join(', ')}.`
    const holder = findHolder(view, task, { place, names })
    if (holder !== undefined) {
      const own = names.every(isDirectoryName) ? 'path' : 'volume'
      return `${lead}\nService ${holder} uses that data, and its constraints keep the two services apart. To share the data, let both run on ${name}. To give ${task.serviceName} its own data, mount another ${own}.`
    }
    const allow = `To keep the data, change the constraints to allow ${name}, or run "${move}".`
    return `${lead}\n${explain(allow, `If you no longer need the data on ${name}`)}`
  }
  if (isRestarting(node)) {
    return `waits for ${name} (restarting), ${which}. The task starts automatically when the agent of ${name} is running again.`
  }
  if (hasFault(node)) {
    return `waits for ${name} (down), ${which}. The task starts automatically when the container engine of ${name} is running again.`
  }
  const { state } = node.status
  if (state !== 'ready') {
    const wait = isApart
      ? `To keep the data, wait until ${name} rejoins, and run "${move}".`
      : `The task starts automatically when ${name} rejoins.`
    return `waits for ${name} (${state}), ${which}.\n${explain(wait, `If ${name} is permanently lost`)}`
  }
  const { availability } = node.spec
  return `waits for ${name} (${availability}), ${which}. To start the task, run "agent node update --availability active ${shellWord(name)}", or move the data with "${move}".${moveCaveat(view, task, node, names)}`
}

/** Returns the command that moves the node's volume, without its last argument, which is the destination. */
export function moveCommand(view: View, { id }: Node, name: string): string {
  const source = selectorOf(view, id, name)
  const from = source === undefined ? '' : `--from ${shellWord(source)} `
  return `agent volume mv ${from}${shellWord(name)}`
}

/** Returns a sentence to follow the advice to move a task's data, if no other node could run the task. */
export function moveCaveat(view: View, task: Task, { id }: Node, names: readonly string[]): string {
  const written = writtenConstraints(task)
  const constraints = parseConstraints(written)
  const others = view.all('node').filter((node) => node.id !== id)
  const allowed = others.filter((node) => satisfiesAll(constraints, node))
  const paths = allowed.filter(isAvailable).map((node) => findUnmovedPath(task, node, names))
  if (others.length === 0 || paths.includes(undefined)) return ''
  if (paths.length > 0) return ` Before a move, copy ${paths[0]} to the same path on that node.`
  return allowed.length === 0
    ? ` Before a move, another node must satisfy the service's constraints (${written.join(', ')}).`
    : ` Before a move, a node that can run the service must be ready and active (${listNodes(allowed)}).`
}

/** Names a service that prevents both a move of the data to the task's nodes and its removal. */
function findHolder(
  view: View,
  task: Task,
  { place, names }: { readonly place: VolumePlace; readonly names: readonly string[] },
): string | undefined {
  return place.slots.map(serviceOfSlot).find((name) => {
    const spec = name === task.serviceName ? undefined : view.named('service', name)?.spec
    if (spec === undefined || heldData(spec, names) === undefined) return false
    return areDisjoint(spec.task.placement?.constraints, task.spec.placement?.constraints)
  })
}

/**
 * Returns advice for a task whose volumes are unavailable. The advice starts with the remedy that
 * loses no data. It then warns about data loss, and states when to use the command that abandons
 * the volumes. That command comes last, so that truncated text never shows the command without the
 * warning. The command must not delete a volume of the same name on another node.
 */
function explainRemedies(
  view: View,
  task: Task,
  wait: {
    readonly place: VolumePlace
    readonly volumes: readonly PlacedVolume[]
    readonly home: string
    readonly safeAdvice: string
    readonly precondition: string
  },
): string {
  const { place, volumes, safeAdvice, precondition } = wait
  const names = volumes.map(({ name }) => shellWord(name)).join(' ')
  const next = volumes.map((volume) => successorOf(view, volume, place)).find(Boolean)
  if (next !== undefined) {
    const now = nameOfNode(view, next.nodeId)
    return `That machine has rejoined as ${now} with the same disk. To start the task there with its data, run "agent node rm ${place.nodeId}".`
  }
  const group = groupOn(
    view,
    place.nodeId,
    volumes.map(({ name }) => name),
  )
  const isAway = view.get('node', place.nodeId)?.status.state !== 'ready'
  const fromCopy = group && isAway ? explainCopy(view, group, wait) : undefined
  if (fromCopy !== undefined) return `${safeAdvice}\n${fromCopy}`
  const [away] = volumes.flatMap(({ name }) => (group ? rankCopies(view, group, [name]) : []))
  const awayAdvice =
    away !== undefined && isNodeLost(view, away.nodeId)
      ? `Otherwise, bring back ${nameOfNode(view, away.nodeId)}, which has a copy.\n`
      : ''
  const [other] = volumes.flatMap(({ places }) => {
    const others = places.filter(({ nodeId }) => nodeId !== place.nodeId)
    const chosen = choosePlaces(view, task, others) ?? []
    return chosen.length > 0 ? chosen : others
  })
  const backup = volumes.find(({ name }) =>
    mayRestore(judgeBackup(view, { name, nodeId: place.nodeId })),
  )
  if (backup !== undefined && isNodeLost(view, place.nodeId)) {
    return `${safeAdvice}\n${awayAdvice}${precondition}, you can restore the backup on another node, WITHOUT THE CHANGES since that backup, by running "agent volume restore --node ${wait.home} ${shellWord(backup.name)}".`
  }
  const lead = `${safeAdvice}\n${awayAdvice}${precondition}, you can start the task WITHOUT THE EXISTING DATA`
  if (other === undefined) return `${lead} by running "agent volume rm -f ${names}".`
  const its = nameOfNode(view, other.nodeId)
  return `${lead}, using the separate ${volumes.every(({ name }) => isDirectoryName(name)) ? 'directory' : 'volume'} on ${its}, by running "agent volume rm -f --node ${place.nodeId} ${names}".`
}

/** Offers a copy of all volumes, or else of some, and says exactly what that copy lacks. */
function explainCopy(
  view: View,
  group: VolumeGroup,
  wait: { readonly volumes: readonly PlacedVolume[]; readonly precondition: string },
): string | undefined {
  const names = wait.volumes.map(({ name }) => name)
  const grouped = names.filter((name) => group.names.includes(name))
  const [best] = [grouped, ...grouped.map((name) => [name])].flatMap((some) =>
    readyCopies(view, group, some),
  )
  const copy = group.copies.find(({ nodeId }) => nodeId === best?.nodeId)
  if (best === undefined || copy === undefined) return undefined
  if (group.failoverSinceMs !== undefined)
    return `Otherwise it starts from a copy after the time in the label ${failoverLabel}.`
  const copied = copiedNames(copy, grouped)
  const lacking = names.filter((name) => !copied.includes(name))
  const changes = hasLastChanges(view, group, copy)
    ? 'which has the last changes'
    : 'WITHOUT THE CHANGES since that copy was updated'
  const stored = lacking.filter((name) =>
    mayRestore(judgeBackup(view, { name, nodeId: group.primaryId })),
  )
  const lost = lacking.filter((name) => !stored.includes(name))
  const gap = lost.length === 0 ? '' : `, and WITHOUT THE DATA of its ${listVolumes(lost)}`
  const restore = stored.length === 0 ? '' : ` Then restore its ${listVolumes(stored)} there.`
  const holder = nameOfNode(view, copy.nodeId)
  const caveat = isCurrent(best) ? '' : ` That copy ${beforeRestoreText}.`
  return `${wait.precondition}, you can start the task from the copy on ${holder}, ${changes}${gap}, by running "agent volume mv --force ${shellWord(copied[0] ?? '')} ${shellWord(holder)}".${caveat}${restore}`
}

/** Returns a text such as "volumes a, b" or "volume a and its directory /srv/b". */
function listVolumes(names: readonly string[]): string {
  const kinds = [
    { one: 'volume', many: 'volumes', all: names.filter((name) => !isDirectoryName(name)) },
    { one: 'directory', many: 'directories', all: names.filter(isDirectoryName) },
  ]
  return kinds
    .filter(({ all }) => all.length > 0)
    .map(({ one, many, all }) => `${all.length === 1 ? one : many} ${all.join(', ')}`)
    .join(' and its ')
}

interface PlacedVolume {
  readonly name: string
  /**
   * The locations of the volume, starting with the location that this slot uses. The list is never
   * empty.
   */
  readonly places: readonly VolumePlace[]
}

/** Returns the task's volumes that already exist on a node and therefore restrict its placement. */
function placedVolumes(view: NodeLookup, node: Node, task: Task): readonly PlacedVolume[] {
  const names = new Set(volumesOn(node, task).map(({ name }) => name))
  const slot = slotOf(task)
  const rank = ({ slots }: VolumePlace): number => (slots.includes(slot) ? 0 : 1)
  return [...names].flatMap((name) => {
    const { places = [] } = view.get('volume', name) ?? {}
    if (placesFor(view, task, name) === undefined) return []
    return [{ name, places: places.toSorted((a, b) => rank(a) - rank(b)) }]
  })
}

function isAt({ places }: PlacedVolume, { nodeId }: VolumePlace): boolean {
  return places.some((place) => place.nodeId === nodeId)
}

function hasAll(volumes: readonly PlacedVolume[], place: VolumePlace): boolean {
  return volumes.every((volume) => isAt(volume, place))
}

function placeNames(view: NodeLookup, places: readonly VolumePlace[]): string {
  const names = places.slice(0, 3).map(({ nodeId }) => nameOfNode(view, nodeId))
  return names.join(' and ')
}

function isReady(view: NodeLookup, { nodeId }: VolumePlace): boolean {
  const node = view.get('node', nodeId)
  return node !== undefined && isAvailable(node)
}
