// Lets clients address a task's container by the `container_name` of its Compose file. The engine
// knows the container only by the task's name, because two tasks of a replica can exist together.

import type { IncomingMessage } from 'node:http'
import { text } from '../../../core/base/loose-json.ts'
import { matchId } from '../../../core/object/name-meaning.ts'
import { taskName } from '../../../core/object/task.ts'
import {
  overruledError,
  type Rival,
  rivalsAmongTasks,
  rivalsInCluster,
  taskOfContainerName,
  withContainerName,
} from '../../../core/store/container-names.ts'
import type { ApiContext } from '../cluster-context.ts'
import { inspectLocal } from './remote-containers.ts'

const containerUrl = /^((?:\/v[\d.]+)?\/containers\/)([\w.-]+)(\/.*)$/
/** The ID of a container that has been removed must not lead to another container either. */
const containerId = /^(?:[0-9a-f]{12}|[0-9a-f]{64})$/

/**
 * Replaces a `container_name` in the request's URL with the name of the task. A worker finds only its
 * own tasks. Throws `conflict` if the name is ambiguous, and `not-found` if it means another object.
 */
export async function resolveContainerName(
  { backend, engine }: ApiContext,
  request: IncomingMessage,
): Promise<void> {
  const [, start, name, rest] = containerUrl.exec(request.url ?? '') ?? []
  if (name === undefined || containerId.test(name)) return
  const { isManager, state } = backend.state()
  if (state !== 'active') return
  const view = isManager ? backend.stale().view : undefined
  const tasks = view?.all('task') ?? backend.own().tasks
  const named = withContainerName(tasks, name)
  if (named.length === 0) return
  const { Id, Name } = (await inspectLocal(engine, name)) ?? {}
  const reference = text(Name).slice(1)
  // These routes ask for a container, so a service of the same name does not compete with its real name.
  if (reference === name) return
  const match = matchId(name, text(Id))
  const local: readonly Rival[] =
    match === undefined ? [] : [{ match, title: 'the ID', reference, isContainer: true }]
  const rivals = view ? rivalsInCluster(view, name, named) : rivalsAmongTasks(tasks, name)
  const task = taskOfContainerName(name, named, [...local, ...rivals])
  if (task === undefined) return
  if (!isManager && (await backend.isNameTaken(name))) {
    throw overruledError(name, 'another object of the cluster', [task])
  }
  // A client may have renamed the container.
  const own = backend
    .localTasks()
    ?.running()
    .find((each) => each.task.id === task.id)
  request.url = `${start}${own?.container.id ?? taskName(task)}${rest}`
}
