// Finds the task that a `container_name` stands for, unless that name means something else in the
// cluster (core/object/name-meaning.ts).

import { CodedError, hasCode } from '../base/error.ts'
import type { NodeId } from '../base/id.ts'
import { containerNameLabel } from '../object/container-labels.ts'
import {
  chooseMeaning,
  isReplicaSlot,
  type Match,
  type Meaning,
  matchId,
  splitSlot,
} from '../object/name-meaning.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { belongsTo } from '../object/stack.ts'
import { isStarted, slotName, type Task, taskName } from '../object/task.ts'
import type { View } from './view.ts'

/** Another meaning of a `container_name`. */
export interface Rival extends Meaning {
  /** Whether an engine finds a container under this name by itself. */
  readonly isContainer?: boolean
  /** The service that the name stands for. Its own containers may have the same name. */
  readonly serviceId?: string
}

/** Returns the tasks with this name. A task that is being removed leaves the name to the others. */
export function withContainerName(tasks: readonly Task[], name: string): readonly Task[] {
  const named = tasks.filter(({ spec }) => spec.container.labels?.[containerNameLabel] === name)
  const kept = named.filter(({ desiredState }) => desiredState !== 'remove')
  return kept.length > 0 ? kept : named
}

/**
 * Chooses among the tasks that have this `container_name`. Returns undefined if the name is the real
 * name or ID of a container. Throws `conflict` if it is ambiguous, and `not-found` if it means no
 * container, so that `docker inspect` continues with the other kinds of object.
 */
export function taskOfContainerName(
  name: string,
  named: readonly Task[],
  rivals: readonly Rival[],
): Task | undefined {
  const byAge = named.toSorted((a, b) => a.createdAtMs - b.createdAtMs)
  const owners = [...new Map(byAge.map((task) => [ownerOf(task), task])).values()]
  const meanings = owners.map((task): Rival => ({ ...describeTask(task), match: 'container-name' }))
  const meant = chooseMeaning(name, [...meanings, ...rivals])
  if (meant === undefined || meant.isContainer === true) return undefined
  const isOverruled = meant.match !== 'container-name'
  const own = isOverruled ? byAge.filter(({ serviceId }) => serviceId === meant.serviceId) : byAge
  if (own.length === 0) throw overruledError(name, meant.title, owners)
  const started = own.filter(isStarted)
  const slots = [...new Map(started.map((task) => [slotName(task), task])).values()]
  const replicas = slots.map((task) => ({ ...describeTask(task), match: meant.match, task }))
  const task = chooseMeaning(name, replicas)?.task ?? own.findLast(({ status }) => status.container)
  if (task === undefined) throw new CodedError('not-found', `No such container: ${name}`)
  return task
}

/**
 * Reports whether the `container_name` of a node's task means something else in the cluster. As in
 * Docker, a container on another node may have the same name.
 */
export function isNameTaken(view: View, nodeId: NodeId, name: string): boolean {
  const named = withContainerName(view.tasksOfNode(nodeId), name)
  if (named.length === 0) return false
  const own: Rival = { match: 'container-name', title: name, reference: name }
  const rivals = rivalsInCluster(view, name, named).filter(({ match }) => match !== own.match)
  try {
    const meant = chooseMeaning(name, [own, ...rivals])
    return meant !== own && named.every(({ serviceId }) => serviceId !== meant?.serviceId)
  } catch (error) {
    if (!hasCode(error, 'conflict')) throw error
    return true
  }
}

export function overruledError(name: string, title: string, named: readonly Task[]): CodedError {
  const text = `No such container: ${name}. That name means ${title}; for the container with that container_name, use ${named.map(taskName).join(' or ')}`
  return new CodedError('not-found', text)
}

/** Returns what else the name means in the cluster. `named` are the tasks that have the name. */
export function rivalsInCluster(
  view: View,
  name: string,
  named: readonly Task[],
): readonly Rival[] {
  const owners = new Set(named.map(ownerOf))
  const services = view.all('service').flatMap(({ id, spec }) => {
    // A stopped service has no task, but keeps its container_name from other stacks.
    const isNamesake =
      spec.task.container.labels?.[containerNameLabel] === name &&
      !owners.has(spec.labels[namespaceLabel] ?? id)
    return [
      ...serviceRival(name, { id, name: spec.name, hasNumbers: spec.mode.type === 'replicated' }),
      ...rivalIf(isNamesake ? 'container-name' : undefined, {
        title: 'the service',
        reference: spec.name,
      }),
    ]
  })
  // `inspect` looks for a container before it looks for these objects.
  const others = [...view.all('network'), ...view.all('secret'), ...view.all('config')].flatMap(
    ({ kind, id, spec }) => {
      const stack = spec.labels[namespaceLabel] ?? ''
      const isForeign = spec.name === name && belongsTo(spec, stack) && !owners.has(stack)
      const match = isForeign ? 'name' : matchId(name, id)
      return rivalIf(match, { title: `${kind} ${spec.name}`, reference: id })
    },
  )
  const nodes = view
    .all('node')
    .flatMap(({ id }) => rivalIf(matchId(name, id), { title: 'a node', reference: id }))
  const tasks = view.all('task').flatMap((task) => taskRivals(name, task))
  const isService = services.some(({ match }) => match === 'name')
  return [...services, ...tasks, ...(isService ? [] : others), ...nodes]
}

/** Returns what else the name means among a worker's own tasks. */
export function rivalsAmongTasks(tasks: readonly Task[], name: string): readonly Rival[] {
  return tasks.flatMap((task) => [
    ...serviceRival(name, {
      id: task.serviceId,
      name: task.serviceName,
      hasNumbers: task.slot > 0,
    }),
    ...taskRivals(name, task),
  ])
}

function serviceRival(
  name: string,
  own: { readonly id: string; readonly name: string; readonly hasNumbers: boolean },
): readonly Rival[] {
  const { service, slot } = splitSlot(name)
  if (slot !== undefined && own.hasNumbers && !isReplicaSlot(slot)) return []
  const match = service === own.name ? 'name' : matchId(service, own.id)
  return rivalIf(match, { title: `service ${own.name}`, reference: own.id, serviceId: own.id })
}

function taskRivals(name: string, task: Task): readonly Rival[] {
  const asContainer = taskName(task) === name ? 'id' : matchId(name, task.status.container?.id)
  const match = asContainer ?? matchId(name, task.id)
  return rivalIf(match, { ...describeTask(task), isContainer: asContainer !== undefined })
}

function rivalIf(match: Match | undefined, rival: Omit<Rival, 'match'>): readonly Rival[] {
  return match === undefined ? [] : [{ ...rival, match }]
}

function describeTask(task: Task): Omit<Meaning, 'match'> {
  return { title: `task ${slotName(task)}`, reference: taskName(task) }
}

/** Returns the task's stack, or else its service. */
function ownerOf({ serviceLabels, serviceId }: Task): string {
  return serviceLabels[namespaceLabel] ?? serviceId
}
