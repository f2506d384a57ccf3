// Keeps clients of the socket from giving a task a second container, on both runtimes. Only the worker
// starts a task's container. Requests for other containers go to the engine unchanged.
//
//   restart          the worker restarts the running container of the replica
//   stop, rm -f      the engine ends the container, and the task is replaced without a backoff
//   kill             the same with the container's stop signal; another fatal signal counts as a crash
//   start            waits for the running container of the replica, and starts nothing
//   create, update   a task's labels, and a restart policy for a task's container, are refused

import { CodedError } from '../../../core/base/error.ts'
import { asId, type TaskId } from '../../../core/base/id.ts'
import { type JsonRecord, list, record, text, texts } from '../../../core/base/loose-json.ts'
import { shellWord } from '../../../core/base/shell-word.ts'
import { dayMs } from '../../../core/base/time.ts'
import type { Labels } from '../../../core/object/meta.ts'
import { isEnded, isWanted, type Task } from '../../../core/object/task.ts'
import { unnamedPattern } from '../../../core/object/volume/volume.ts'
import { decideRestart } from '../../../core/schedule/restart-policy.ts'
import { changeAdvice, restartCommand } from '../../../core/spec/service-advice.ts'
import { systemClock } from '../../base/clock.ts'
import { nodeLabel, serviceNameLabel, taskLabel } from '../../containers/labels.ts'
import { parseSignal } from '../../containers/runtime/signals.ts'
import type { TaskControl } from '../../containers/task-control.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { isOn, readJsonBytes, sendNothing } from '../http/request-context.ts'
import { pathOf, splitVersion } from '../http/version.ts'
import { resolveContainerName } from './container-names.ts'
import { engineErrorOf, parseObject } from './engine.ts'
import { passThrough } from './pass-through.ts'

/** A container that has the labels of one of this node's tasks. */
interface LabelledContainer {
  readonly id: string
  readonly taskId: TaskId
  readonly labels: Labels
  readonly json: JsonRecord
  readonly control: TaskControl
  /** Undefined if the container is only a copy, or if the node no longer has the task. */
  readonly task: Task | undefined
}

/** How long a client waits for a replacement, which may also be delayed or go to another node. */
const replacementMsMax = 15_000
const pollMs = 100

/** POST /containers/{id}/start */
export async function startContainer(call: ClusterRequestContext): Promise<void> {
  const found = await findLabelled(call)
  if (found === undefined || isHarmlessCopy(found)) return forward(call)
  await awaitReplica(call, found)
  if (isRunning(found.json)) call.response.writeHead(304).end()
  else sendNothing(call, 204)
}

/** POST /containers/{id}/restart continues without its client, which may run in that container. */
export async function restartContainer(call: ClusterRequestContext): Promise<void> {
  const found = await findLabelled(call)
  if (found === undefined || isHarmlessCopy(found)) return forward(call)
  const live = await findLive(call, found)
  const stop = async (signal: AbortSignal): Promise<void> => {
    const answer = await call.api.engine.json(
      { version: call.version, signal },
      { method: 'POST', path: `/containers/${live?.id}/stop?${call.query}`, timeoutMs: dayMs },
    )
    if (answer.status >= 400) throw engineErrorOf(answer)
  }
  const isRestarted = live !== undefined && (await found.control.restart(live.taskId, stop))
  if (!isRestarted) await awaitReplica(call, found)
  sendNothing(call, 204)
}

/** POST /containers/{id}/stop */
export async function stopContainer(call: ClusterRequestContext): Promise<void> {
  await forwardStop(call, await findLabelled(call))
}

/** POST /containers/{id}/kill. Updaters such as Watchtower stop a container in this way. */
export async function killContainer(call: ClusterRequestContext): Promise<void> {
  const found = await findLabelled(call)
  const stopSignal = text(record(found?.json['Config'])['StopSignal']) || 'TERM'
  const isStop = found && parseSignal(call.query.get('signal') ?? '') === parseSignal(stopSignal)
  await forwardStop(call, isStop ? found : undefined)
}

/** DELETE /containers/{id} */
export async function removeContainer(call: ClusterRequestContext): Promise<void> {
  await forwardStop(call, isOn(call, 'force') ? await findLabelled(call) : undefined)
}

/** POST /containers/{id}/update */
export async function updateContainer(call: ClusterRequestContext): Promise<void> {
  const found = await findLabelled(call)
  if (found?.task === undefined) return forward(call)
  const body = await readJsonBytes(call)
  const policy = text(record(parseObject(body.toString('utf8'))?.['RestartPolicy'])['Name'])
  if (policy === '' || policy === 'no') return forward(call, body)
  throw new CodedError(
    'conflict',
    `a task's container cannot have the restart policy ${policy}, because it would then run beside the task's replacement; instead, ${changeAdvice(found.task, { flags: '--restart-condition any', edit: 'set "restart: always"' })}`,
  )
}

