// Chooses one container of the service, slot or task that a name stands for.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { splitSlot } from '../../../core/object/name-meaning.ts'
import type { ApiClient } from '../api.ts'
import type { TaskJson } from '../api-json.ts'
import { type CommandContext, exitError } from '../command.ts'
import { checkOneNode } from './one-node.ts'
import { type OwnTask, serviceNameLabel } from './own-tasks.ts'
import { type Question, resolveName, type Target } from './resolve-name.ts'
import { isLive, slotTasks } from './slot-tasks.ts'
import { nameResolver, taskName } from './task-list.ts'

/**
 * Returns the ID or name of a container that runs, but need not be healthy yet. The task is absent on a
 * worker, and for the name of a container. `use` explains in an error why the task must be live.
 */
export async function findLiveContainer(
  context: CommandContext,
  name: string,
  use: string,
): Promise<{
  readonly id: string
  readonly task?: TaskJson
  readonly service?: string | undefined
}> {
  const { api } = context
  const target = await resolveName(context, name, { isChange: true })
  if (target === undefined)
    throw exitError(`no such task or slot: ${name}`, 1, { isUnknownName: true })
  if (target.type === 'container')
    return { id: target.id, service: target.labels[serviceNameLabel] }
  if (target.type === 'own') {
    const { containerId, slotName } = onlyOwnTask(name, target.tasks)
    return { id: containerId, service: splitSlot(slotName).service }
  }
  const [task] = await tasksOf(api, target)
  if (!isLive(task)) {
    throw new CodedError(
      'failed-precondition',
      `task ${task.ID} is ${task.Status?.State}: ${use} a task that is starting or running`,
    )
  }
  // An older agent does not report the container's ID until the task is healthy.
  const id =
    containerOf(task) ??
    `${await taskName(nameResolver(api, { isResolving: true }), task)}.${task.ID}`
  return { id, task }
}

/**
 * Returns the ID of a container that need not run. The name is returned unchanged if it means nothing,
 * so that the agent reports it in Docker's words, and if the agent knows the container by that name.
 */
export async function findContainer(
  context: CommandContext,
  name: string,
  question: Question,
): Promise<string> {
  const target = await resolveIfKnown(context, name, question)
  if (target === undefined || target.type === 'container') return name
  if (target.type === 'own') return onlyOwnTask(name, target.tasks).containerId
  // A task that is waiting to replace a failed one has no container yet.
  const tasks = await tasksOf(context.api, target)
  const id = tasks.map(containerOf).find(Boolean)
  if (id !== undefined) return id
  throw exitError(`No such container: ${name}; its task is ${tasks[0].Status?.State}`, 1)
}

/** Works like `resolveName`, but leaves a failed lookup to the caller's own request. */
export function resolveIfKnown(
  context: CommandContext,
  name: string,
  question: Question,
): Promise<Target | undefined> {
  return resolveName(context, name, question).catch((error: unknown) => {
    if (!hasCode(error, 'unavailable', 'bad-request')) throw error
    return undefined
  })
}

export function onlyOwnTask(name: string, tasks: readonly OwnTask[]): OwnTask {
  const [task] = tasks
  if (task !== undefined && tasks.length === 1) return task
  const list = tasks.map(({ slotName }) => slotName).join(', ')
  throw exitError(`${name} has ${tasks.length} tasks on this node; specify one of them: ${list}`, 1)
}

/** Returns the current task, followed by all tasks. Throws unless exactly one task is current. */
export async function tasksOf(
  api: ApiClient,
  target: Exclude<Target, { readonly type: 'container' | 'own' }>,
  options: { readonly mayBeDown?: boolean } = {},
): Promise<readonly [TaskJson, ...TaskJson[]]> {
  if (target.type === 'task') return [target.task]
  const all = target.type === 'slot' ? target.tasks : await slotTasks(api, target.service.ID)
  await checkOneNode(api, target, all, options)
  const task = await currentTask(api, target.name, all)
  if (task !== undefined) return [task, ...all]
  const hint = target.type === 'service' ? '; the service is stopped, or has no task yet' : ''
  throw new CodedError('not-found', `no such task or slot: ${target.name}${hint}`)
}

function containerOf({ Status }: TaskJson): string | undefined {
  return Status?.ContainerStatus?.ContainerID
}

async function currentTask(
  api: ApiClient,
  name: string,
  all: readonly TaskJson[],
): Promise<TaskJson | undefined> {
  const wanted = all.filter(({ DesiredState: state }) => state !== 'shutdown' && state !== 'remove')
  const present = wanted.filter(({ Status }) => Status?.State !== 'complete')
  const slots = [...new Map(present.map((task) => [task.Slot || task.NodeID, task])).values()]
  if (slots.length > 1) throw ambiguous(name, await slotNames(api, name, slots))
  // A slot has two tasks during an update, and while a new task waits for its predecessor to stop.
  const found =
    [
      wanted.filter(({ Status }) => Status?.State === 'running'),
      wanted.filter(isLive),
      all.filter(isLive).slice(0, 1),
      present.slice(0, 1),
    ].find((tasks) => tasks.length > 0) ?? all.slice(0, 1)
  const [first] = found
  if (found.length <= 1) return first
  throw ambiguous(
    name,
    found.map(({ ID }) => ID),
  )
}

/** Returns a name for each task that selects only that task. */
async function slotNames(
  api: ApiClient,
  name: string,
  tasks: readonly TaskJson[],
): Promise<readonly string[]> {
  const resolver = nameResolver(api, { isResolving: true })
  const names: string[] = []
  for (const { Slot, NodeID = '' } of tasks) {
    names.push(`${name}.${Slot || (await resolver.node(NodeID))}`)
  }
  // Several nodes can have the same host name.
  return new Set(names).size === names.length ? names : tasks.map(({ ID }) => ID)
}

function ambiguous(name: string, names: readonly string[]): CodedError {
  const list = names.toSorted().join(', ')
  return exitError(`${name} has ${names.length} tasks; specify one of them: ${list}`, 1)
}
