// Derives a status for each task, service and node of an overview. A status consists of a severity
// (tone) and a short label. A service has the highest severity of any of its tasks. This file also
// groups the tasks by node.

import { conditionFragment } from '../../../core/status/condition-link.ts'
import type { ConditionKind } from '../../../core/status/kinds.ts'
import {
  type ConditionRow,
  type ConsequenceRow,
  type FleetRow,
  type FleetState,
  type NodeRow,
  type Overview,
  type ServiceWithTasks,
  shortId,
  type TaskRow,
} from '../../../core/status/overview.ts'
import type { UsageSnapshot } from '../../../core/usage/usage.ts'
import { rankOf, type Tone } from './marks.ts'
import { formatPlace, isPlainName, type Place } from './place.ts'
import { fewNodesMax } from './protocol.ts'

export interface Status {
  readonly tone: Tone
  readonly word: string
}

export interface TaskStatus extends Status {
  readonly row: TaskRow
  /** The task's name, such as "shop_web.3", or just the service name for a global service. */
  readonly name: string
  readonly service: ServiceWithTasks
}

export interface ServiceStatus extends Status {
  readonly row: ServiceWithTasks
  readonly href: string
  readonly tasks: readonly TaskStatus[]
}

export interface NodeStatus {
  readonly row: NodeRow
  /**
   * The identifier used in URLs and commands. It is the node's name, or its ID if the name is
   * ambiguous or contains unusual characters.
   */
  readonly reference: string
  readonly href: string
  /** True for a manager that does not respond while the cluster has no leader. */
  readonly isUnreachable: boolean
  /** The severity of the node's own status, regardless of the state of its tasks. */
  readonly tone: Tone
  readonly tasks: readonly TaskStatus[]
}

export interface Statuses {
  /**
   * The nodes and services, keyed by ID. Services are ordered with the most severe status first.
   */
  readonly nodes: ReadonlyMap<string, NodeStatus>
  readonly services: ReadonlyMap<string, ServiceStatus>
  /** The tasks that have not been assigned to a node. */
  readonly unplaced: readonly TaskStatus[]
}

const serviceWords: Readonly<Partial<Record<ConditionKind, string>>> = {
  'task-fails': 'keeps failing',
  update: 'update paused',
  port: 'port unavailable',
  traffic: 'connections fail',
  host: 'domain unreachable',
  certificate: 'certificate problem',
}

/** The states of a fleet's nodes, in the order in which they are listed. */
export const fleetTones: Readonly<Record<FleetState, Tone>> = {
  failed: 'bad',
  waiting: 'wait',
  updating: 'move',
  offline: 'warn',
  inactive: 'well',
  current: 'well',
  held: 'well',
}

const well: Status = { tone: 'well', word: '' }

export function statusesOf(overview: Overview, usage?: Pick<UsageSnapshot, 'Missed'>): Statuses {
  const { Nodes, Services } = overview
  const conditions = overview.Conditions.flatMap(membersOf)
  const unreachable = unreachableManagers(overview, usage)
  const down = new Map(Nodes.filter(({ State }) => State === 'down').map((node) => [node.ID, node]))
  const failing = new Set(
    conditions
      .flatMap(partsOf)
      .filter(({ Kind }) => Kind === 'task-fails')
      .map(({ ServiceID }) => ServiceID),
  )
  const positions = new Map(Nodes.map(({ ID }, index) => [ID, index]))
  const positionOf = ({ Slot, NodeID }: TaskRow): number => Slot || (positions.get(NodeID) ?? 0)
  const services = Services.map((row): ServiceStatus => {
    const tasks = row.Tasks.toSorted((a, b) => positionOf(a) - positionOf(b)).map((task) => ({
      row: task,
      service: row,
      name: task.Slot === 0 ? row.Name : `${row.Name}.${task.Slot}`,
      ...taskStatus(task, {
        downNode: down.get(task.NodeID),
        keepsFailing: failing.has(row.ID),
      }),
    }))
    const href = formatPlace({ type: 'service', name: row.Name })
    return { row, href, tasks, ...serviceStatus(row, tasks, conditions) }
  })
  const byNode = Map.groupBy(
    services.flatMap(({ tasks }) => tasks),
    ({ row }) => row.NodeID,
  )
  const problemsByNode = Map.groupBy(conditions, ({ NodeID }) => NodeID)
  const byName = Map.groupBy(Nodes, ({ Name }) => Name)
  const nodes = Nodes.map((row): NodeStatus => {
    const reference =
      isPlainName(row.Name) && byName.get(row.Name)?.length === 1 ? row.Name : row.ID
    const own = problemsByNode.get(row.ID) ?? []
    const tone = own.length === 0 ? 'well' : own.some(({ Urgent }) => Urgent) ? 'bad' : 'warn'
    const href = formatPlace({ type: 'node', name: reference })
    return {
      row,
      reference,
      href,
      isUnreachable: unreachable.has(row.ID),
      tone: isUnexpectedlyDown(row) || unreachable.has(row.ID) ? 'bad' : tone,
      tasks: byNode.get(row.ID) ?? [],
    }
  })
  return {
    nodes: new Map(nodes.map((node) => [node.row.ID, node])),
    services: new Map(worstFirst(services).map((service) => [service.row.ID, service])),
    unplaced: byNode.get('') ?? [],
  }
}