/** Throws `conflict` if a new container would have the labels of one of this node's tasks. */
export function refuseTaskLabels(call: ClusterRequestContext, labels: Labels): void {
  if (hasTaskLabels(call, labels)) throw copyError(labels)
}

function copyError(labels: Labels): CodedError {
  const name = shellWord(labels[serviceNameLabel] ?? 'SERVICE')
  const update = changeAdvice({ name, labels }, { flags: '--image IMAGE', edit: 'set it' })
  return new CodedError(
    'conflict',
    `this container has the labels of a task of service ${name}, and could corrupt that task's data as a second writer; Skep replaces the containers of a service itself, so run "${restartCommand({ name, labels })}"; for a new image, ${update}`,
  )
}

function hasTaskLabels({ api }: ClusterRequestContext, labels: Labels): boolean {
  const { nodeId } = api.backend.state()
  return nodeId !== undefined && labels[nodeLabel] === nodeId && Boolean(labels[taskLabel])
}

async function findLabelled(call: ClusterRequestContext): Promise<LabelledContainer | undefined> {
  await resolveContainerName(call.api, call.request)
  const control = call.api.backend.localTasks()
  if (control === undefined) return undefined
  const [, , reference = ''] = pathOf(splitVersion(call.request.url ?? '/').rest).split('/')
  const json = await inspect(call, reference)
  const labels = texts(record(json['Config'])['Labels'])
  if (!hasTaskLabels(call, labels)) return undefined
  const [id, taskId] = [text(json['Id']), asId<TaskId>(labels[taskLabel] ?? '')]
  const task = control
    .tasks()
    .find((each) => each.id === taskId && (each.status.container?.id ?? id) === id)
  return { id, taskId, labels, json, control, task }
}

/** Returns an empty record for a missing container, which the forwarded request then reports. */
async function inspect(call: ClusterRequestContext, reference: string): Promise<JsonRecord> {
  const path = `/containers/${reference}/json`
  const answer = await call.api.engine.json({}, { path })
  if (answer.status >= 500) throw engineErrorOf(answer)
  return answer.status === 200 ? record(answer.json) : {}
}

function isRunning(json: JsonRecord): boolean {
  return record(json['State'])['Running'] === true
}

/** A container also inherits a task's labels from an image that `docker commit` has made. */
function isHarmlessCopy({ task, taskId, json }: LabelledContainer): boolean {
  if (task !== undefined || text(json['Name']).endsWith(taskId)) return false
  return list(json['Mounts'])
    .map(record)
    .every(({ RW, Name }) => RW !== true || unnamedPattern.test(text(Name)))
}

function isOfReplica(task: Task, other: Task | undefined): boolean {
  return isWanted(task) && task.serviceId === other?.serviceId && task.slot === other.slot
}

/** Returns the replica's running container. The engine knows of an exit before the worker does. */
async function findLive(
  call: ClusterRequestContext,
  { control, task, labels }: LabelledContainer,
): Promise<Pick<LabelledContainer, 'id' | 'taskId'> | undefined> {
  if (!control.hasAdopted)
    throw new CodedError('unavailable', 'the agent has not listed its containers yet; try again')
  if (task === undefined) throw copyError(labels)
  const all = control.running().filter((each) => isOfReplica(each.task, task))
  const live = all.find((each) => each.task.id === task.id) ?? all[0]
  if (live === undefined || !isRunning(await inspect(call, live.container.id))) return undefined
  return { id: live.container.id, taskId: live.task.id }
}

/** Waits until the replica runs on this node. Throws `conflict` if no task will take its place. */
async function awaitReplica(call: ClusterRequestContext, found: LabelledContainer): Promise<void> {
  const endMs = systemClock.steadyMs() + replacementMsMax
  while ((await findLive(call, found)) === undefined) {
    const tasks = found.control.tasks()
    const own = tasks.find(({ id }) => id === found.taskId)
    const next = tasks.find((each) => isOfReplica(each, found.task) && !isEnded(each.status.state))
    const service = found.task?.serviceName
    if (next === undefined && own !== undefined && !decideRestart(own, own.status.atMs).isAllowed) {
      throw new CodedError(
        'conflict',
        `the task of this container has ended, and service ${service} does not restart it; to start a new task, run "${restartCommand(own)}"`,
      )
    }
    if (systemClock.steadyMs() >= endMs) {
      const reason = next?.status.error
      if (reason === undefined) return
      throw new CodedError('conflict', `the next task of ${service} has not started: ${reason}`)
    }
    await systemClock.sleep(pollMs, call.signal)
  }
}

async function forwardStop(
  call: ClusterRequestContext,
  found: LabelledContainer | undefined,
): Promise<void> {
  if (found?.task === undefined) return forward(call)
  found.control.expectStop(found.taskId, true)
  await forward(call)
  if (call.response.statusCode >= 400) found.control.expectStop(found.taskId, false)
}

function forward({ api, request, response }: ClusterRequestContext, body?: Buffer): Promise<void> {
  return passThrough(api.engine, request, response, body)
}
