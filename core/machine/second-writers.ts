// Judges the containers that run on a node, and decides whether a task may start beside them. The
// leader has compared the names of volumes and paths. Only the node sees that two names lead to the same
// directory, and that a client has started a container through the engine's own socket.

import { defined } from '../base/defined.ts'
import type { TaskId } from '../base/id.ts'
import { memoized } from '../base/maps.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { isOneOff } from '../object/one-off.ts'
import { type Task, taskName } from '../object/task.ts'
import { type TaskWait, writerWait } from '../object/task-wait.ts'
import type { SecondWriter } from '../object/volume/second-writer.ts'
import {
  claimsOf,
  describeVolume,
  isSoleWriter,
  sharedVolumesLabel,
} from '../object/volume/volume.ts'
import { isSameProject, mayBeSameProject, type WriterSpec } from '../spec/aliased-writers.ts'
import { imageName, parseImage } from '../spec/image.ts'
import { isRunning, mustEnd, type TaskDriver } from './task-driver.ts'

/** A writable mount of data. */
export interface DataWrite {
  /** The name of a volume, or a clean host path. */
  readonly source: string
  /** The identity of the directory (agent/base/data-place.ts), if it is known. */
  readonly place: string | undefined
}

export interface RunningContainer {
  readonly id: string
  readonly name: string
  /** The task and the service that the container's labels name. */
  readonly taskId: TaskId | undefined
  readonly serviceName: string
  readonly image: string
  readonly command: string
  readonly writes: readonly DataWrite[]
}

export type Drivers = ReadonlyMap<TaskId, TaskDriver>

/** Reports whether the container has a task's labels, although the worker is not running it. */
export function isStray(
  { id, taskId }: Pick<RunningContainer, 'id' | 'taskId'>,
  drivers: Drivers,
): boolean {
  if (!taskId) return false
  const driver = drivers.get(taskId)
  if (driver === undefined) return true
  if (driver.started === undefined) return driver.operation !== 'start'
  return driver.started.container.id !== id || !isRunning(driver)
}

/**
 * Reports whether a stray container may be stopped. A task of its service must be taking its place on
 * this node, because the stray could otherwise be the only instance. The stray must also be an old
 * task's container or write to that task's data, because a user's own container can inherit the labels
 * from an image. Stopping deletes nothing.
 */
export function isSuperseded(stray: RunningContainer, drivers: Drivers): boolean {
  return [...drivers.values()]
    .filter((driver) => !mustEnd(driver) && (isRunning(driver) || driver.operation === 'start'))
    .some(({ task }) => strayWait(task, stray, drivers) !== undefined)
}

/** Returns the wait for a stray container that has the task's replica or writes to the task's data. */
export function strayWait(
  task: Task,
  stray: RunningContainer,
  drivers: Drivers,
): TaskWait | undefined {
  if (stray.serviceName !== task.serviceName) return undefined
  const own = stray.taskId && drivers.get(stray.taskId)
  if (own && own.task.slot === task.slot && stray.name === taskName(own.task))
    return { type: 'stop', task: stray.name, reason: 'was started outside Skep' }
  if (isSharing(task)) return undefined
  const { mounts = [] } = task.spec.container
  const names = new Set([
    ...mounts.map(({ source }) => source),
    ...claimsOf(task).map(({ name }) => name),
  ])
  const write = stray.writes.find(({ source }) => names.has(source))
  return write && writerWait(stray.name, write.source)
}

/** Reports whether `rivalWait` could return a wait. Otherwise, no directory needs to be looked up. */
export function mayBeRival(task: Task, other: TaskDriver): boolean {
  if (other.task.id === task.id || isSharing(task)) return false
  return isPredecessor(task, other) || mayBeOfProject(task, other.task)
}

/** The names by which two tasks reach one directory. */
export interface Meeting {
  readonly source: string
  readonly otherSource: string
  /** True if `otherSource` no longer leads to the directory. */
  readonly isMoved: boolean
}

/** Returns the wait for another task that writes to the same directory, unless that is intended. */
export function rivalWait(task: Task, other: TaskDriver, meeting: Meeting): TaskWait | undefined {
  const { source, otherSource } = meeting
  const isAlias = source !== otherSource
  const isProject = isOfProject(task, other.task, meeting)
  if ((isAlias && isPredecessor(task, other)) || (isProject && mustEnd(other)))
    return writerWait(taskName(other.task), source)
  // The leader has accepted any sharing under the same name.
  if (!isProject || !isAlias) return undefined
  const stack = other.task.serviceLabels[namespaceLabel]
  const reason = `because that service already writes to ${describeVolume(source)} under the name ${otherSource}, and a second writer could corrupt the data; run "agent stack rm ${stack}", which keeps the data`
  return { type: 'removal', service: other.task.serviceName, reason }
}