/**
 * Reports whether a node is down unexpectedly, meaning that it was not drained and has not left the
 * cluster.
 */
function isUnexpectedlyDown({ State, Availability, HasLeft }: NodeRow): boolean {
  return State === 'down' && Availability !== 'drain' && HasLeft !== true
}

function taskStatus(
  { State, Error: error, NodeID, Slot, IsUnhealthy }: TaskRow,
  {
    downNode,
    keepsFailing,
  }: { readonly downNode: NodeRow | undefined; readonly keepsFailing: boolean },
): Status {
  if (State === 'complete' || State === 'shutdown') return { tone: 'well', word: State }
  // The node of a fleet keeps working while it is offline, so its service has not failed.
  if (downNode?.Fleets && Slot === 0) return { tone: 'warn', word: 'node is offline' }
  if (downNode) return { tone: 'bad', word: 'node is down' }
  if (IsUnhealthy) return { tone: 'warn', word: 'unhealthy' }
  if (State === 'running') return { tone: 'well', word: State }
  if (State === 'failed' || State === 'rejected' || State === 'orphaned')
    return { tone: 'bad', word: State }
  if (error === undefined) return { tone: 'move', word: State }
  // A task in a crash loop also waits between its restarts. However, the task counts as failed
  // instead of pending, because waiting will not fix the problem.
  return keepsFailing && NodeID !== ''
    ? { tone: 'bad', word: 'restarting' }
    : { tone: 'wait', word: State }
}

function serviceStatus(
  row: ServiceWithTasks,
  tasks: readonly TaskStatus[],
  conditions: readonly ConditionRow[],
): Status {
  const told = conditions.flatMap((condition) =>
    partsOf(condition).flatMap(({ ServiceID, NodeID, Kind }): Status[] => {
      if (ServiceID !== row.ID) return []
      const hasFallenBack = tasks.some(
        ({ row }) => row.NodeID === NodeID && row.Kept === 'fallback',
      )
      const word =
        Kind === 'task-fails' && hasFallenBack ? 'has fallen back on a node' : serviceWords[Kind]
      return word === undefined ? [] : [{ tone: condition.Urgent ? 'bad' : 'warn', word }]
    }),
  )
  const has = (tone: Tone): TaskStatus | undefined => tasks.find((task) => task.tone === tone)
  const [failed, waiting, state] = [has('bad'), has('wait'), row.Update?.State]
  const seen: readonly (Status | false | undefined)[] = [
    failed && {
      tone: 'bad',
      word: failed.word === 'node is down' ? 'on a node that is down' : 'failed',
    },
    waiting && { tone: 'wait', word: waiting.row.NodeID === '' ? 'waiting for a node' : 'waiting' },
    state === 'updating' && { tone: 'move', word: 'updating' },
    state === 'rollback_started' && { tone: 'move', word: 'rolling back' },
    has('move') && { tone: 'move', word: 'starting' },
  ]
  return worstFirst([...told, ...seen.filter((each) => typeof each === 'object')])[0] ?? well
}

/** Splits an entry that combines many nodes into their own problems. */
function membersOf(condition: ConditionRow): readonly ConditionRow[] {
  return condition.Members ?? [condition]
}

