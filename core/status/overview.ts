// Overview: all that a page or a terminal shows of a cluster, and the lines of JSON that `GET /skep/overview` sends
// it in. Browsers run this file too, so it imports no code.
//
//   line 1            whole          overview = applyChange(undefined, line)
//   with ?follow=true what changed   overview = applyChange(overview, line)
//
// A later line may be whole again. Rows that a line does not name stay the same objects. All ids are cut to 12
// characters (`shortId`), as lists show them; the API takes them so. All times are by the leader's clock.

import type { NodeAvailability, NodeState } from '../object/node.ts'
import type { PortProtocol, ServiceMode, UpdateState } from '../object/service.ts'
import type { TaskState } from '../object/task.ts'
import type { ConditionKind } from './condition.ts'

export interface Overview {
  /** When the last line was sent: ages are counted from here, not by the reader's clock. */
  readonly NowMs: number
  readonly Cluster: ClusterRow
  /** By name; so are services. */
  readonly Nodes: readonly NodeRow[]
  readonly Services: readonly ServiceWithTasks[]
  /** The urgent ones first, then the oldest. */
  readonly Conditions: readonly ConditionRow[]
  /** Those beyond the first hundred. */
  readonly MoreConditions: number
}

export interface ClusterRow {
  /** The label skep.name, else the name of the first manager; with scope `node` that node's. */
  readonly Name: string
  /** `node`: a worker answers, or an agent that is locked or in no cluster. It shows itself alone. */
  readonly Scope: 'cluster' | 'node'
  /** Name of the node that answers. */
  readonly AnsweredBy: string
  /** How far its local time is ahead of UTC: times of day in sentences are by that. */
  readonly UtcOffsetMs: number
  /** No manager leads, or this node reaches none: what is shown may be old, and nothing can be changed. */
  readonly IsStale?: true
  /** Why this is old, or not all: "no manager leads for 2 s: this is what edge-1 knows". */
  readonly Notice?: string
  /** Absent: none is known. */
  readonly LastBackupMs?: number
}

export interface NodeRow {
  readonly ID: string
  readonly Name: string
  readonly Role: 'leader' | 'manager' | 'worker'
  readonly State: NodeState
  readonly Availability: NodeAvailability
  /** Why it is down, or what it cannot do. */
  readonly Message?: string
  readonly DownSinceMs?: number
  /** It has left the cluster for good, and is only listed still. */
  readonly HasLeft?: true
  readonly Address: string
  /** "x86_64"; this and what follows is empty or 0 until the node has described itself. */
  readonly Architecture: string
  readonly CPUs: number
  readonly MemoryBytes: number
  readonly AgentVersion: string
  /** What `agent doctor` finds there that only takes something from it. Its faults are conditions. */
  readonly Limits?: readonly { readonly Text: string; readonly Remedy: string }[]
}

export interface ServiceRow {
  readonly ID: string
  readonly Name: string
  readonly Mode: ServiceMode['type']
  /** Without its digest: "postgres:17.2". */
  readonly Image: string
  /** The image that `service rollback` goes to, which may be the same; absent: it has nowhere to go. */
  readonly PreviousImage?: string
  /** The replicas that it goes to, of a replicated service. */
  readonly PreviousReplicas?: number
  /** As `service ls` counts them. Of a replicated service `Desired` is its replicas. */
  readonly Running: number
  readonly Desired: number
  /** Of jobs. */
  readonly Completed?: number
  /** Of each task. */
  readonly MemoryLimitBytes?: number
  /** Its tasks have named volumes, which stay on their nodes. */
  readonly HasVolume?: true
  readonly Ports?: readonly PortRow[]
  /** Host names with their paths: "shop.example.com/api". */
  readonly Hosts?: readonly string[]
  /** The one that is under way or paused, else the last. */
  readonly Update?: UpdateRow
}

export interface ServiceWithTasks extends ServiceRow {
  /**
   * By slot. For each slot what runs or is on its way, so two while one takes the other's place; where the last one has
   * failed and the next is not started yet, the one that has failed. No history.
   */
  readonly Tasks: readonly TaskRow[]
}

export interface PortRow {
  /** 0: each node chooses one. */
  readonly Published: number
  readonly Target: number
  readonly Protocol: PortProtocol
  /** Only on the nodes of its tasks; absent: on every node. */
  readonly IsHostMode?: true
}

export interface UpdateRow {
  readonly State: UpdateState
  readonly StartedMs?: number
  readonly CompletedMs?: number
  /** Slots in which a task of the newest spec runs, and all slots. */
  readonly Done: number
  readonly Total: number
  /** What comes of it if a new task fails. */
  readonly OnFailure: 'pause' | 'continue' | 'rollback'
  readonly Message: string
}

export interface TaskRow {
  readonly ID: string
  /** As in its name, shop_web.3; 0 for a global service. */
  readonly Slot: number
  /** '' while it has no node. */
  readonly NodeID: string
  /** Since when it is in its state, to the second. */
  readonly SinceMs: number
  readonly State: TaskState
  /** What `service ps` shows in ERROR. */
  readonly Error?: string
  /** Only of a task that is not of the service's newest spec: its image, which may be the same. */
  readonly OldImage?: string
}

/** A condition (condition.ts), as JSON. */
export interface ConditionRow extends ConsequenceRow {
  readonly Title: string
  readonly SinceMs: number
  readonly Urgent: boolean
  readonly Follows: readonly ConsequenceRow[]
  readonly Help?: string
  readonly Command?: string
}

export interface ConsequenceRow {
  readonly ID: string
  readonly Kind: ConditionKind
  readonly Subject: string
  /** Begins with the subject. */
  readonly Message: string
  readonly NodeID?: string
  readonly ServiceID?: string
}

