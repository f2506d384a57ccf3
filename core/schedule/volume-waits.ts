// Explains why a task cannot be scheduled because of its volumes, and suggests a remedy.

import type { NodeId } from '../base/id.ts'
import { type Node, nodeName } from '../object/node.ts'
import type { Task } from '../object/task.ts'
import type { VolumePlace } from '../object/volume.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import type { View } from '../store/view.ts'
import {
  choosePlaces,
  findAmbiguous,
  placesFor,
  slotOf,
  successorOf,
  volumesOn,
} from './volumes.ts'

type NodeLookup = Pick<View, 'get'>

/**
 * Lists the nodes that store the task's volumes. `node` can be any candidate node, and is used to
 * expand templates.
 */
export function nameVolumePlaces(view: NodeLookup, node: Node, task: Task): string {
  const all = placedVolumes(view, node, task)
  const text = all.map(
    ({ name, places }) =>
      `${placeNames(view, places)} ${places.length === 1 ? 'has' : 'have'} volume ${name}`,
  )
  const isApart = all.some(({ places }) => !places.some((place) => hasAll(all, place)))
  const help = isApart ? '; "agent volume rm -f" gives one of them up, and it starts empty' : ''
  return `${text.join(', ')}${help}`
}

/**
 * Explains that the task's volumes are on a node that is unavailable or excluded. Returns undefined
 * if the task is pending for another reason.
 */
export function explainVolumes(view: NodeLookup, node: Node, task: Task): string | undefined {
  if (task.slot === 0) return undefined
  const ambiguous = findAmbiguous(view, node, task)
  if (ambiguous !== undefined) return explainChoice(view, task, ambiguous)
  const all = placedVolumes(view, node, task)
  for (const { name, places } of all) {
    const allowed = placesFor(view, task, name) ?? []
    const [place] = allowed.length > 0 ? allowed : places
    if (place === undefined || allowed.some((each) => isReady(view, each))) continue
    const volumes = all.filter((each) => isAt(each, place))
    return explainPlace(view, task, { place, volumes, isAllowed: allowed.length > 0 })
  }
  return undefined
}

function explainChoice(
  view: NodeLookup,
  task: Task,
  { name, nodeIds }: { readonly name: string; readonly nodeIds: readonly NodeId[] },
): string {
  const names = nodeIds.map((nodeId) => nameOf(view, nodeId))
  const shown = names.length > 3 ? [...names.slice(0, 3), `${names.length - 3} others`] : names
  const help = `"agent service update --constraint-add node.hostname==${names[0]} ${task.serviceName}" takes that of ${names[0]}`
  return `waits for a choice: ${shown.join(' and ')} have a volume ${name} that no task has had; ${help}`
}

function explainPlace(
  view: NodeLookup,
  task: Task,
  wait: {
    readonly place: VolumePlace
    /** The volumes that are stored on that node. */
    readonly volumes: readonly PlacedVolume[]
    readonly isAllowed: boolean
  },
): string {
  const { place, volumes, isAllowed } = wait
  const names = volumes.map(({ name }) => name)
  const which = `which has volume${names.length === 1 ? '' : 's'} ${names.join(', ')}`
  const help = explainLoss(view, task, wait)
  const node = view.get('node', place.nodeId)
  if (node === undefined) return `waits for node ${place.nodeId} (removed), ${which}; ${help}`
  const name = nodeName(node)
  if (!isAllowed) {
    const constraints = task.spec.placement?.constraints ?? []
    const by = constraints.filter((each) => !matchesNode(parseConstraints([each]), node))
    return `waits for ${name}, ${which} and is excluded by ${by.join(', ')}; ${help}`
  }
  const { state } = node.status
  if (state !== 'ready') return `waits for ${name} (${state}), ${which}; ${help}`
  const { availability } = node.spec
  return `waits for ${name} (${availability}), ${which}; "agent node update --availability active ${name}" lets it start there`
}

/**
 * Returns the remedy for a node that will not return. The remedy must not delete a volume of the
 * same name on another node.
 */
function explainLoss(
  view: NodeLookup,
  task: Task,
  { place, volumes }: { readonly place: VolumePlace; readonly volumes: readonly PlacedVolume[] },
): string {
  const names = volumes.map(({ name }) => name).join(' ')
  const them = volumes.length === 1 ? 'it' : 'them'
  const next = volumes.map((volume) => successorOf(view, volume, place)).find(Boolean)
  if (next !== undefined) {
    const now = nameOf(view, next.nodeId)
    return `its disk is on ${now} now, which has joined anew: "agent node rm ${place.nodeId}" lets it start there`
  }
  const [other] = volumes.flatMap(({ places }) => {
    const others = places.filter(({ nodeId }) => nodeId !== place.nodeId)
    const chosen = choosePlaces(view, task, others) ?? []
    return chosen.length > 0 ? chosen : others
  })
  if (other === undefined) return `"agent volume rm -f ${names}" gives ${them} up and starts empty`
  const its = nameOf(view, other.nodeId)
  return `"agent volume rm -f --node ${place.nodeId} ${names}" gives ${them} up there and goes on with what ${its} has`
}

interface PlacedVolume {
  readonly name: string
  /** The locations of the volume, starting with the slot's own. There is at least one. */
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
  const names = places.slice(0, 3).map(({ nodeId }) => nameOf(view, nodeId))
  return names.join(' and ')
}

function nameOf(view: NodeLookup, nodeId: NodeId): string {
  const node = view.get('node', nodeId)
  return node === undefined ? nodeId : nodeName(node)
}

function isReady(view: NodeLookup, { nodeId }: VolumePlace): boolean {
  const node = view.get('node', nodeId)
  return node?.status.state === 'ready' && node.spec.availability === 'active'
}
