// Converts the cluster overview and the resource usage to the sorted text rows of `agent top`.
// layout.ts determines the column widths.

import { sanitizeText } from '../../../core/base/text.ts'
import type { NodeRow, Overview, ServiceWithTasks, TaskRow } from '../../../core/status/overview.ts'
import { formatAge, formatBytes } from '../../../core/status/wording.ts'
import type { NodeUsage, Usage, UsageSnapshot } from '../../../core/usage/usage.ts'
import type { Colour } from '../output/colour.ts'
import { capitalize } from '../output/list.ts'

/** The data that is needed to draw the screen once. */
export interface TopData {
  readonly overview: Overview
  /** The resource usage, which is undefined until the first report arrives. */
  readonly usage: UsageSnapshot | undefined
  /**
   * The IDs of the services named on the command line. If the list is empty, all services are
   * shown, but their tasks are not.
   */
  readonly named: readonly string[]
  /** The current time on the cluster's clock. */
  readonly nowMs: number
}

export interface Row<Column extends string> {
  readonly cells: Readonly<Partial<Record<Column, string>>>
  /** Free text that follows the row's last cell. */
  readonly note: string
  readonly colour?: Colour | undefined
}

export type NodeColumn = 'name' | 'status' | 'cpu' | 'memory' | 'disk' | 'network' | 'tasks'
export type ServiceColumn = 'name' | 'node' | 'running' | keyof ReturnType<typeof usageCells>

export interface ServiceLine extends Row<ServiceColumn> {
  readonly id: string
  /** The name of the service or task, such as "shop_web" or "shop_web.2". */
  readonly name: string
  readonly isTask: boolean
}

/** The sort orders, in the sequence in which the `s` key cycles through them. */
export const orders = ['trouble', 'cpu', 'memory', 'connections', 'name'] as const
export type Order = (typeof orders)[number]

const textMax = 1_000
const none = '-'

export function nodeLines({ overview, usage, nowMs }: TopData): readonly Row<NodeColumn>[] {
  const used = byId(usage?.Nodes)
  const missed = byId(usage?.Missed)
  const conditions = overview.Conditions.flatMap((one) => [one, ...one.Follows])
  const fullDisks = new Set(
    conditions.flatMap(({ Kind, NodeID }) => (Kind === 'disk' ? [NodeID] : [])),
  )
  return overview.Nodes.filter(({ HasLeft }) => HasLeft !== true).map((node) => {
    const mark = node.Name === overview.Cluster.AnsweredBy ? ' *' : ''
    const cells = { name: shown(node.Name) + mark, status: statusOf(node) }
    const own = used.get(node.ID)
    if (node.State === 'down') {
      const note =
        node.DownSinceMs === undefined ? '' : `for ${formatAge(nowMs - node.DownSinceMs)}`
      return { cells, note, colour: node.Availability === 'drain' ? undefined : 'red' }
    }
    if (own === undefined) {
      const reason = missed.get(node.ID)?.Reason
      return {
        cells,
        note: shown(reason ?? ''),
        colour: reason === undefined ? undefined : 'yellow',
      }
    }
    const isFull = fullDisks.has(node.ID)
    return {
      cells: { ...cells, ...nodeCells(own, isFull) },
      note: '',
      colour: isFull ? 'yellow' : undefined,
    }
  })
}

/**
 * Returns the service rows. A service that was named on the command line is followed by its tasks.
 */
export function serviceLines(
  scene: TopData,
  { order, filter }: { readonly order: Order; readonly filter: string },
): readonly ServiceLine[] {
  const { overview, usage, named } = scene
  const [used, tasks, nodes] = [byId(usage?.Services), byId(usage?.Tasks), byId(overview.Nodes)]
  const troubles = problemsOf(overview)
  const all = overview.Services.filter(({ ID }) => named.length === 0 || named.includes(ID))
    .filter(({ Name }) => Name.toLowerCase().includes(filter.toLowerCase()))
    .map((service) => {
      const remark = troubles.get(service.ID) ?? remarkOf(service)
      const usage: Usage = used.get(service.ID) ?? {}
      return { service, usage, ...remark }
    })
  const weight = ({ usage, rank }: (typeof all)[number]): readonly [number, number] => {
    const { Cpu = -1, Memory = -1, Connections = -1 } = usage
    // Rows are sorted by the rounded value that is displayed, so that they do not swap places
    // because of invisible differences.
    const cpu = Math.round(Cpu * 100)
    const amount = { trouble: cpu, cpu, memory: Memory, connections: Connections, name: 0 }[order]
    return [order === 'trouble' ? rank : 0, amount]
  }
  const sorted = all.toSorted((one, other) => {
    const [left, right] = [weight(one), weight(other)]
    return right[0] - left[0] || right[1] - left[1]
  })
  return sorted.flatMap(({ service, usage, note, colour }): readonly ServiceLine[] => {
    const name = shown(service.Name)
    const cells = {
      name,
      node: '',
      running: `${service.Running}/${service.Desired}`,
      ...usageCells(usage),
    }
    const below = (named.length === 0 ? [] : service.Tasks).map((task) =>
      taskLine(task, {
        service: name,
        node: nodes.get(task.NodeID)?.Name,
        usage: tasks.get(task.ID),
      }),
    )
    return [{ id: service.ID, name, isTask: false, cells, note, colour }, ...below]
  })
}

