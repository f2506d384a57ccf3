// Defines the overview, which is everything that the web UI and the CLI show about a cluster. Also
// defines the JSON lines in which `GET /skep/overview` sends the overview. This file also runs in
// browsers, so it imports only types.
//
//   line 1             the full state   overview = applyChange(undefined, line)
//   with ?follow=true  the changes      overview = applyChange(overview, line)
//
// A later line may contain the full state again. If a line does not mention a row, that row remains
// the same object. All IDs are shortened to 12 characters (`shortId`), and the API accepts these
// short IDs. All times use the leader's clock.

import type { NodeAvailability, NodeState } from '../object/node.ts'
import type { PortProtocol, ServiceMode, UpdateState } from '../object/service.ts'
import type { TaskState } from '../object/task.ts'
import type { ConditionKind } from './kinds.ts'

export interface Overview {
  /**
   * The time at which the agent sent its latest update of the overview. Ages are computed from this
   * time, not from the client's clock.
   */
  readonly NowMs: number
  readonly Cluster: ClusterRow
  /** Nodes and services are sorted by name. */
  readonly Nodes: readonly NodeRow[]
  readonly Services: readonly ServiceWithTasks[]
  /** The problems, ordered by urgency, then by impact, then by age. */
  readonly Conditions: readonly ConditionRow[]
  /**
   * The number of problems that were omitted, because `Conditions` holds only the first hundred.
   */
  readonly MoreConditions: number
  /**
   * The normal changes that have not finished, such as a deployment. They are not problems, but the
   * cluster does not run as specified until they are over.
   */
  readonly Transitions: readonly ConditionRow[]
}

export interface ClusterRow {
  /**
   * The value of the label skep.name, or else the name of the oldest manager. If `Scope` is `node`,
   * this is the name of the node.
   */
  readonly Name: string
  /**
   * `node` means that the agent shows only its own node, because it is a worker, is locked or is
   * not in a cluster.
   */
  readonly Scope: 'cluster' | 'node'
  /** Set if the client sees only this stack's services and problems. */
  readonly Stack?: string
  /** The name of the node that answered the overview request. */
  readonly AnsweredBy: string
  /**
   * The UTC offset of the time zone of the node that answered the request. Times of day in messages
   * use this offset.
   */
  readonly UtcOffsetMs: number
  /**
   * Set if there is no reachable leader. The overview may then be out of date, and no changes can
   * be made.
   */
  readonly IsStale?: true
  /** A sentence that explains why the overview is out of date or incomplete. */
  readonly Notice?: string
  /** Sentences about facts that are not problems, such as a check that was not possible. */
  readonly Notes?: readonly string[]
  /** Repeats the notes that concern one service. */
  readonly ServiceNotes?: readonly { readonly ServiceID: string; readonly Text: string }[]
  /** Repeats the notes that concern the revisions of one stack. */
  readonly StackNotes?: readonly {
    readonly Stack: string
    readonly Text: string
    readonly RollbackStack?: string
  }[]
  /** The time of the last backup, if one is known. */
  readonly LastBackupMs?: number
  /** The stacks that are summarized by their nodes, sorted by name. Absent if there are none. */
  readonly Fleets?: readonly FleetRow[]
}

export interface FleetRow {
  readonly Stack: string
  /** The current revision, or 0 if the stack has no history. */
  readonly Revision: number
  /** `Base` is the revision that the held nodes keep. */
  readonly Pilot?: { readonly Constraints: readonly string[]; readonly Base: number }
  /** A line such as "revision 8 on 91 nodes, 6 offline, 2 held, 1 failed". */
  readonly Summary: string
  readonly Counts: Readonly<Partial<Record<FleetState, number>>>
}

/** core/control/version/node-states.ts explains these states. */
export type FleetState =
  | 'offline'
  | 'inactive'
  | 'failed'
  | 'waiting'
  | 'updating'
  | 'held'
  | 'current'

/** The state of one node in one fleet. */
export interface MembershipRow {
  readonly Stack: string
  readonly State: FleetState
  /** The revision that the node runs, if it is known. */
  readonly Revision?: number
  readonly Message?: string
}

export interface NodeRow {
  readonly ID: string
  readonly Name: string
  readonly Role: 'leader' | 'manager' | 'worker'
  readonly State: NodeState
  readonly Availability: NodeAvailability
  /** The reason why the node is down, or a description of what it cannot do. */
  readonly Message?: string
  readonly DownSinceMs?: number
  /** Set if the node has permanently left the cluster but is still listed. */
  readonly HasLeft?: true
  readonly Address: string
  /**
   * For example "x86_64". This field and the following fields are empty or 0 until the node has
   * sent its description.
   */
  readonly Architecture: string
  readonly CPUs: number
  readonly MemoryBytes: number
  readonly AgentVersion: string
  /** The name of the token with which the node joined. Absent for the built-in tokens. */
  readonly JoinToken?: string
  /** The floating addresses that the node holds. Absent if there are none. */
  readonly FloatingAddresses?: readonly string[]
  /**
   * The warnings of `agent doctor` for this node. More serious findings are listed in `Conditions`
   * instead.
   */
  readonly Limits?: readonly { readonly Text: string; readonly Remedy: string }[]
  /** The same value as `Limits`, under the preferred field name. Older agents omit this field. */
  readonly Warnings?: NodeRow['Limits']
  /** Absent if the node belongs to no fleet. */
  readonly Fleets?: readonly MembershipRow[]
}

