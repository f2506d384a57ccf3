// Describes what a change to a service or a node would do. The caller has run the change and the
// controllers on a copy of the state, so the description follows the cluster's own rules.

import type { NodeId } from '../base/id.ts'
import { isActive } from '../control/slots.ts'
import { updateConfigOf } from '../control/update-settings.ts'
import type { Node } from '../object/node.ts'
import { isJob, type Service, type ServiceSpec } from '../object/service.ts'
import { slotName, type Task } from '../object/task.ts'
import { describeVolume, isSoleWriter, sharedVolumesLabel } from '../object/volume/volume.ts'
import { replicaSharingOf } from '../store/replica-sharing.ts'
import type { View } from '../store/view.ts'
import { nameOfNode } from '../store/volume-groups.ts'
import { drainOutcomes, drainWarnings } from './volume/drain-notices.ts'
import { asSentence, formatCount, formatNames } from './wording.ts'

export interface PreviewJson {
  /** Sentences about what would happen. */
  readonly Effects: readonly string[]
  /** The settings that would change, without values that may be credentials. */
  readonly Changes: readonly string[]
  readonly Warnings: readonly string[]
  /** The ways in which the change would endanger data, or make a service unavailable. */
  readonly Risks: readonly string[]
}

/** The state before and after a rehearsed change. */
export interface Rehearsal {
  readonly before: View
  readonly after: View
}

export function replicasOf({ mode }: ServiceSpec): number | undefined {
  return mode.type === 'replicated' ? mode.replicas : undefined
}

/** Names the dangers of giving a service another spec. */
export function serviceRisks(view: View, from: ServiceSpec, to: ServiceSpec): readonly string[] {
  const [had, has] = [replicasOf(from), replicasOf(to)]
  if (had === undefined || has === undefined) return []
  const [old, { contested }] = [replicaSharingOf(view, from), replicaSharingOf(view, to)]
  if (contested !== undefined && has > (contested === old.contested ? Math.max(1, had) : 1)) {
    return [
      `Several tasks would write to ${describeVolume(contested)}, and two writers can corrupt a database. If the program can share its files, set the service label ${sharedVolumesLabel}=true first.`,
    ]
  }
  if (has >= had) return []
  if (has === 0) return [`This stops the last task, so ${from.name} becomes unavailable.`]
  return old.hasOwnData
    ? ['The volume of a removed task stays on its node, so the service loses access to that data.']
    : []
}

/** Says which tasks of a service start and stop when it is scaled. */
export function scalingEffects({ before, after }: Rehearsal, { id }: Service): readonly string[] {
  const stopped = before
    .tasksOfService(id)
    .filter((task) => isActive(task) && !isStillActive(after, task))
  const verb = stopped.length === 1 ? 'stops after its' : 'stop after their'
  return [
    ...placements(after, newTasks({ before, after }, after.tasksOfService(id))),
    ...(stopped.length === 0 ? [] : [`${namesOf(stopped)} ${verb} connections have closed.`]),
  ]
}

/** Says how the tasks of a service are replaced by an update or a rollback. */
export function replacementEffect(service: Service): string {
  const { mode, task, labels } = service.spec
  if (isJob(mode)) return 'All tasks of the job run again.'
  const { parallelism, order } = updateConfigOf(service)
  const isOverlapping =
    order === 'start-first' && !isSoleWriter({ spec: task, serviceLabels: labels })
  const replacesAllTogether =
    parallelism === 0 || parallelism >= (replicasOf(service.spec) ?? Infinity)
  if (!replacesAllTogether)
    return `The tasks are replaced in a rolling update, ${parallelism} at a time.`
  return isOverlapping
    ? 'Each task stops after its replacement has started.'
    : 'The service is unavailable until its tasks have been replaced.'
}

export function previewDrain(rehearsal: Rehearsal, node: Node): PreviewJson {
  const { before, after } = rehearsal
  const ofData = drainOutcomes(before, node)
  const described = new Set(ofData.flatMap(({ slots }) => slots))
  const leaving = before
    .tasksOfNode(node.id)
    .filter((task) => isActive(task) && !described.has(slotName(task)))
  const services = [...new Set(leaving.map(({ serviceId }) => serviceId))]
  const slots = new Set(leaving.map(slotName))
  const replacements = services
    .flatMap((id) => newTasks(rehearsal, after.tasksOfService(id)))
    .filter((task) => slots.has(slotName(task)))
  const isElsewhere = (task: Task): boolean =>
    isActive(task) && task.status.state !== 'pending' && (task.nodeId ?? node.id) !== node.id
  const lost = services
    .filter((id) => !after.tasksOfService(id).some(isElsewhere))
    .flatMap((id) => before.get('service', id)?.spec.name ?? [])
  const effects = [
    ...ofData.flatMap(({ text, isStranded }) => (isStranded ? [] : text)),
    ...placements(after, replacements),
  ]
  return {
    Effects: [
      ...(effects.length === 0 ? ['No task moves to another node.'] : effects),
      'No alert is sent if a drained node goes down.',
    ],
    Changes: [],
    Warnings: drainWarnings(before, node),
    Risks: [
      ...ofData.flatMap(({ text, isStranded }) => (isStranded ? text : [])),
      ...(lost.length === 0
        ? []
        : [`No other node can take over ${formatNames(lost.sort())}, which would be unavailable.`]),
    ],
  }
}

function newTasks({ before }: Rehearsal, tasks: readonly Task[]): readonly Task[] {
  return tasks.filter((task) => isActive(task) && before.get('task', task.id) === undefined)
}

function isStillActive(view: View, { id }: Task): boolean {
  const task = view.get('task', id)
  return task !== undefined && isActive(task)
}

/** The number of nodes and reasons that are listed for new tasks. */
const placementsMax = 6

/** Says where the scheduler has put new tasks, or why it could not place them. */
function placements(view: View, tasks: readonly Task[]): readonly string[] {
  const placeOf = ({ nodeId, status }: Task): string =>
    nodeId !== undefined && status.state !== 'pending' ? `on ${nodeId}` : (status.error ?? '')
  // A task that cannot start matters most, so it must not be left out.
  const groups = [...Map.groupBy(tasks, placeOf)].sort(
    ([a], [b]) => Number(a.startsWith('on ')) - Number(b.startsWith('on ')),
  )
  const sentences = groups.slice(0, placementsMax).map(([place, some]) => {
    const [names, ending] = [namesOf(some), some.length === 1 ? 's' : '']
    const nodeId: NodeId | undefined = place.startsWith('on ') ? some[0]?.nodeId : undefined
    if (nodeId !== undefined) return `${names} start${ending} on ${nameOfNode(view, nodeId)}.`
    return place === ''
      ? `${names} start${ending} when a node has been chosen.`
      : asSentence(`${names} stay${ending} pending: ${place}`)
  })
  const more = groups.slice(placementsMax).flatMap(([, some]) => some).length
  return more === 0
    ? sentences
    : [...sentences, `The change affects ${formatCount(more, 'more task')}.`]
}

function namesOf(tasks: readonly Task[]): string {
  return formatNames([...new Set(tasks.map(slotName))])
}
