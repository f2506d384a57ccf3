// Finds data that a task has left behind or will lose: a local bind directory on the task's earlier
// node (core/control/bind-origins.ts), and an anonymous volume in place of a mount
// (core/spec/image-volumes.ts). Each kind is reported at most once per service.

import type { NodeId } from '../base/id.ts'
import { shellWord } from '../base/shell-word.ts'
import { nodeName } from '../object/node.ts'
import type { Service } from '../object/service.ts'
import { isEnded, isWanted, slotName, type Task } from '../object/task.ts'
import type { BindOrigin } from '../object/task-storage.ts'
import { pinLabel } from '../object/volume.ts'
import {
  adviseUnkept,
  describeUnkept,
  isMovedOnRestart,
  type UnkeptVolume,
  unkeptVolumesOf,
} from '../spec/image-volumes.ts'
import type { View } from '../store/view.ts'
import type { FoundCondition } from './condition.ts'
import { formatCount } from './wording.ts'

export function findStorageConditions(view: View): readonly FoundCondition[] {
  return view.all('service').flatMap((service) => {
    if (service.spec.task.container.mounts === undefined) return []
    const tasks = view
      .tasksOfService(service.id)
      .filter(isCurrent)
      .sort((a, b) => a.slot - b.slot || (a.id < b.id ? -1 : 1))
    return [...movedTasks(view, service, tasks), ...anonymousData(view, service, tasks)]
  })
}

/** Returns the warning that `service ps` shows for a running task, if there is one. */
export function storageWarning(view: View, task: Task): string | undefined {
  const service = isCurrent(task) ? view.get('service', task.serviceId) : undefined
  if (service === undefined) return undefined
  const [origin] = leftOrigins(service, task)
  if (origin !== undefined) {
    return `data left on ${nameOf(view, origin.nodeId)}: the task has moved, and the earlier contents of ${origin.source} are not on this node. ${adviseMoved(view, service, { task, origin })}`
  }
  const [unkept] = unkeptVolumesOf(task)
  if (unkept === undefined) return undefined
  const { problem, help } = explainUnkept(view, task, unkept)
  return `data is not kept: ${problem}. ${help}`
}

function isCurrent(task: Task): boolean {
  return task.status.storage !== undefined && isWanted(task) && !isEnded(task.status.state)
}

/** Returns the task's local bind mounts whose earlier data is on another node. */
function leftOrigins({ bindOrigins = [] }: Service, task: Task): readonly BindOrigin[] {
  const { localBinds = [] } = task.status.storage ?? {}
  return bindOrigins.filter(
    ({ slot, source, nodeId }) =>
      slot === task.slot && nodeId !== task.nodeId && localBinds.includes(source),
  )
}

function movedTasks(view: View, service: Service, tasks: readonly Task[]): FoundCondition[] {
  const moved = tasks.filter((task) => leftOrigins(service, task).length > 0)
  const [task] = moved
  const [origin, ...more] = task === undefined ? [] : leftOrigins(service, task)
  if (task === undefined || origin === undefined) return []
  const [subject, there] = [slotName(task), nameOf(view, origin.nodeId)]
  const paths = [origin, ...more.filter(({ nodeId }) => nodeId === origin.nodeId)]
  const others =
    moved.length === 1 ? '' : ` The same applies to ${formatCount(moved.length - 1, 'more task')}.`
  return [
    {
      id: `volume:moved:${service.id}`,
      kind: 'volume',
      subject,
      serviceId: service.id,
      title: `${subject} has left its data on ${there}`,
      message: `${subject} has moved to ${nameOf(view, task.nodeId)}, but the data that it wrote to ${paths.map(({ source }) => source).join(', ')} is still on ${there}.${others}`,
      sinceMs: task.createdAtMs,
      isUrgent: false,
      follows: [],
      help: adviseMoved(view, service, { task, origin }),
    },
  ]
}

function adviseMoved(
  view: View,
  { spec: { name, mode } }: Service,
  { task, origin }: { readonly task: Task; readonly origin: BindOrigin },
): string {
  const [here, there] = [nameOf(view, task.nodeId), nameOf(view, origin.nodeId)]
  const update = (flags: string): string => `"agent service update ${flags} ${name}"`
  // A constraint applies to all replicas, so it cannot move one of several replicas back.
  const isSingle = mode.type === 'replicated' && mode.replicas === 1
  const back =
    isSingle && view.get('node', origin.nodeId) !== undefined
      ? `To return to the earlier data, run ${update(`--constraint-add ${shellWord(`node.hostname==${there}`)}`)}; newer data stays on ${here}. `
      : ''
  return `${back}To stay on ${here}, copy the data that you need from ${there} and run ${update(`--label-add ${pinLabel}=true`)}. If the data does not have to follow the task, set that label to false. Each of these steps ends this report.`
}

/** Explains what happens to the data in a task's anonymous volume, and how to keep that data. */
function explainUnkept(
  view: View,
  task: Task,
  unkept: UnkeptVolume & { readonly name: string },
): { readonly problem: string; readonly help: string } {
  if (unkept.type === 'nested' && isMovedOnRestart(view.get('node', task.nodeId ?? ''), unkept)) {
    const { source } = unkept.mount
    return {
      problem: `an older version of Skep has stored ${unkept.path} in an anonymous volume instead of volume ${source}, so the data is lost if the service is removed or scaled down`,
      help: `The data is moved into volume ${source} when the task is replaced. To replace it now, run "agent service update --force ${task.serviceName}".`,
    }
  }
  return {
    problem: describeUnkept(unkept),
    help: `Before you change the service, copy the current data from volume ${unkept.name} on ${nameOf(view, task.nodeId)}. ${adviseUnkept(unkept)}`,
  }
}

/** A database without any volume may be a deliberate choice, so only `service ps` mentions it. */
function anonymousData(view: View, service: Service, tasks: readonly Task[]): FoundCondition[] {
  for (const task of tasks) {
    const unkept = unkeptVolumesOf(task).find(({ type }) => type !== 'unmounted')
    if (unkept === undefined) continue
    const subject = service.spec.name
    const { problem, help } = explainUnkept(view, task, unkept)
    return [
      {
        id: `volume:anonymous:${service.id}`,
        kind: 'volume',
        subject,
        serviceId: service.id,
        title: `${subject} does not keep its data in ${unkept.path}`,
        message: `${subject} does not keep its data: ${problem}.`,
        sinceMs: task.createdAtMs,
        isUrgent: false,
        follows: [],
        help,
      },
    ]
  }
  return []
}

function nameOf(view: View, nodeId: NodeId | undefined): string {
  const node = view.get('node', nodeId ?? '')
  return node === undefined ? `node ${nodeId} (removed)` : nodeName(node)
}
