// Says for each node of a stack whether it runs the current revision of the stack's global services and
// jobs, and why not. Commands, the status and the web UI summarize a fleet from these states.

import { defined } from '../../base/defined.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import { hasLeft, isAvailable, type Node } from '../../object/node.ts'
import { isOnEachNode } from '../../object/node-scope.ts'
import { isOneOff } from '../../object/one-off.ts'
import { scheduleLabel } from '../../object/schedule.ts'
import type { BoxWait, Service } from '../../object/service.ts'
import type { Task } from '../../object/task.ts'
import { isPrevented } from '../../object/task.ts'
import { withoutTaskPrefix } from '../../object/task-failure.ts'
import { parseTaskWait } from '../../object/task-wait.ts'
import { outsideDataFailure } from '../../schedule/outside-data.ts'
import { isStopped, withoutStop } from '../../spec/stopped.ts'
import { historyOf, servicesOfStack } from '../../store/stack-history.ts'
import type { View } from '../../store/view.ts'
import { nodesOfAny } from '../absence.ts'
import { waitOn } from '../fleet/boxes.ts'
import { isRolledBack } from '../source-deployment.ts'
import { isHalted, mayFallBack } from '../update-settings.ts'
import { reasonOfFailure } from './failure.ts'
import type { FallbackPlan } from './fallback.ts'
import { planFallback } from './fallback.ts'
import { fallbackOn, isDueOn, isHeldOn, isWithheldOn, offeredOn } from './node-version.ts'
import { currentSlotOn, isRefused } from './obstacle.ts'
import type { SlotState } from './slot-state.ts'
import { slotStateOf } from './slot-state.ts'

/** A node has the first of these states that applies, except that a failed node stays failed while it is down. */
export const nodeStates = [
  'offline',
  'inactive',
  'failed',
  'waiting',
  'updating',
  'held',
  'current',
] as const

export interface FleetNode {
  readonly node: Node
  /**
   * - `inactive`: the stack is stopped, or the node is drained, or it is paused and behind.
   * - `waiting`: the node lacks something that a task needs, such as a label or a device, or the update
   *   has paused before the node's turn.
   * - `held`: the node is outside a pilot, or its window is closed.
   */
  readonly state: (typeof nodeStates)[number]
  /** True if the node has not been admitted to the current revision, whatever its state. */
  readonly isHeld: boolean
  /** Present if the leader has recorded why the node is not admitted. */
  readonly wait?: BoxWait
  /** Names the service that has failed or waits, and the cause. */
  readonly reason?: string
  readonly task?: Task
  /** True if no older version of the failed service runs in its place. */
  readonly hasOutage?: boolean
  /** Present if a new version has failed on the node. */
  readonly fallback?:
    | { readonly type: 'done' }
    | Extract<FallbackPlan, { readonly type: 'blocked' }>
}

type ServiceState = Omit<FleetNode, 'node' | 'isHeld'>

/** Reports whether a stack with these services is summarized by its nodes. */
export function isFleet(services: readonly Service[]): boolean {
  return services.some(
    ({ spec, pilot, fallbacks }) => isOnEachNode(spec.labels) || pilot || fallbacks,
  )
}

/** Returns the services of each fleet, by the name of its stack. */
export function fleetsOf(view: View): ReadonlyMap<string, readonly Service[]> {
  const members = view.all('service').filter(({ spec }) => !isOneOff(spec.labels))
  const stacks = Map.groupBy(members, ({ spec }) => spec.labels[namespaceLabel] ?? '')
  return new Map([...stacks].filter(([stack, services]) => stack !== '' && isFleet(services)))
}

export function nodeStatesOf(view: View, stack: string, nowMs: number): readonly FleetNode[] {
  return statesOfServices(view, servicesOfStack(view, stack), nowMs)
}

export function statesOfServices(
  view: View,
  services: readonly Service[],
  nowMs: number,
): readonly FleetNode[] {
  // `stack stop` leaves finished jobs as they are.
  const isOff =
    services.some(({ spec }) => isStopped(spec)) &&
    services.every(({ spec, job }) => job || isStopped(spec))
  const placed = services.flatMap((service) =>
    nodesOfAny(view, [isOff ? withoutStop(service.spec) : service.spec]).map((node) => ({
      node,
      service,
    })),
  )
  return [...Map.groupBy(placed, ({ node }) => node)].map(([node, own]): FleetNode => {
    const isHeld = services.some((service) => isHeldOn(view, service, node.id))
    const isDown = node.status.state === 'down'
    if (isOff || node.spec.availability === 'drain' || hasLeft(node))
      return { node, isHeld, state: isDown ? 'offline' : 'inactive' }
    const due = own.flatMap(({ service }) => (isDueOn(view, service, node.id) ? service : []))
    const wait = waitOn(due, node)
    const [worst = { state: isHeld ? 'held' : 'current' }] = [
      // A held box that is still busy with an earlier release is not taking this one.
      ...own
        .flatMap(({ service }) => deviationOf(view, service, node, nowMs) ?? [])
        .filter(({ state }) => !isHeld || state !== 'updating'),
      ...(due.length === 0 ? [] : [stateOfWait(wait)]),
    ].sort((a, b) => nodeStates.indexOf(a.state) - nodeStates.indexOf(b.state))
    const facts = { node, isHeld, ...defined({ wait }) }
    if (isDown && worst.state !== 'failed') return { ...facts, state: 'offline' }
    const isBehind = worst.state === 'updating' || (due.length > 0 && worst.state !== 'failed')
    const isPaused = isBehind && node.spec.availability === 'pause'
    return { ...facts, ...(isPaused ? { state: 'inactive' } : worst) }
  })
}