export interface ServiceRow {
  readonly ID: string
  readonly Name: string
  readonly Mode: ServiceMode['type']
  /** The image without its digest, such as "postgres:17.2". */
  readonly Image: string
  /**
   * The image that `service rollback` would restore, which may equal `Image`. It is absent if no
   * rollback is possible.
   */
  readonly PreviousImage?: string
  /** The stack whose commands act on the service. */
  readonly Stack?: string
  /** Present with `PreviousImage` if only `stack rollback`, or no command, leads to a version that has worked. */
  readonly Rollback?: 'stack' | 'none'
  /** The number of replicas that a rollback would restore, for a replicated service. */
  readonly PreviousReplicas?: number
  /**
   * The task counts that `service ls` shows. For a replicated service, `Desired` is the number of
   * replicas.
   */
  readonly Running: number
  readonly Desired: number
  /** The number of completed tasks, for jobs only. */
  readonly Completed?: number
  /** The memory limit of each task. */
  readonly MemoryLimitBytes?: number
  /** Set if the tasks use named volumes. Such a task must stay on the node that has its volume. */
  readonly HasVolume?: true
  readonly Ports?: readonly PortRow[]
  /** The host names with their paths, such as "shop.example.com/api". */
  readonly Hosts?: readonly string[]
  /** The update that is in progress or paused, or else the most recent update. */
  readonly Update?: UpdateRow
  /** Set if only the nodes of a pilot get `Image`. `Update` then counts only these nodes. */
  readonly IsPilot?: true
}

export interface ServiceWithTasks extends ServiceRow {
  /**
   * The running and starting tasks, sorted by slot number. Old tasks are not included. A slot has
   * two tasks while one replaces the other. If a task has failed and its replacement has not
   * started yet, the failed task is listed.
   */
  readonly Tasks: readonly TaskRow[]
}

export interface PortRow {
  /** The published port, or 0 if each node chooses its own. */
  readonly Published: number
  /** The address that the port is bound to. Absent if the port listens on all addresses. */
  readonly Address?: string
  readonly Target: number
  readonly Protocol: PortProtocol
  /**
   * Set if the port is open only on the nodes that run the service's tasks, instead of on every
   * node.
   */
  readonly IsHostMode?: true
}

export interface UpdateRow {
  readonly State: UpdateState
  readonly StartedMs?: number
  readonly CompletedMs?: number
  /** `Done` counts the slots that run a task with the newest spec, and `Total` counts all slots. */
  readonly Done: number
  readonly Total: number
  /**
   * The number of replicas that have been updated, including those whose new task is failing. Older
   * agents omit this field.
   */
  readonly Updated?: number
  /** The action that is taken if an updated task fails. */
  readonly OnFailure: 'pause' | 'continue' | 'rollback'
  readonly Message: string
}

export interface TaskRow {
  readonly ID: string
  /** The slot number, such as 3 in shop_web.3. It is 0 for a global service. */
  readonly Slot: number
  /** The ID of the node, or the empty string until the task is scheduled. */
  readonly NodeID: string
  /** The time at which the task entered its state, rounded down to a second. */
  readonly SinceMs: number
  readonly State: TaskState
  /** The text that `service ps` shows in the ERROR column. */
  readonly Error?: string
  /**
   * The task's image. This field is set only if the task runs an older spec of the service. The
   * value can equal the service's current image if another part of the spec has changed.
   */
  readonly OldImage?: string
  /** Says why the node is meant to keep `OldImage`: a pilot holds the node, or it has fallen back. */
  readonly Kept?: 'held' | 'fallback'
  /** Set if the task keeps running although it fails its health check. */
  readonly IsUnhealthy?: true
  /** The progress of the image download for which the task is waiting. */
  readonly Download?: string
}

/** The JSON form of one problem of the cluster (see condition.ts). */
export interface ConditionRow extends ConsequenceRow {
  readonly Title: string
  readonly SinceMs: number
  readonly Urgent: boolean
  readonly Follows: readonly ConsequenceRow[]
  readonly Help?: string
  /**
   * The same values as `Follows` and `Help`, under the preferred field names. Older agents omit
   * these fields.
   */
  readonly Consequences?: readonly ConsequenceRow[]
  readonly Advice?: string
  readonly Command?: string
  /** The stack that `Command` rolls back. */
  readonly RollbackStack?: string
  /** The problems of up to 100 single nodes, if this row combines more than three. */
  readonly Members?: readonly ConditionRow[]
}

