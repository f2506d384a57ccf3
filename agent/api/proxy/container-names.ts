// Lets clients address a task's container by the `container_name` of its Compose file. The engine
// knows the container only by the task's name, because two tasks of a replica can exist together.

import type { IncomingMessage } from 'node:http'
import { CodedError } from '../../../core/base/error.ts'
import { containerNameLabel } from '../../../core/object/container-labels.ts'
import { isStarted, slotName, type Task, taskName } from '../../../core/object/task.ts'
import type { ApiContext } from '../cluster-context.ts'
import { isKnown, taskOfContainer } from './remote-containers.ts'

const containerUrl = /^((?:\/v[\d.]+)?\/containers\/)([\w.-]+)(\/.*)$/
const containerId = /^[0-9a-f]{64}$/

/**
 * Replaces a `container_name` in the request's URL with the name of the task. The name or ID of a
 * container takes precedence. A worker finds only its own tasks. Throws `conflict`.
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
  const named = (view?.all('task') ?? backend.own().tasks).filter(
    ({ spec }) => spec.container.labels?.[containerNameLabel] === name,
  )
  if (named.length === 0 || (view && taskOfContainer(view, name))) return
  if (await isKnown(engine, name)) return
  const task = chooseTask(name, named)
  if (task !== undefined) request.url = `${start}${taskName(task)}${rest}`
}

/** Returns the newest task that has started, or else the newest task that has had a container. */
export function chooseTask(name: string, named: readonly Task[]): Task | undefined {
  const started = named.filter(isStarted)
  const slots = [...new Set(started.map(slotName))].sort()
  if (slots.length > 1) {
    throw new CodedError(
      'conflict',
      `the container name ${name} belongs to ${slots.join(' and ')}: use the name or ID of one container instead`,
    )
  }
  const tasks = started.length > 0 ? started : named.filter(({ status }) => status.container)
  return tasks.toSorted((a, b) => b.createdAtMs - a.createdAtMs)[0]
}
