// Examines the boxes that wait for a release, and finds what each of them lacks apart from its turn.

import { defined } from '../../base/defined.ts'
import { asId } from '../../base/id.ts'
import type { Node } from '../../object/node.ts'
import type { BoxWait, Service } from '../../object/service.ts'
import type { Task } from '../../object/task.ts'
import { withoutTaskPrefix } from '../../object/task-failure.ts'
import { type Clock, windowOf, windowsAt } from '../../object/window.ts'
import { filters } from '../../schedule/filters.ts'
import { findNodeSecrets } from '../../schedule/node-secrets.ts'
import { type NodeUsage, usageOf, without, withTask, withTasks } from '../../schedule/node-usage.ts'
import type { Draft } from '../../store/draft.ts'
import type { View } from '../../store/view.ts'
import { nodesOfAny } from '../absence.ts'
import { failureOf } from '../version/failure.ts'
import { holdsNodes, isDueOn, isFrozenOn, keptOn, targetOn } from '../version/node-version.ts'
import { currentSlotOn, isUnprepared, usageAfterUpdates } from '../version/obstacle.ts'
import { downloadMsMax, isExcusedSlot, slotStateOf } from '../version/slot-state.ts'
import { type Download, downloadsOf, errorOf, hasArrived } from './downloads.ts'
import { isLackingOn } from './records.ts'
import { hasRunOn } from './running.ts'
import { parallelismOf } from './waves.ts'

export interface Box {
  readonly node: Node
  /** The services and jobs that the release changes on this box. */
  readonly due: readonly Service[]
  /** Those of them whose old version does not work here. */
  readonly broken: readonly Service[]
  readonly downloads: readonly Download[]
  /** Present if the box could not run the release. */
  readonly refusal?: Refusal
  readonly window: Pick<BoxWait, 'opensAtMs' | 'openedCount'>
}

export interface Refusal {
  readonly type: 'unfit' | 'unprepared'
  readonly serviceName: string
  readonly reason: string
}

export function boxesOf(draft: Draft, services: readonly Service[]): readonly Box[] {
  const waiting = services.filter(holdsNodes).flatMap((service) =>
    nodesOfAny(draft, [service.spec])
      .filter(({ id }) => isDueOn(draft, service, id))
      .map((node) => ({ node, service })),
  )
  const closedUntilMs = windowsAt(draft)
  return [...Map.groupBy(waiting, ({ node }) => node)].map(([node, own]) => {
    const due = own.map(({ service }) => service)
    const faults = due.map((service) => faultOf(draft, service, node))
    const broken = due.filter((_, at) => faults[at] === 'broken')
    const isExempt =
      faults.some(Boolean) || due.some((each) => each.hold?.isUrgent || isLackingOn(each, node.id))
    // Without waves and a window, the box's own tasks can fetch their images.
    const isDirect = !windowOf(node) && parallelismOf(due, services) === Infinity
    return {
      node,
      due,
      broken,
      downloads: isDirect ? [] : downloadsOf(draft, node, due),
      ...defined({ refusal: cachedRefusalOn(draft, node, due) }),
      window: followWindow(draft, waitOn(due, node), isExempt ? undefined : closedUntilMs(node)),
    }
  })
}

/** Returns what the leader has last recorded about a box. */
export function waitOn(
  services: readonly Service[],
  { id }: Pick<Node, 'id'>,
): BoxWait | undefined {
  return services.map(({ hold }) => hold?.waits?.[id]).find((wait) => wait !== undefined)
}

function followWindow(
  { nowMs, wall }: Clock,
  { opensAtMs: was = 0, openedCount = 0 }: Partial<BoxWait> = {},
  opensAtMs: number | undefined,
): Box['window'] {
  const count = openedCount + Number(was > 0 && was <= nowMs + wall.offsetMs)
  return {
    ...defined({ opensAtMs }),
    ...(count > 0 && { openedCount: count }),
  }
}

/**
 * Says why the box's old version does not serve, which opens the box's window. An `unstarted` version may be about to
 * work, and so the box still needs its place in the waves. A crash that a reboot or a starting dependency has caused
 * does not count, or every power cut would open the window.
 */