interface Remark {
  readonly note: string
  readonly colour?: Colour | undefined
  /** Rows with a higher rank are listed first. */
  readonly rank: number
}

/**
 * Returns the first message of `agent status` for each service. The service's name is removed from
 * the message, because the row already shows the name.
 */
function problemsOf({ Conditions }: Overview): ReadonlyMap<string, Remark> {
  const troubles = new Map<string, Remark>()
  for (const cause of Conditions) {
    for (const { ServiceID, Kind, Subject, Message } of [cause, ...cause.Follows]) {
      if (ServiceID === undefined || troubles.has(ServiceID)) continue
      const isOwn = Kind === 'task-fails' || Kind === 'task-waits' || Kind === 'update'
      const rest = Message.slice(Subject.length).replace(/^:? (has |is )?|\.$/g, '')
      // An older agent sends the message "waits for it", where "it" is a node. That word is
      // replaced with the node's name here.
      const note = isOwn
        ? rest.replace(/^waits for it\b/, () => `waits for ${cause.Subject}`)
        : Message
      const colour = cause.Urgent ? 'red' : 'yellow'
      troubles.set(ServiceID, { note: shown(note), colour, rank: cause.Urgent ? 4 : 3 })
    }
  }
  return troubles
}

/**
 * Returns the note to show next to a service that has no current problem. The note describes, for
 * example, the progress of an update or a recent error.
 */
function remarkOf({ Update, Tasks, Completed }: ServiceWithTasks): Remark {
  if (Update?.State === 'updating' || Update?.State === 'rollback_started') {
    const what = Update.State === 'updating' ? 'updating' : 'rolling back'
    return { note: `${what}, ${Update.Done} of ${Update.Total} done`, rank: 1 }
  }
  const error = Tasks.find((task) => task.Error !== undefined)?.Error
  if (error !== undefined) return { note: shown(error), rank: 2 }
  return { note: Completed === undefined ? '' : `${Completed} completed`, rank: 0 }
}

function taskLine(
  { ID, Slot, State, Error: error, Download = '' }: TaskRow,
  of: {
    readonly service: string
    readonly node: string | undefined
    readonly usage: Usage | undefined
  },
): ServiceLine {
  const name = Slot === 0 ? of.service : `${of.service}.${Slot}`
  const place = { name: `  ${name}`, node: shown(of.node ?? none), running: State }
  return {
    id: ID,
    name,
    isTask: true,
    cells: { ...place, ...usageCells(of.usage ?? {}) },
    note: shown(error ?? Download),
    colour: State === 'failed' || State === 'rejected' ? 'red' : undefined,
  }
}

function statusOf({ State, Availability }: NodeRow): string {
  return capitalize(State === 'ready' && Availability !== 'active' ? Availability : State)
}

function nodeCells(node: NodeUsage, isFull: boolean): Row<NodeColumn>['cells'] {
  const { Cpu, Cpus, Memory, MemoryTotal, Disk, DiskTotal = 0 } = node
  return {
    cpu: Cpu === undefined ? none : percent(Math.min(1, Cpu / Cpus)),
    memory: pair([Memory, MemoryTotal], ''),
    disk:
      Disk === undefined || DiskTotal === 0
        ? none
        : `${Math.min(100, Math.ceil((100 * Disk) / DiskTotal))}%${isFull ? '!' : ''}`,
    network: pair([node.Received, node.Sent], '/s'),
    tasks: String(node.Tasks),
  }
}

function usageCells({ Cpu, Memory, Connections, Received, Sent, Read, Written }: Usage) {
  return {
    cpu: Cpu === undefined ? none : percent(Cpu),
    memory: Memory === undefined ? none : formatBytes(Memory),
    connections:
      Connections === undefined
        ? none
        : String(Number(Connections.toFixed(Connections < 10 ? 1 : 0))),
    network: pair([Received, Sent], '/s'),
    block: pair([Read, Written], '/s'),
  }
}

function percent(part: number): string {
  return `${Math.round(part * 100)}%`
}

/**
 * Formats two sizes, such as "4.9 / 8.2 GB". Both sizes use the unit that suits the larger size.
 */
function pair([one, other]: readonly (number | undefined)[], suffix: string): string {
  if (one === undefined || other === undefined) return none
  const units = ['kB', 'MB', 'GB', 'TB']
  const power = units.findLastIndex(
    (_, at) => at === 0 || Math.max(one, other) >= 999.5 * 1e3 ** at,
  )
  const number = (bytes: number): string => {
    const value = bytes / 1e3 ** (power + 1)
    return value.toFixed(value < 9.95 ? 1 : 0)
  }
  return `${number(one)} / ${number(other)} ${units[power]}${suffix}`
}

/** Removes terminal control characters, because names and errors come from other machines. */
export function shown(text: string): string {
  return sanitizeText(text, textMax)
}

function byId<One extends { readonly ID: string }>(
  all: readonly One[] = [],
): ReadonlyMap<string, One> {
  return new Map(all.map((one) => [one.ID, one]))
}