/** A replica's older task is not a predecessor until it must end, because it may wait for this one. */
function isPredecessor(task: Task, other: TaskDriver): boolean {
  return mustEnd(other) && isSoleWriter(task)
}

function mayBeOfProject(task: Task, other: Task): boolean {
  const [stack, otherStack] = [task, other].map((each) => each.serviceLabels[namespaceLabel])
  if (stack === undefined || otherStack === undefined || stack === otherStack) return false
  if (isSharing(task) || isSharing(other)) return false
  if (isOneOff(task.serviceLabels) || other.jobIteration !== undefined) return false
  return mayBeSameProject(specOf(task), specOf(other))
}

function isOfProject(task: Task, other: Task, { source, otherSource, isMoved }: Meeting): boolean {
  const [own, others] = [
    { spec: specOf(task), source },
    { spec: specOf(other), source: otherSource },
  ]
  return mayBeOfProject(task, other) && isSameProject(own, others, { isMoved })
}

const specOf = memoized(
  ({ serviceName, serviceLabels, spec }: Task): WriterSpec => ({
    name: serviceName,
    labels: serviceLabels,
    task: spec,
  }),
)

function isSharing({ serviceLabels }: Task): boolean {
  return serviceLabels[sharedVolumesLabel] === 'true'
}

export interface FoundWriter {
  readonly container: RunningContainer
  readonly report: SecondWriter
  /** True if a task's container is writing to the same data now. */
  readonly isBesideTask: boolean
}

/** Finds the containers that the node must report. */
export function findSecondWriters(
  containers: readonly RunningContainer[],
  drivers: Drivers,
): readonly FoundWriter[] {
  const taskOf = (container: RunningContainer): Task | undefined =>
    container.taskId && !isStray(container, drivers)
      ? drivers.get(container.taskId)?.task
      : undefined
  const keyOf = ({ place, source }: DataWrite): string => place ?? source
  const held = containers.flatMap((holder) => {
    const task = taskOf(holder)
    return task && !isSharing(task) ? holder.writes.map((write) => ({ holder, task, write })) : []
  })
  const holders = Map.groupBy(held, ({ write }) => keyOf(write))
  return containers.flatMap((container): FoundWriter | readonly [] => {
    const { name, serviceName, writes } = container
    const met = writes.flatMap(
      (own) => holders.get(keyOf(own))?.map((each) => ({ ...each, own })) ?? [],
    )
    if (isStray(container, drivers)) {
      const shared = met.find(({ task }) => task.serviceName === serviceName)
      const data = (shared?.write ?? writes[0])?.source
      const report: SecondWriter = {
        type: 'stray',
        name,
        service: serviceName,
        ...defined({ data }),
      }
      return { container, report, isBesideTask: shared !== undefined }
    }
    const ownTask = taskOf(container)
    const found = met.find(({ holder, task, write, own }) => {
      if (ownTask === undefined) return isSoleWriter(task) && isSameCommand(container, holder)
      const meeting = { source: own.source, otherSource: write.source, isMoved: false }
      // The order of the names reports each pair once, and skips sharing under one name.
      return own.source > write.source && isOfProject(ownTask, task, meeting)
    })
    if (found === undefined) return []
    const report: SecondWriter = {
      type: ownTask ? 'project' : 'foreign',
      name: ownTask?.serviceName ?? name,
      service: found.task.serviceName,
      data: found.write.source,
    }
    return { container, report, isBesideTask: true }
  })
}

/** Leaves out the containers that have neither the labels nor the image of a task. */
export function possibleWriters<T extends Pick<RunningContainer, 'taskId' | 'image'>>(
  containers: readonly T[],
): readonly T[] {
  const images = new Set(containers.filter(({ taskId }) => taskId).map(imageNameOf))
  return containers.filter((each) => images.has(imageNameOf(each)))
}

function imageNameOf({ image }: Pick<RunningContainer, 'image'>): string {
  const parsed = parseImage(image)
  return parsed === undefined ? image : imageName(parsed)
}

/** A backup tool or a shell has another image or command. A second server differs only in its options. */
function isSameCommand(a: RunningContainer, b: RunningContainer): boolean {
  const addsOptions = (one: string, other: string): boolean => `${one} -`.startsWith(`${other} -`)
  const isShell = ({ command }: RunningContainer): boolean => /(^|[ /])(ba)?sh$/.test(command)
  if (imageNameOf(a) !== imageNameOf(b) || isShell(a) || isShell(b)) return false
  return addsOptions(a.command, b.command) || addsOptions(b.command, a.command)
}
