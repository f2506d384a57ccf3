// Resolves the name of a task, a slot or a service to one container, for `exec` and `port-forward`.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { containerNameLabel } from '../../../core/object/container-labels.ts'
import type { Labels } from '../../../core/object/meta.ts'
import type { ApiClient } from '../api.ts'
import type { TaskJson } from '../api-json.ts'
import { exitError } from '../command.ts'
import { ownContainer } from './own-tasks.ts'
import { isLive, slotTasks } from './slot-tasks.ts'
import { nameResolver, taskName } from './task-list.ts'

/**
 * Returns the ID or name of the container of the named task, which need not be healthy yet. The task
 * is absent on a worker, and for a `container_name`. `use` explains in an error why the task must be live.
 */
export async function findContainer(
  api: ApiClient,
  name: string,
  use: string,
): Promise<{ readonly id: string; readonly task?: TaskJson }> {
  let task: TaskJson | undefined
  try {
    task = await findTask(api, name)
  } catch (error) {
    const id = hasCode(error, 'unavailable') ? await ownContainer(api, name) : undefined
    if (id === undefined) throw error
    return { id }
  }
  if (task === undefined) return { id: await findNamedContainer(api, name) }
  if (!isLive(task)) {
    throw new CodedError(
      'failed-precondition',
      `task ${task.ID} is ${task.Status?.State}: ${use} a task that is starting or running`,
    )
  }
  // An older agent does not report the container's ID until the task is healthy.
  const id =
    task.Status?.ContainerStatus?.ContainerID ??
    `${await taskName(nameResolver(api, { isResolving: true }), task)}.${task.ID}`
  return { id, task }
}

/** Returns the ID of the container whose Compose file gives it this `container_name`. */
async function findNamedContainer(api: ApiClient, name: string): Promise<string> {
  try {
    const path = `/containers/${encodeURIComponent(name)}/json`
    const { Id, Config } = await api.get<{ Id: string; Config?: { Labels?: Labels } }>(path)
    if (Config?.Labels?.[containerNameLabel] === name) return Id
  } catch (error) {
    if (!hasCode(error, 'not-found')) throw error
  }
  const isService = await api.get(`/services/${encodeURIComponent(name)}`).then(
    () => true,
    () => false,
  )
  const hint = isService ? '; the service is stopped, or has no task yet' : ''
  throw exitError(`no such task or slot: ${name}${hint}`, 1)
}

/** Finds a task by its ID, its slot or its service. Throws if the name matches several tasks. */
export async function findTask(api: ApiClient, name: string): Promise<TaskJson | undefined> {
  try {
    return await api.get<TaskJson>(`/tasks/${encodeURIComponent(name)}`)
  } catch (error) {
    if (!hasCode(error, 'not-found')) throw error
  }
  const all = await slotTasks(api, name)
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
