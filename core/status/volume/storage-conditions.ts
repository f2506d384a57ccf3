// Finds data that a task has left behind or will lose: a local bind directory on the task's earlier
// node (core/control/volume/bind-origins.ts), and an anonymous volume in place of a mount
// (core/spec/image-volumes.ts). Each kind is reported at most once per service.

import type { NodeId } from '../../base/id.ts'
import { shellWord } from '../../base/shell-word.ts'
import { nodeName } from '../../object/node.ts'
import type { Service } from '../../object/service.ts'
import { isEnded, isWanted, slotName, type Task } from '../../object/task.ts'
import { pinLabel } from '../../object/volume/volume.ts'
import { outsideDataOf } from '../../schedule/outside-data.ts'
import { matchesNode, parseConstraints, satisfiesAll } from '../../spec/constraint.ts'
import {
  adviseUnkept,
  describeUnkept,
  deservesWarning,
  isMovedOnRestart,
  type UnkeptVolume,
  unkeptVolumesOf,
} from '../../spec/image-volumes.ts'
import { changeAdvice, restartCommand } from '../../spec/service-advice.ts'
import { constraintFor } from '../../spec/trusted-nodes.ts'
import type { View } from '../../store/view.ts'
import { checkEach, describeService } from '../check.ts'
import { formatChoices } from '../choices.ts'
import type { FoundCondition, StatusContext } from '../condition.ts'
import { watchedServices } from '../watched-services.ts'
import { formatCount } from '../wording.ts'

/** A problem that ends while its alert is still being gathered (core/alert/rules.ts) is never sent. */
const reportedMsMin = 20_000

export function findStorageConditions(
  view: View,
  context: StatusContext,
): readonly FoundCondition[] {
  return checkEach(watchedServices(view), { context, describe: describeService }, (service) => {
    if (service.spec.task.container.mounts === undefined) return []
    const tasks = view
      .tasksOfService(service.id)
      .filter(isCurrent)
      .sort((a, b) => a.slot - b.slot || (a.id < b.id ? -1 : 1))
    return [
      ...movedTasks(view, service, tasks),
      ...anonymousData(view, service, [...tasks, ...undoneTasks(view, service, context)]),
    ]
  })
}

/** Returns the warning that `service ps` shows for a running task, if there is one. */
export function storageWarning(view: View, task: Task): string | undefined {
  const service = isCurrent(task) ? view.get('service', task.serviceId) : undefined
  if (service === undefined) return undefined
  const left = findLeftData(view, service, task)
  if (left !== undefined) {
    return `data left on ${namesOf(view, left)}: the task has moved away from the data that it wrote to ${left.sources.join(', ')}. ${adviseMoved(view, service, { task, left })}`
  }
  const unkept = unkeptVolumesOf(task).find((each) => deservesWarning(each, service.spec))
  if (unkept === undefined) return undefined
  const { problem, help } = explainUnkept(view, task, unkept)
  return `data is not kept: ${problem}. ${help}`
}

function isCurrent(task: Task): boolean {
  return task.status.storage !== undefined && isWanted(task) && !isEnded(task.status.state)
}

/** The data that a task has left on other nodes. */
interface LeftData {
  readonly sources: readonly string[]
  /** The nodes that have the data, starting with the oldest data. */
  readonly nodeIds: readonly NodeId[]
  /** True if the task is back on the node that has its oldest data. */
  readonly hasReturned: boolean
}

function findLeftData(view: View, { bindOrigins = [] }: Service, task: Task): LeftData | undefined {
  const { localBinds = [] } = task.status.storage ?? {}
  const own = bindOrigins.filter(
    ({ slot, source }) => slot === task.slot && localBinds.includes(source),
  )
  const hasReturned = own[0]?.nodeId === task.nodeId
  // A user who has brought the task back with a constraint has chosen the oldest data.
  const isRuledOut = (nodeId: NodeId): boolean => {
    const node = view.get('node', nodeId)
    const constraints = parseConstraints(task.spec.placement?.constraints ?? [])
    return hasReturned && (node === undefined || !matchesNode(constraints, node))
  }
  const left = own.filter(({ nodeId }) => nodeId !== task.nodeId && !isRuledOut(nodeId))
  if (left.length === 0) return undefined
  return {
    sources: [...new Set(left.map(({ source }) => source))],
    nodeIds: [...new Set(left.map(({ nodeId }) => nodeId))],
    hasReturned,
  }
}