function stateOfWait({ type, reason, failure }: BoxWait = { type: 'turn' }): ServiceState {
  if (failure !== undefined) return { state: 'waiting', reason: failure }
  if (type === 'turn') return { state: 'updating' }
  const isHeld = type === 'window' || type === 'restore' || type === 'retry'
  return { state: isHeld ? 'held' : 'waiting', ...defined({ reason }) }
}

/** Returns undefined if the node runs the service in the version that it is offered. */
function deviationOf(
  view: View,
  service: Service,
  node: Node,
  nowMs: number,
): ServiceState | undefined {
  const { name, labels } = service.spec
  // The runs of a scheduled job are not part of a deployment.
  if (labels[scheduleLabel] || isWithheldOn(view, service, node.id)) return undefined
  const slot = currentSlotOn(view, service, node.id)
  if (slot === undefined) return { state: 'updating' }
  const state = slotStateOf(view, service, slot, nowMs)
  const offered = offeredOn(view, service, node.id)
  const failure = 'failure' in state ? state.failure : undefined
  if (failure !== undefined) {
    const plan = mayFallBack(service) ? planFallback(view, offered, state, nowMs) : undefined
    const hasNoRoom = isAvailable(node) && slot.active.length > 0 && slot.active.every(isRefused)
    const outcome: FleetNode['fallback'] = hasNoRoom
      ? { type: 'blocked', reason: 'its last good version no longer fits on the node' }
      : { type: 'done' }
    const blocked = plan?.type === 'blocked' ? plan : undefined
    const fallback = fallbackOn(view, service, node.id) ? outcome : blocked
    const isCovered =
      (state.isCovered && !hasNoRoom) || (fallback?.type === 'done' && node.status.state === 'down')
    return {
      state: 'failed',
      reason: `${name}: ${outsideDataFailure(offered, failure.task) ?? reasonOfFailure(failure.task)}`,
      task: failure.task,
      hasOutage: !service.job && !isCovered,
      ...defined({ fallback }),
    }
  }
  if (hasLeftRevision(view, service) && !isHeldOn(view, service, node.id))
    return { state: 'waiting', reason: `${name}: its update was rolled back after failures` }
  if (state.type === 'proved' || state.type === 'watching') return undefined
  const wait = state.type === 'blocked' ? waitOf(state, nowMs) : undefined
  if (wait !== undefined)
    return { state: 'waiting', reason: `${name}: ${wait.reason}`, task: wait.task }
  if (isHalted(offered.updateStatus))
    return { state: 'waiting', reason: `${name}: its update has paused after failures` }
  return { state: 'updating' }
}

/** Says what a node lacks. A wait for another service is reported with that service. */
function waitOf(
  { obstacle, excusedAtMs, task, tries }: Extract<SlotState, { readonly type: 'blocked' }>,
  nowMs: number,
): { readonly reason: string; readonly task: Task } | undefined {
  // A dependency without room does not know that the client has it, so the client's text is the better one.
  const others = 'awaited' in obstacle ? obstacle.awaited.flatMap(({ slot }) => slot.active) : []
  if (isExplained(task) && others.some(isRefused))
    return { reason: `it ${task.status.error}`, task }
  if (obstacle.type === 'room' && others.some(isExplained)) return undefined
  if (excusedAtMs > nowMs || obstacle.type === 'dependency') return undefined
  if (obstacle.type === 'download') return { reason: 'its image has not arrived yet', task }
  const cause = isRefused(task)
    ? task
    : (tries.findLast(({ status }) => isPrevented(status)) ?? task)
  return { reason: withoutTaskPrefix(cause.status.error ?? 'it cannot start'), task: cause }
}

function isExplained({ status }: Task): boolean {
  const wait = parseTaskWait(status.error)
  return wait?.type === 'dependency' && wait.reason !== undefined
}

/** Reports whether the service has rolled itself back, and so no longer has the spec of the current revision. */
export function hasLeftRevision(view: View, service: Service): boolean {
  const { rollout } = historyOf(view, service.spec.labels[namespaceLabel] ?? '') ?? {}
  const version = rollout?.awaited[service.id] ?? service.specVersion
  return (
    isRolledBack(service) && service.previousSpec === undefined && version !== service.specVersion
  )
}