/** One line. What it does not name is as it was; one with only `NowMs` says that the agent is still there. */
export interface OverviewChange {
  readonly NowMs: number
  /** All that was known before is void. Such a line has `Cluster`. */
  readonly IsWhole?: true
  readonly Cluster?: ClusterRow
  /** Rows that are new or different. */
  readonly Nodes?: readonly NodeRow[]
  readonly Services?: readonly ServiceRow[]
  /** The same, by the id of their service. */
  readonly Tasks?: Readonly<Record<string, readonly PackedTask[]>>
  /** The errors and images of this line's tasks, each once. */
  readonly Texts?: readonly string[]
  /** Ids. The tasks of a service go with it. */
  readonly GoneNodes?: readonly string[]
  readonly GoneServices?: readonly string[]
  readonly GoneTasks?: Readonly<Record<string, readonly string[]>>
  /** All of them, if one is different; then `MoreConditions` is absent for 0. */
  readonly Conditions?: readonly ConditionRow[]
  readonly MoreConditions?: number
}

/** Tasks are most of the bytes, so their fields go without names. Most run, are new and have no error. */
export type PackedTask = readonly [
  id: string,
  slot: number,
  nodeId: string,
  sinceSeconds: number,
  /** `Error` and `OldImage` are indexes of `Texts`. */
  rest?: { readonly State: TaskState; readonly Error?: number; readonly OldImage?: number },
]

/** An id as the overview has it. */
export function shortId(id: string): string {
  return id.slice(0, 12)
}

/** The overview after a line. Throws if the first one is not whole. */
export function applyChange(overview: Overview | undefined, change: OverviewChange): Overview {
  const before = change.IsWhole === true ? undefined : overview
  const Cluster = change.Cluster ?? before?.Cluster
  if (Cluster === undefined) throw new Error('the first line of an overview is not whole')
  const told = change.Conditions === undefined ? before : change
  return {
    NowMs: change.NowMs,
    Cluster,
    Nodes: merge(before?.Nodes ?? [], { put: change.Nodes, gone: change.GoneNodes, order: byName }),
    Services: servicesAfter(before?.Services ?? [], change),
    Conditions: told?.Conditions ?? [],
    MoreConditions: told?.MoreConditions ?? 0,
  }
}

function servicesAfter(
  before: readonly ServiceWithTasks[],
  { Services, GoneServices, Tasks, GoneTasks, Texts = [] }: OverviewChange,
): readonly ServiceWithTasks[] {
  const known = new Map(before.map((service) => [service.ID, service.Tasks]))
  const put = Services?.map((row) => ({ ...row, Tasks: known.get(row.ID) ?? [] }))
  const services = merge(before, { put, gone: GoneServices, order: byName })
  if (Tasks === undefined && GoneTasks === undefined) return services
  return services.map((service) => {
    const tasks = merge(service.Tasks, {
      put: Tasks?.[service.ID]?.map((task) => unpackTask(task, Texts)),
      gone: GoneTasks?.[service.ID],
      order: bySlot,
    })
    return tasks === service.Tasks ? service : { ...service, Tasks: tasks }
  })
}

function merge<Row extends { readonly ID: string }>(
  rows: readonly Row[],
  change: {
    readonly put: readonly Row[] | undefined
    readonly gone: readonly string[] | undefined
    readonly order: (a: Row, b: Row) => number
  },
): readonly Row[] {
  const { put = [], gone = [], order } = change
  if (put.length === 0 && gone.length === 0) return rows
  const replaced = new Set([...gone, ...put.map(({ ID }) => ID)])
  return [...rows.filter(({ ID }) => !replaced.has(ID)), ...put].sort(order)
}

/** The rows as a line has them; `indexOf` gives a text its place in `Texts`. */
export function packTask(row: TaskRow, indexOf: (text: string) => number): PackedTask {
  const { ID, Slot, NodeID, SinceMs, State, Error: error, OldImage } = row
  const first = [ID, Slot, NodeID, SinceMs / 1000] as const
  if (State === 'running' && error === undefined && OldImage === undefined) return first
  const texts = {
    ...(error === undefined ? {} : { Error: indexOf(error) }),
    ...(OldImage === undefined ? {} : { OldImage: indexOf(OldImage) }),
  }
  return [...first, { State, ...texts }]
}

function unpackTask(task: PackedTask, texts: readonly string[]): TaskRow {
  const [ID, Slot, NodeID, sinceSeconds, rest] = task
  return {
    ID,
    Slot,
    NodeID,
    SinceMs: sinceSeconds * 1000,
    State: rest?.State ?? 'running',
    ...(rest?.Error === undefined ? {} : { Error: texts[rest.Error] ?? '' }),
    ...(rest?.OldImage === undefined ? {} : { OldImage: texts[rest.OldImage] ?? '' }),
  }
}

type Named = { readonly ID: string; readonly Name: string }

/** edge-2 before edge-10. */
function byName(a: Named, b: Named): number {
  const padded = (name: string): string =>
    name.replace(/\d+/g, (digits) => digits.padStart(12, '0'))
  return compare(padded(a.Name), padded(b.Name)) || compare(a.ID, b.ID)
}

function bySlot(a: TaskRow, b: TaskRow): number {
  const byNode = a.Slot === 0 ? compare(a.NodeID, b.NodeID) : 0
  return a.Slot - b.Slot || byNode || a.SinceMs - b.SinceMs || compare(a.ID, b.ID)
}

function compare(a: string, b: string): number {
  return a < b ? -1 : a > b ? 1 : 0
}
