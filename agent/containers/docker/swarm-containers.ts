// Delays a task while a Docker Swarm container on the same engine uses the task's volumes or host
// ports. This happens when a user migrates the same stacks from Swarm. Waiting ensures that two
// databases never write to one volume, and that the host port is free when the task starts.

import { CodedError } from '../../../core/base/error.ts'
import { list, number, record, text, texts } from '../../../core/base/loose-json.ts'
import type { Task } from '../../../core/object/task.ts'
import type { Clock } from '../../base/clock.ts'
import { nodeLabel, taskLabel } from '../labels.ts'
import type { DockerClient } from './docker-client.ts'

/**
 * How long a task waits for a Docker Swarm container to release a volume or port before the task
 * reports a conflict. The containers of a removed Swarm service normally exit much sooner.
 */
const waitMsMax = 60_000
const lookMs = 250

/**
 * Returns the resources that the task needs exclusively, such as "volume shop_data" and "port
 * 80/tcp".
 */
function needsOf(task: Task): ReadonlySet<string> {
  const volumes = (task.spec.container.mounts ?? []).flatMap(({ type, source, readOnly }) =>
    type === 'volume' && source !== undefined && readOnly !== true ? [`volume ${source}`] : [],
  )
  const ports = task.ports.flatMap(({ publishMode, publishedPort, protocol }) =>
    publishMode === 'host' && publishedPort !== undefined
      ? [`port ${publishedPort}/${protocol}`]
      : [],
  )
  return new Set([...volumes, ...ports])
}

/**
 * Waits until no Swarm container uses a resource that the task needs. After one minute, throws
 * `failed-precondition` with the name of the container.
 */
export async function awaitSwarmContainers(
  task: Task,
  options: { readonly client: DockerClient; readonly clock: Clock; readonly signal: AbortSignal },
): Promise<void> {
  const { client, clock, signal } = options
  const needs = needsOf(task)
  if (needs.size === 0) return
  const filters = { label: [taskLabel], status: ['running', 'paused'] }
  const deadlineMs = clock.steadyMs() + waitMsMax
  for (;;) {
    const request = { method: 'GET', path: '/containers/json', query: { filters } } as const
    const found = list(await client.call(request, signal)).flatMap((each) => heldBy(each, needs))
    const [first] = found
    if (first === undefined) return
    if (clock.steadyMs() > deadlineMs) {
      throw new CodedError(
        'failed-precondition',
        `${first.what} is in use by ${first.container} of the Docker Swarm on this node; stop its service in Swarm with "docker service scale SERVICE=0" or "docker service rm"`,
      )
    }
    await clock.sleep(lookMs, signal)
  }
}

function heldBy(
  answer: unknown,
  needs: ReadonlySet<string>,
): readonly { readonly what: string; readonly container: string }[] {
  const container = record(answer)
  if (Object.hasOwn(texts(container['Labels']), nodeLabel)) return []
  const volumes = list(container['Mounts']).map(record)
  const ports = list(container['Ports']).map(record)
  const held = [
    ...volumes.filter(({ RW }) => RW !== false).map(({ Name }) => `volume ${text(Name)}`),
    ...ports.map(({ PublicPort, Type }) => `port ${number(PublicPort)}/${text(Type)}`),
  ]
  const name = text(list(container['Names'])[0]).replace(/^\//, '')
  return held.filter((what) => needs.has(what)).map((what) => ({ what, container: name }))
}
