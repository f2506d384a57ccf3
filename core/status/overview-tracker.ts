// Tracks the overview rows that clients have received, and computes what has changed since then. A
// tracker exists only while a client is reading the overview.
//
//   note(applied): marks services as dirty      look(): rebuilds their rows and returns the differences
//
// Tasks change often, and each change affects only one service. Other changes are rare and cause
// all rows to be rebuilt.

import { contain, fatalBugs } from '../base/bugs.ts'
import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { NodeId, ServiceId } from '../base/id.ts'
import type { Applied } from '../store/change.ts'
import { clusterName } from '../store/cluster-name.ts'
import type { View } from '../store/view.ts'
import type { Note, Status, StatusContext } from './condition.ts'
import { conditionsOf } from './conditions.ts'
import { lossNotesOf, notesOf } from './notes.ts'
import {
  type ClusterRow,
  type ConditionRow,
  type NodeRow,
  type OverviewChange,
  type PackedTask,
  packTask,
  type ServiceRow,
  shortId,
  type TaskRow,
} from './overview.ts'
import { type FleetRows, fleetRows } from './overview-fleets.ts'
import { conditionRow, nodeRow, type ServiceRows, serviceRows } from './overview-rows.ts'
import { formatAge } from './wording.ts'

/** A snapshot of what one agent knows about the cluster. */
export interface OverviewInput extends StatusContext {
  readonly view: View
  /** The name of the node that answers the overview request. */
  readonly ownName: string
  readonly leaderId?: NodeId
  /** Set if `view` contains only the nodes and this stack. */
  readonly stack?: string
  /** Supplies the problems and notes if `view` contains only a part of the cluster. */
  readonly findStatus?: () => Status
}

interface ReportedConditions {
  readonly Conditions: readonly ConditionRow[]
  readonly MoreConditions: number
  readonly Transitions?: readonly ConditionRow[]
}

/**
 * The list of problems and the notice about a missing leader are recomputed at most once in this
 * interval.
 */
const conditionsMs = 1_000
/**
 * The list of problems is recomputed at least once in this interval, because some problems begin or
 * end only through the passing of time.
 */
const conditionsMsMax = 5_000

export class OverviewTracker {
  readonly #hasServices: boolean
  #view: View | undefined
  #nowMs = 0
  #cluster: ClusterRow | undefined
  #memberships: FleetRows['memberships'] | undefined
  #nodes: readonly NodeRow[] = []
  readonly #services = new Map<ServiceId, ServiceRows>()
  #reported: ReportedConditions = { Conditions: [], MoreConditions: 0 }
  #reportedAtMs = -Infinity
  #reportedBasis: unknown
  #dirty: Set<ServiceId> | 'all' = 'all'
  #areConditionsDirty = true

  /**
   * If `hasServices` is false, services and tasks are omitted, for clients that need only the
   * problems.
   */
  constructor({ hasServices = true } = {}) {
    this.#hasServices = hasServices
  }