/** Returns a cluster problem (condition) followed by its consequences. */
function partsOf(condition: ConditionRow): readonly ConsequenceRow[] {
  return [condition, ...condition.Follows]
}

/** Returns the link to the screen of a problem's object. */
export function hrefOf({ services, nodes }: Statuses, part: ConsequenceRow): string {
  return conditionFragment({
    id: part.ID,
    kind: part.Kind,
    subject: part.Subject,
    service: services.get(part.ServiceID ?? '')?.row.Name,
    node: nodes.get(part.NodeID ?? '')?.reference,
  })
}

/** Returns the problems that a screen shows. `members` are the services of its stack or domain. */
export function problemsOf(
  { Conditions }: Overview,
  statuses: Statuses,
  { place, members }: { readonly place: Place; readonly members: readonly string[] },
): readonly ConditionRow[] {
  if (place.type === 'cluster') return Conditions
  if (
    !('name' in place || place.type === 'volumes') ||
    place.type === 'logs' ||
    place.type === 'fleet'
  )
    return []
  const names = place.type === 'service' ? [place.name] : members
  const node = place.type === 'node' ? findNode(statuses, place.name) : undefined
  const here = formatPlace('name' in place ? { ...place, only: undefined } : place)
  const isShown = (part: ConsequenceRow): boolean =>
    hrefOf(statuses, part) === here ||
    names.includes(statuses.services.get(part.ServiceID ?? '')?.row.Name ?? '') ||
    (node !== undefined && part.NodeID === node.row.ID)
  const problems = node ? Conditions.flatMap(membersOf) : Conditions
  return problems.filter((each) => membersOf(each).flatMap(partsOf).some(isShown))
}

/**
 * Sorts items with the highest severity (`tone`) first. Items with the same severity keep their
 * order.
 */
export function worstFirst<T extends { readonly tone: Tone }>(all: readonly T[]): readonly T[] {
  const byTone = [...Map.groupBy(all, ({ tone }) => tone)]
  return byTone.sort(([a], [b]) => rankOf(a) - rankOf(b)).flatMap(([, some]) => some)
}

/**
 * Returns the rank of a node, or of something on that node, in a long list. The absent nodes of a fleet
 * follow all other problems, because there are always some.
 */
export function urgencyOf(tone: Tone, node: NodeRow | undefined): number {
  return tone !== 'well' && node?.Fleets && node.State === 'down'
    ? 2 * rankOf('well') - 1
    : 2 * rankOf(tone)
}

export function findFleet({ Cluster }: Overview, stack: string | undefined): FleetRow | undefined {
  return Cluster.Fleets?.find(({ Stack }) => Stack === stack)
}

/** Reports whether reading the whole log of a service would involve many nodes. */
export function isWidespread(service: ServiceStatus | undefined): boolean {
  return new Set(service?.tasks.map(({ row }) => row.NodeID)).size > fewNodesMax
}

export function findService({ services }: Statuses, name: string): ServiceStatus | undefined {
  return [...services.values()].find(({ row }) => row.Name === name)
}

export function findNode({ nodes }: Statuses, reference: string): NodeStatus | undefined {
  return nodes.get(reference) ?? [...nodes.values()].find(({ row }) => row.Name === reference)
}

/**
 * Returns the IDs of the managers that do not respond while there is no leader. Only a leader can mark
 * a node as down, so these managers may still be listed as ready.
 */
function unreachableManagers(
  { Cluster, Nodes, Conditions }: Overview,
  usage: Pick<UsageSnapshot, 'Missed'> | undefined,
): ReadonlySet<string> {
  if (Cluster.IsStale !== true) return new Set()
  const reported = Conditions.flatMap(partsOf).filter(({ Kind }) => Kind === 'managers')
  const silent = new Set([
    ...reported.map(({ NodeID }) => NodeID),
    ...(usage?.Missed ?? []).map(({ ID }) => shortId(ID)),
  ])
  const others = Nodes.filter(({ Role, Name }) => Role !== 'worker' && Name !== Cluster.AnsweredBy)
  return new Set(
    others
      .filter(({ ID, State }) => State !== 'down' && (State !== 'ready' || silent.has(ID)))
      .map(({ ID }) => ID),
  )
}
