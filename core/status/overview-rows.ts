// Converts objects of the store to rows of the overview. Each field is copied explicitly, so that a
// spec, which may contain passwords, is never sent in full.

import { defined } from '../base/defined.ts'
import type { NodeId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { sanitizeText } from '../base/text.ts'
import type { TaskSlot } from '../control/slots.ts'
import { isDirty } from '../control/task-change.ts'
import { updateConfigOf } from '../control/update-settings.ts'
import { fallbackOn, isHeldOn } from '../control/version/node-version.ts'
import { routeName } from '../object/domains/host-labels.ts'
import { describeCheck } from '../object/failed-check.ts'
import { hasLeft, type Node } from '../object/node.ts'
import { lacksTap } from '../object/node-scope.ts'
import { isHostMode, type PortConfig, type Service } from '../object/service.ts'
import { shownSlot, stateRank, type Task } from '../object/task.ts'
import { shownState } from '../object/volume/reservation.ts'
import { staysWithData } from '../object/volume/volume.ts'
import { isUnhealthy } from '../spec/lifecycle-labels.ts'
import { owningStack } from '../spec/service-advice.ts'
import { routesOfService } from '../store/hosts.ts'
import type { View } from '../store/view.ts'
import type { Condition, Consequence, StatusContext } from './condition.ts'
import { heldAddresses } from './floating-status.ts'
import { displayName, downSinceMs } from './node-conditions.ts'
import {
  type ConditionRow,
  type ConsequenceRow,
  type NodeRow,
  type PortRow,
  type ServiceRow,
  shortId,
  type TaskRow,
  type UpdateRow,
} from './overview.ts'
import { countNew, countUpdated, presentSlots } from './service-conditions.ts'
import { rollbackKindOf } from './stack-conditions.ts'
import { countTasks } from './task-counts.ts'
import { shownDownload } from './task-download.ts'
import { imageOf, shownError, waitOf } from './task-messages.ts'

export function nodeRow(
  stored: Node,
  circumstances: StatusContext & { readonly leaderId?: NodeId },
): NodeRow {
  const { leaderId } = circumstances
  const node = withReachability(stored, circumstances)
  const { id, spec, status, description } = node
  const limitsFound = [
    ...(description?.findings ?? []).filter(({ level }) => level === 'limit'),
    // A node that lacks only a TAP device says so in its findings.
    ...(lacksTap(node) ? [] : (description?.network?.missing ?? [])).map((why) => ({
      text: `overlay networks are not available: ${why}`,
      remedy: '',
    })),
  ].map(({ text, remedy }) => ({ Text: text, Remedy: remedy }))
  const held = heldAddresses(node)
  return {
    ID: shortId(id),
    Name: displayName(node),
    Role: id === leaderId ? 'leader' : spec.role,
    State: status.state,
    Availability: spec.availability,
    ...(status.message === undefined || status.message === '' ? {} : { Message: status.message }),
    ...(status.state === 'down' ? { DownSinceMs: downSinceMs(node) } : {}),
    ...(hasLeft(node) ? { HasLeft: true } : {}),
    Address: status.address ?? '',
    Architecture: description?.platform.architecture ?? '',
    CPUs: (description?.resources.nanoCpus ?? 0) / 1e9,
    MemoryBytes: description?.resources.memoryBytes ?? 0,
    AgentVersion: description?.agentVersion ?? '',
    ...defined({ JoinToken: node.joinToken?.name }),
    ...(held.length === 0 ? {} : { FloatingAddresses: held }),
    ...(limitsFound.length === 0 ? {} : { Limits: limitsFound, Warnings: limitsFound }),
  }
}

/**
 * Shows an unreachable manager as down while the cluster has no leader. This is needed because only
 * a leader can record in the store that a node is down.
 */
function withReachability(node: Node, { leaderlessSinceMs, silentManagers }: StatusContext): Node {
  const downAtMs = leaderlessSinceMs === undefined ? undefined : silentManagers?.get(node.id)
  if (downAtMs === undefined || node.status.state === 'down') return node
  const message = 'the manager is unreachable'
  return { ...node, status: { ...node.status, state: 'down', message, downAtMs } }
}

export interface ServiceRows {
  readonly service: ServiceRow
  readonly tasks: readonly TaskRow[]
}

export function serviceRows(view: View, service: Service): ServiceRows {
  const slots = presentSlots(view, service)
  return {
    service: serviceRow(view, service, slots),
    tasks: slots.flatMap(shownTasks).map((task) => taskRow(view, service, task)),
  }
}

function serviceRow(view: View, service: Service, slots: readonly TaskSlot[]): ServiceRow {
  const { id, spec, previousSpec, endpoint, job } = service
  const { running, desired, completed } = countTasks(view, service)
  const limitBytes = spec.task.resources?.limits?.memoryBytes ?? 0
  const hosts = routesOfService(view, service).map((route) => routeName(route))
  const update = updateRow(
    service,
    slots.filter(({ tasks }) => !isHeldOn(view, service, tasks[0]?.nodeId)),
  )
  const hasVolume = staysWithData({ spec: spec.task, serviceLabels: spec.labels })
  const rollback = previousSpec && rollbackKindOf(view, service)
  return {
    ID: shortId(id),
    Name: spec.name,
    Mode: spec.mode.type,
    Image: imageOf(spec.task),
    ...(previousSpec === undefined ? {} : { PreviousImage: imageOf(previousSpec.task) }),
    ...defined({
      Stack: owningStack(spec),
      Rollback: rollback === 'service' ? undefined : rollback,
    }),
    ...(previousSpec?.mode.type === 'replicated'
      ? { PreviousReplicas: previousSpec.mode.replicas }
      : {}),
    Running: running,
    Desired: desired,
    ...(job === undefined ? {} : { Completed: completed }),
    ...(limitBytes === 0 ? {} : { MemoryLimitBytes: limitBytes }),
    ...(hasVolume ? { HasVolume: true } : {}),
    ...(endpoint.ports.length === 0 ? {} : { Ports: endpoint.ports.map(portRow) }),
    ...(hosts.length === 0 ? {} : { Hosts: hosts }),
    ...defined({ Update: update }),
    ...(service.pilot && { IsPilot: true }),
  }
}

function portRow(port: PortConfig): PortRow {
  const { publishedPort = 0, targetPort, protocol } = port
  return {
    Published: publishedPort,
    ...defined({ Address: port.hostAddress }),
    Target: targetPort,
    Protocol: protocol,
    ...(isHostMode(port) ? { IsHostMode: true } : {}),
  }
}

function updateRow(service: Service, slots: readonly TaskSlot[]): UpdateRow | undefined {
  if (service.updateStatus === undefined) return undefined
  const { state, startedAtMs, completedAtMs, message } = service.updateStatus
  return {
    State: state,
    ...defined({ StartedMs: startedAtMs, CompletedMs: completedAtMs }),
    Done: countNew(service, slots),
    Total: slots.length,
    Updated: countUpdated(service, slots),
    OnFailure: updateConfigOf(service).failureAction,
    Message: sanitizeText(message, limits.reasonCharactersMax),
  }
}

/**
 * Returns the tasks to show for one replica (slot) of a service. During a restart delay, the failed
 * task is shown instead of its waiting replacement.
 */
function shownTasks({ tasks, active }: TaskSlot): readonly Task[] {
  const newest = active.at(-1)
  if (newest === undefined) return tasks.slice(-1)
  const before = tasks[tasks.indexOf(newest) - 1]
  const hasFailed =
    before !== undefined && ['failed', 'rejected'].includes(shownState(before.status))
  const isResting = newest.startAtMs !== undefined && waitOf(newest) === undefined
  const isStarted = stateRank(newest.status.state) >= stateRank('starting')
  return hasFailed && isResting && !isStarted ? [...active.slice(0, -1), before] : active
}

function taskRow(view: View, service: Service, task: Task): TaskRow {
  const { state, atMs, runningSinceMs = atMs } = task.status
  const { failedCheck } = task.status
  const error = [
    sanitizeText(shownError(view, task) ?? '', limits.reasonCharactersMax),
    failedCheck === undefined ? '' : `the health check ${describeCheck(failedCheck)}`,
  ]
    .filter((part) => part !== '')
    .join('; ')
  return {
    ID: shortId(task.id),
    Slot: shownSlot(task),
    NodeID: shortId(task.nodeId ?? ''),
    SinceMs: Math.floor((state === 'running' ? runningSinceMs : atMs) / 1000) * 1000,
    State: shownState(task.status),
    ...(error === '' ? {} : { Error: error }),
    ...(isUnhealthy(task) && { IsUnhealthy: true }),
    ...(isDirty(service, task)
      ? { OldImage: imageOf(task.spec), ...defined({ Kept: whyKept(view, service, task) }) }
      : {}),
    ...defined({ Download: shownDownload(view, task)?.message }),
  }
}

function whyKept(view: View, service: Service, { nodeId }: Task): TaskRow['Kept'] {
  if (fallbackOn(view, service, nodeId)) return 'fallback'
  return isHeldOn(view, service, nodeId) ? 'held' : undefined
}

export function conditionRow(condition: Condition): ConditionRow {
  const { title, sinceMs, isUrgent, follows, help, command } = condition
  return {
    ...consequenceRow(condition),
    Title: title,
    SinceMs: sinceMs,
    Urgent: isUrgent,
    Follows: follows.map(consequenceRow),
    Consequences: follows.map(consequenceRow),
    ...defined({ Help: help, Advice: help, Command: command }),
    ...defined({ RollbackStack: condition.rollbackStack }),
    ...defined({ Members: condition.members?.slice(0, limits.conditionsMax).map(conditionRow) }),
  }
}

function consequenceRow({
  id,
  kind,
  subject,
  message,
  lines,
  quote,
  nodeId,
  serviceId,
}: Consequence): ConsequenceRow {
  return {
    ID: id,
    Kind: kind,
    Subject: subject,
    Message: quote === undefined ? message : `${message} ${quote}`,
    ...defined({ Lines: lines }),
    ...(nodeId === undefined ? {} : { NodeID: shortId(nodeId) }),
    ...(serviceId === undefined ? {} : { ServiceID: shortId(serviceId) }),
  }
}