  /** Records changes to the cluster state, so that `look` knows which rows to rebuild. */
  note(applied: readonly Applied[]): void {
    this.#areConditionsDirty = true
    for (const { before, after } of applied) {
      const object = after ?? before
      if (this.#dirty === 'all') return
      if (object?.kind === 'task') this.#dirty.add(object.serviceId)
      else if (['node', 'service', 'cluster', 'volume'].includes(object?.kind ?? ''))
        this.#dirty = 'all'
    }
  }

  /**
   * Returns the changes since the last call, or undefined if there are none. `steadyMs` can come
   * from any monotonic clock.
   */
  look(input: OverviewInput, steadyMs: number): OverviewChange | undefined {
    if (input.view !== this.#view) {
      this.#dirty = 'all'
      this.#areConditionsDirty = true
    }
    this.#view = input.view
    this.#nowMs = input.nowMs
    const change = {
      ...this.#lookAtConditions(input, steadyMs),
      ...this.#lookAtNodes(input),
      ...(this.#hasServices ? this.#lookAtServices(input) : {}),
    }
    return Object.keys(change).length === 0 ? undefined : { NowMs: input.nowMs, ...change }
  }

  /** Returns the complete overview as of the last call to `look`. */
  whole(): OverviewChange {
    const services = [...this.#services.values()]
    return {
      NowMs: this.#nowMs,
      IsWhole: true,
      ...defined({ Cluster: this.#cluster }),
      ...this.#reported,
      Nodes: this.#nodes,
      Services: services.map(({ service }) => service),
      ...packed(services.map(({ service, tasks }) => [service.ID, tasks])),
    }
  }

  #lookAtConditions(input: OverviewInput, steadyMs: number): Partial<OverviewChange> {
    const { view, leaderlessSinceMs, silentManagers = [], alone } = input
    const answers = [input.leaderReport, input.managerVerdict, input.nonVoterIds]
    const basis = [leaderlessSinceMs === undefined, [...silentManagers], alone, answers]
    const isDirty =
      this.#areConditionsDirty ||
      leaderlessSinceMs !== undefined ||
      !equal(basis, this.#reportedBasis)
    if (steadyMs - this.#reportedAtMs < (isDirty ? conditionsMs : conditionsMsMax)) return {}
    const {
      conditions,
      moreCount,
      transitions,
      notes = [],
    } = input.findStatus?.() ?? conditionsOf(view, input)
    const told = {
      Conditions: conditions.map(conditionRow),
      MoreConditions: moreCount,
      ...(transitions.length === 0 ? {} : { Transitions: transitions.map(conditionRow) }),
    }
    const findFleets = () => (alone === undefined ? fleetRows(view, input.nowMs) : undefined)
    const { fleets = [], memberships } =
      contain(input.bugs ?? fatalBugs, 'the summary of the fleets', findFleets) ?? {}
    this.#memberships = memberships
    const cluster = { ...clusterRow(input, notes), ...(fleets.length > 0 && { Fleets: fleets }) }
    const change = {
      ...(equal(cluster, this.#cluster) ? {} : { Cluster: cluster }),
      ...(equal(told, this.#reported) ? {} : told),
    }
    this.#cluster = cluster
    this.#reported = told
    this.#reportedAtMs = steadyMs
    this.#reportedBasis = basis
    this.#areConditionsDirty = false
    return change
  }

  #lookAtNodes(input: OverviewInput): Partial<OverviewChange> {
    const rows = input.view.all('node').map((node) => ({
      ...nodeRow(node, input),
      ...defined({ Fleets: this.#memberships?.get(node.id) }),
    }))
    const { put, gone } = difference(this.#nodes, rows)
    this.#nodes = rows
    return {
      ...(put.length === 0 ? {} : { Nodes: put }),
      ...(gone.length === 0 ? {} : { GoneNodes: gone }),
    }
  }

  #lookAtServices({ view, bugs = fatalBugs }: OverviewInput): Partial<OverviewChange> {
    const ids =
      this.#dirty === 'all'
        ? new Set([...this.#services.keys(), ...view.all('service').map(({ id }) => id)])
        : this.#dirty
    this.#dirty = new Set()
    const Services: ServiceRow[] = []
    const GoneServices: string[] = []
    const tasks: [string, readonly TaskRow[]][] = []
    const goneTasks: [string, readonly string[]][] = []
    for (const id of ids) {
      const service = view.get('service', id)
      const before = this.#services.get(id)
      if (service === undefined) {
        if (this.#services.delete(id)) GoneServices.push(shortId(id))
        continue
      }
      const subject = `the status check of service ${service.spec.name}`
      const rows = contain(bugs, subject, () => serviceRows(view, service))
      if (rows === undefined) {
        this.#dirty.add(id)
        continue
      }
      this.#services.set(id, rows)
      if (!equal(rows.service, before?.service)) Services.push(rows.service)
      const { put, gone } = difference(before?.tasks ?? [], rows.tasks)
      if (put.length > 0) tasks.push([shortId(id), put])
      if (gone.length > 0) goneTasks.push([shortId(id), gone])
    }
    return {
      ...(Services.length === 0 ? {} : { Services }),
      ...packed(tasks),
      ...(GoneServices.length === 0 ? {} : { GoneServices }),
      ...(goneTasks.length === 0 ? {} : { GoneTasks: Object.fromEntries(goneTasks) }),
    }
  }
}

function clusterRow(input: OverviewInput, foundNotes: readonly Note[]): ClusterRow {
  const { view, ownName, utcOffsetMs = 0, nowMs, leaderlessSinceMs, alone } = input
  const { bugs = fatalBugs } = input
  const findNotes = () =>
    input.findStatus === undefined ? [lossNotesOf(view), notesOf(view, input)] : []
  const [losses = [], own = []] = contain(bugs, 'the notes of the status', findNotes) ?? []
  const notes = [...losses, ...foundNotes.map(({ text }) => text), ...own]
  const ServiceNotes = foundNotes.flatMap(({ text, serviceId }) =>
    serviceId === undefined ? [] : [{ ServiceID: shortId(serviceId), Text: text }],
  )
  const StackNotes = foundNotes.flatMap(({ text, stack, rollbackStack }) =>
    stack === undefined
      ? []
      : [{ Stack: stack, Text: text, ...defined({ RollbackStack: rollbackStack }) }],
  )
  const common = {
    AnsweredBy: ownName,
    UtcOffsetMs: utcOffsetMs,
    ...(notes.length === 0 ? {} : { Notes: notes }),
    ...(ServiceNotes.length === 0 ? {} : { ServiceNotes }),
    ...(StackNotes.length === 0 ? {} : { StackNotes }),
  }
  if (alone !== undefined) {
    const isWorker = alone.type === 'worker'
    const hint = isWorker ? '. Connect to a manager to see the whole cluster' : ''
    return {
      Name: ownName,
      Scope: 'node',
      ...common,
      ...(alone.type === 'cut-off' ? { IsStale: true } : {}),
      Notice: `Showing only ${ownName}${isWorker ? ', which is a worker' : ''}${hint}.`,
    }
  }
  const lastBackupMs = view.cluster()?.lastBackupMs
  const age = leaderlessSinceMs === undefined ? undefined : formatAge(nowMs - leaderlessSinceMs)
  return {
    Name: clusterName(view),
    Scope: 'cluster',
    ...common,
    ...(age === undefined
      ? {}
      : {
          IsStale: true,
          Notice: `The cluster has had no leader for ${age}. Showing the last state known to ${ownName}.`,
        }),
    ...defined({ Stack: input.stack, LastBackupMs: lastBackupMs }),
  }
}

function difference<Row extends { readonly ID: string }>(
  before: readonly Row[],
  after: readonly Row[],
): { readonly put: readonly Row[]; readonly gone: readonly string[] } {
  const left = new Map(before.map((row) => [row.ID, row]))
  const put = after.filter((row) => !equal(row, left.get(row.ID)))
  for (const { ID } of after) left.delete(ID)
  return { put, gone: [...left.keys()] }
}

function packed(
  byService: readonly (readonly [string, readonly TaskRow[]])[],
): Pick<OverviewChange, 'Tasks' | 'Texts'> {
  if (byService.length === 0) return {}
  const indexes = new Map<string, number>()
  const indexOf = (text: string): number => {
    const index = indexes.get(text) ?? indexes.size
    indexes.set(text, index)
    return index
  }
  const Tasks: Record<string, readonly PackedTask[]> = {}
  for (const [id, rows] of byService) Tasks[id] = rows.map((row) => packTask(row, indexOf))
  return { Tasks, ...(indexes.size === 0 ? {} : { Texts: [...indexes.keys()] }) }
}
