// Moves the home of a Compose project's services (core/spec/project-home.ts) after their data has
// moved, or with their stack (stack-home.ts). The stored specs change, so the next deployment and a released leader see the new home too.

import { defined } from '../base/defined.ts'
import type { NodeId } from '../base/id.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { type Node, nodeName } from '../object/node.ts'
import type { Service } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import { isSourceOf } from '../object/volume/reservation.ts'
import { copiesLabel } from '../object/volume/storage-labels.ts'
import { describeVolume } from '../object/volume/volume.ts'
import type { VolumeGroup } from '../object/volume/volume-group.ts'
import { findUnmovedPath } from '../schedule/host-paths.ts'
import { isAllowedOn, trialTask } from '../schedule/placement-check.ts'
import { volumesOn } from '../schedule/volumes.ts'
import { homeOf, withHome, withoutHome } from '../spec/project-home.ts'
import { amendRevisions } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'
import type { ControlPass } from './controller.ts'
import { newStackHomeOf } from './stack-home.ts'
import { usedPlaces } from './volume/volume-uses.ts'

export function followHome(pass: ControlPass, service: Service): void {
  const { draft } = pass
  const { id, spec, previousSpec, healthySpec } = service
  const from = homeOf(spec.labels)
  if (from === undefined) return
  const to = newHomeOf(pass, service, from)
  if (to === undefined) return
  const move = { from, to }
  amendRevisions(draft, spec, (each) => (each.name === spec.name ? withHome(each, move) : each))
  draft.put<Service>({
    ...service,
    spec: withHome(spec, move),
    ...defined({
      previousSpec: previousSpec && withHome(previousSpec, move),
      healthySpec: healthySpec && withHome(healthySpec, move),
    }),
  })
  // A task that only reads the directory still runs on the old home, and is now evicted from there.
  for (const task of draft.tasksOfService(id)) {
    const moved = withHome({ labels: task.serviceLabels, task: task.spec }, move)
    draft.put<Task>({ ...task, serviceLabels: moved.labels, spec: moved.task })
  }
}

/** Returns the node to which a move, a failover or a restore has taken all of the service's data. */
function newHomeOf(pass: ControlPass, service: Service, home: string): NodeId | undefined {
  const view = pass.draft
  const stack = service.spec.labels[namespaceLabel]
  const task = withoutHome(trialTask(service.spec, service))
  const [anyNode] = view.all('node')
  const own = anyNode === undefined ? [] : dataOf(service, anyNode)
  // A service without data of its own follows the directories that it reads.
  const names =
    own.length > 0
      ? own
      : view.all('volume').flatMap(({ name }) => (mountsAny(service, [name]) ? name : []))
  if (names.every((name) => view.get('volume', name) === undefined))
    return newStackHomeOf(pass, service)
  if (names.some((name) => isOn(view, name, home))) return undefined
  const places = names
    .flatMap((name) => usedPlaces(view, name))
    .filter(({ slots }) => slots.some((slot) => slot.startsWith(`${stack}_`)))
  const [id, other] = new Set(places.map(({ nodeId }) => nodeId))
  const node = other === undefined ? view.get('node', id ?? '') : undefined
  return node !== undefined && isAllowedOn(node, task) ? node.id : undefined
}

/** Returns the reason why a service whose home has the group could not follow it to the node. */
export function homeObstacle(
  view: View,
  { primaryId, names }: VolumeGroup,
  node: Node,
): string | undefined {
  for (const service of view.all('service')) {
    const { name, labels } = service.spec
    if (homeOf(labels) !== primaryId) continue
    const own = dataOf(service, node)
    if (!mountsAny(service, names) && !own.some((each) => names.includes(each))) continue
    const left = own.find((each) => !names.includes(each) && isOn(view, each, primaryId))
    if (left !== undefined) {
      return `service ${name} uses this data together with ${describeVolume(left)}, which would stay behind; mount both in one task, without ":ro", so that they move together`
    }
    const task = withoutHome(trialTask(service.spec, service))
    if (!isAllowedOn(node, task)) {
      return `service ${name} also mounts this data, but its constraints or its platform exclude ${nodeName(node)}`
    }
    const absent = findUnmovedPath(task, node, names)
    if (absent !== undefined) {
      return `service ${name} also needs ${absent}, which does not move and was not found on ${nodeName(node)}; copy it to the same path there, or deploy the service with the label ${copiesLabel}=2, which sends the project's files that are mounted with ":ro" to any node`
    }
  }
  return undefined
}

/** Returns the volumes and pinned directories of two replicas, which show whether replicas differ. */
function dataOf(service: Service, node: Node): readonly string[] {
  const { spec } = service
  const slots = spec.mode.type === 'replicated' && spec.mode.replicas > 1 ? [1, 2] : [1]
  return slots
    .flatMap((slot) => volumesOn(node, { ...trialTask(spec, service), slot }))
    .map(({ name }) => name)
}

function mountsAny({ spec }: Service, names: readonly string[]): boolean {
  const { mounts = [] } = spec.task.container
  return mounts.some(({ source = '' }) => names.some((name) => isSourceOf(source, name)))
}

function isOn(view: View, name: string, id: string | undefined): boolean {
  return usedPlaces(view, name).some(({ nodeId }) => nodeId === id)
}