function movedTasks(view: View, service: Service, tasks: readonly Task[]): FoundCondition[] {
  const [first, ...more] = tasks.flatMap((task) => {
    const left = findLeftData(view, service, task)
    return left === undefined ? [] : [{ task, left }]
  })
  if (first === undefined) return []
  const { task, left } = first
  const [subject, there] = [slotName(task), namesOf(view, left)]
  const others =
    more.length === 0 ? '' : ` The same applies to ${formatCount(more.length, 'more task')}.`
  return [
    {
      id: `volume:moved:${service.id}`,
      kind: 'volume',
      subject,
      serviceId: service.id,
      title: `${subject} has left data on ${there}`,
      message: `${subject} has moved to ${nameOf(view, task.nodeId)}, but the data that it wrote to ${left.sources.join(', ')} is still on ${there}.${others}`,
      sinceMs: task.createdAtMs,
      isUrgent: false,
      follows: [],
      help: adviseMoved(view, service, first),
    },
  ]
}

function adviseMoved(
  view: View,
  { spec }: Service,
  { task, left }: { readonly task: Task; readonly left: LeftData },
): string {
  const here = nameOf(view, task.nodeId)
  const { mode } = spec
  const pin = changeAdvice(spec, {
    flags: `--label-add ${pinLabel}=true`,
    edit: `add ${pinLabel}=true to deploy.labels`,
  })
  const stay = [
    `To stay on ${here}, copy the data that you need from ${namesOf(view, left)} and ${pin}.`,
    'If the data does not have to follow the task, set that label to false.',
  ]
  const oldest = view.get('node', left.nodeIds[0] ?? '')
  // A constraint applies to all replicas, so it cannot move one of several replicas back.
  const isSingle = mode.type === 'replicated' && mode.replicas === 1
  if (!isSingle || left.hasReturned || oldest === undefined) return formatChoices(stay)
  const excluding = (task.spec.placement?.constraints ?? []).filter(
    (each) => !satisfiesAll(parseConstraints([each]), oldest),
  )
  const flags = [
    ...excluding.map((each) => `--constraint-rm ${shellWord(each)}`),
    `--constraint-add ${shellWord(constraintFor(oldest))}`,
  ]
  const edit = `set deploy.placement.constraints to [${constraintFor(oldest)}]`
  return formatChoices([
    `To return to the data on ${nodeName(oldest)} once that node is available, ${changeAdvice(spec, { flags: flags.join(' '), edit })}; newer data stays on ${here}.`,
    ...stay,
  ])
}

function namesOf(view: View, { nodeIds }: LeftData): string {
  const names = nodeIds.slice(0, 3).map((nodeId) => nameOf(view, nodeId))
  return [...names, ...(nodeIds.length > 3 ? ['other nodes'] : [])].join(' and ')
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
      help: `The data is moved into volume ${source} when the task is replaced. To replace it now, run "${restartCommand(task)}".`,
    }
  }
  return {
    problem: describeUnkept(unkept),
    help: formatChoices([
      `Before you change the service, copy the current data from volume ${unkept.name} on ${nameOf(view, task.nodeId)}.`,
      adviseUnkept(unkept),
    ]),
  }
}

/**
 * A database without any volume may be a deliberate choice, so only `service ps` mentions it, unless the
 * service asks for copies or backups.
 */
function anonymousData(view: View, service: Service, tasks: readonly Task[]): FoundCondition[] {
  for (const task of tasks) {
    const outside = outsideDataOf(service, task)
    const unkept = outside ?? unkeptVolumesOf(task).find(({ type }) => type !== 'unmounted')
    if (unkept === undefined) continue
    const subject = service.spec.name
    const { problem, help } = explainUnkept(view, task, unkept)
    return [
      {
        id: `volume:anonymous:${service.id}`,
        kind: outside === undefined ? 'volume' : 'volume-outside',
        subject,
        serviceId: service.id,
        title: `${subject} does not keep its data in ${unkept.path}`,
        message: `${subject} does not keep its data: ${problem}.${outside && outside.type !== 'moved' ? ' No copy or backup has that data.' : ''}`,
        sinceMs: task.createdAtMs,
        isUrgent: false,
        follows: [],
        help: isCurrent(task) ? help : `That version has been rolled back. ${adviseUnkept(unkept)}`,
      },
    ]
  }
  return []
}

/** Returns the tasks with data outside their volumes that a rollback has stopped right after their start. */
function undoneTasks(view: View, service: Service, { nowMs }: StatusContext): readonly Task[] {
  if (service.updateStatus?.state.startsWith('rollback_') !== true) return []
  return view
    .tasksOfService(service.id)
    .filter(({ status }) => nowMs < (status.runningSinceMs ?? -Infinity) + reportedMsMin)
    .filter((task) => outsideDataOf(service, task) !== undefined)
}

function nameOf(view: View, nodeId: NodeId | undefined): string {
  const node = view.get('node', nodeId ?? '')
  return node === undefined ? `node ${nodeId} (removed)` : nodeName(node)
}