export interface ConsequenceRow {
  readonly ID: string
  readonly Kind: ConditionKind
  readonly Subject: string
  /**
   * The description of the problem. If the subject is the name of an object, the description starts
   * with that name.
   */
  readonly Message: string
  /** A message that contains several choices, as the lines to show instead. */
  readonly Lines?: readonly string[]
  readonly NodeID?: string
  readonly ServiceID?: string
}

/**
 * One JSON line of the overview stream. Anything that the line does not mention is unchanged. A
 * line with only `NowMs` is a keep-alive.
 */
export interface OverviewChange {
  readonly NowMs: number
  /**
   * Set if this update contains the whole overview and replaces all earlier updates. Such an update
   * always includes `Cluster`.
   */
  readonly IsWhole?: true
  readonly Cluster?: ClusterRow
  /** The rows that are new or have changed. */
  readonly Nodes?: readonly NodeRow[]
  readonly Services?: readonly ServiceRow[]
  /** The tasks that are new or have changed, keyed by service ID. */
  readonly Tasks?: Readonly<Record<string, readonly PackedTask[]>>
  /**
   * The error messages and image names of the tasks in this update. Each text is listed once, and
   * tasks refer to it by its index.
   */
  readonly Texts?: readonly string[]
  /** The IDs of removed objects. Removing a service also removes its tasks. */
  readonly GoneNodes?: readonly string[]
  readonly GoneServices?: readonly string[]
  readonly GoneTasks?: Readonly<Record<string, readonly string[]>>
  /**
   * The complete list of problems. It is sent whenever any problem has changed. If this list is
   * present and `MoreConditions` is absent, `MoreConditions` is 0.
   */
  readonly Conditions?: readonly ConditionRow[]
  readonly MoreConditions?: number
  /** Sent together with `Conditions`, unless it is empty. Older agents omit this field. */
  readonly Transitions?: readonly ConditionRow[]
}

/**
 * A task, encoded as a tuple to save space, because tasks make up most of the stream. `rest` is
 * omitted for a running, up-to-date task without an error.
 */
export type PackedTask = readonly [
  id: string,
  slot: number,
  nodeId: string,
  sinceSeconds: number,
  /** `Error`, `OldImage` and `Download` are indexes into `Texts`. */
  rest?: {
    readonly State: TaskState
    readonly Error?: number
    readonly OldImage?: number
    readonly Kept?: TaskRow['Kept']
    readonly IsUnhealthy?: true
    readonly Download?: number
  },
]

/** Shortens an ID to the length that the overview uses. */
export function shortId(id: string): string {
  return id.slice(0, 12)
}

/**
 * Applies one update from the stream to an overview and returns the result. Throws if the first
 * update does not contain the whole overview.
 */
export function applyChange(overview: Overview | undefined, change: OverviewChange): Overview {
  const before = change.IsWhole === true ? undefined : overview
  const Cluster = change.Cluster ?? before?.Cluster
  if (Cluster === undefined)
    throw new Error('the first line of an overview does not contain the full state')
  const told = change.Conditions === undefined ? before : change
  return {
    NowMs: change.NowMs,
    Cluster,
    Nodes: merge(before?.Nodes ?? [], { put: change.Nodes, gone: change.GoneNodes, order: byName }),
    Services: servicesAfter(before?.Services ?? [], change),
    Conditions: told?.Conditions ?? [],
    MoreConditions: told?.MoreConditions ?? 0,
    Transitions: told?.Transitions ?? [],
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

/** Converts a row to its wire form. `indexOf` returns the index of a text in `Texts`. */
export function packTask(row: TaskRow, indexOf: (text: string) => number): PackedTask {
  const {
    ID,
    Slot,
    NodeID,
    SinceMs,
    State,
    Error: error,
    OldImage,
    Kept,
    Download,
    IsUnhealthy,
  } = row
  const first = [ID, Slot, NodeID, SinceMs / 1000] as const
  if (State === 'running' && error === undefined && OldImage === undefined && !IsUnhealthy)
    return first
  const texts = {
    ...(error === undefined ? {} : { Error: indexOf(error) }),
    ...(OldImage === undefined ? {} : { OldImage: indexOf(OldImage) }),
    ...(Download === undefined ? {} : { Download: indexOf(Download) }),
  }
  return [...first, { State, ...texts, ...(Kept && { Kept }), ...(IsUnhealthy && { IsUnhealthy }) }]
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
    ...(rest?.Kept && { Kept: rest.Kept }),
    ...(rest?.IsUnhealthy && { IsUnhealthy: true }),
    ...(rest?.Download === undefined ? {} : { Download: texts[rest.Download] ?? '' }),
  }
}

type Named = { readonly ID: string; readonly Name: string }

/** Compares names in natural order, so that edge-2 comes before edge-10. */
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

/** Returns the notes, without those that end with the command of a problem and so only repeat it. */
export function distinctNotes({ Cluster, Conditions }: Overview): readonly string[] {
  return (Cluster.Notes ?? []).filter(
    (note) => !Conditions.some(({ Command }) => Command && note.endsWith(Command)),
  )
}