function faultOf(draft: Draft, service: Service, node: Node): 'broken' | 'unstarted' | undefined {
  const { id } = node
  const kept = keptOn(service, id)?.version
  if (service.job || isFrozenOn(service, id)) return undefined
  const slot = currentSlotOn(draft, service, id)
  if (kept !== undefined && !hasRunOn(draft, service, id)) {
    const task = exampleOf(targetOn(draft, service, id), node)
    if (!ownFilters.every(({ passes }) => passes(withTasks(node, []), task, draft)))
      return undefined
    const state = slot && slotStateOf(draft, service, slot, draft.nowMs)
    const isStuck = state && (state.type === 'failed' || isExcusedSlot(state, draft.nowMs))
    return isStuck ? 'broken' : 'unstarted'
  }
  if (slot === undefined || failureOf(slot, draft.nowMs) === undefined) return undefined
  const state = slotStateOf(draft, service, slot, draft.nowMs)
  const isFailing =
    state.type === 'failed' && !state.isCovered && (state.isBlamed || state.wasFailing)
  return isFailing ? 'broken' : undefined
}

/** These filters depend only on the node, and not on the order in which its tasks start. */
const ownFilters = filters.filter(({ name }) =>
  /^(disk|resources|platform|labels|secrets|requirements|host-names|host-port)$/.test(name),
)

/** Each report of any box examines all boxes, whose answers change only with their tasks, the specs or the secrets. */
const refusals = new WeakMap<
  NodeUsage,
  { readonly inputs: readonly unknown[]; readonly refusal: Refusal | undefined }
>()

function cachedRefusalOn(view: View, node: Node, due: readonly Service[]): Refusal | undefined {
  const usage = usageOf(view, node)
  const inputs = due.flatMap(({ spec, pilot }) => [
    spec,
    pilot?.constraints,
    ...findNodeSecrets(view, spec.labels, node).map(({ secret }) => secret),
  ])
  const last = refusals.get(usage)
  if (last?.inputs.length === inputs.length && last.inputs.every((each, at) => each === inputs[at]))
    return last.refusal
  const refusal = refusalOn(view, node, due)
  refusals.set(usage, { inputs, refusal })
  return refusal
}

/**
 * Asks the scheduler's filters whether the box could run all new versions together. A service that the box
 * does not run now costs it nothing, and must not keep every later release away.
 */
function refusalOn(view: View, node: Node, due: readonly Service[]): Refusal | undefined {
  let usage = without(usageAfterUpdates(view, node).usage, (task) =>
    due.some(({ id }) => id === task.serviceId),
  )
  for (const service of due) {
    const task = exampleOf(targetOn(view, service, node.id), node)
    const filter = ownFilters.find(({ passes }) => !passes(usage, task, view))
    if (filter === undefined) {
      if (service.job === undefined) usage = withTask(usage, task)
    } else if (service.job || hasRunOn(view, service, node.id)) {
      const reason = filter.advise([usage], task, view) || filter.explain(1)
      const isCurable = filter.name === 'disk' || isUnprepared(view, node, task.serviceLabels)
      return { type: isCurable ? 'unprepared' : 'unfit', serviceName: service.spec.name, reason }
    }
  }
  return undefined
}

function exampleOf({ id, spec, specVersion, endpoint }: Service, node: Node): Task {
  return {
    kind: 'task',
    id: asId(''),
    version: 0,
    createdAtMs: 0,
    updatedAtMs: 0,
    serviceId: id,
    serviceName: spec.name,
    serviceLabels: spec.labels,
    slot: 0,
    nodeId: node.id,
    spec: spec.task,
    specVersion,
    ports: endpoint.ports,
    networks: [],
    status: { state: 'pending', atMs: 0, message: '' },
    desiredState: 'ready',
  }
}

/** Returns the first circumstance of the box's own that keeps it out of the release. */
export function obstacleOf(
  { refusal, downloads, window }: Box,
  nowMs: number,
): Pick<BoxWait, 'type' | 'reason'> | undefined {
  if (refusal !== undefined)
    return { type: refusal.type, reason: `${refusal.serviceName}: ${refusal.reason}` }
  for (const download of downloads.filter((each) => !hasArrived(each))) {
    const { name } = download.target.spec
    const error = errorOf(download)
    if (error !== undefined)
      return { type: 'unprepared', reason: `${name}: ${withoutTaskPrefix(error)}` }
    if (isSlow(download, nowMs))
      return { type: 'download', reason: `${name}: its image has not arrived yet` }
  }
  return window.opensAtMs === undefined ? undefined : { type: 'window' }
}

export function isSlow({ task }: Download, nowMs: number): boolean {
  return (
    task !== undefined && (task.restarts !== undefined || nowMs >= task.createdAtMs + downloadMsMax)
  )
}
