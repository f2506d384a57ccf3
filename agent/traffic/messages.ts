// The messages between the agent and a traffic process. The two may be of different versions, so fields
// and types may be added, but never changed. Both sides ignore what they do not know.
//
//   agent                                        traffic process
//   attaches (mailbox.ts)                 -->
//                                         <--    hello, with duplicates of its listening sockets
//   tables, drain, poll, statistics, leave -->
//                                         <--    reply, for each of them
//                                         <--    want: a client needs a tunnel to a node
//   tunnel, with its socket; no-tunnel    -->
//
// The traffic process parses requests from the Internet, so the agent validates its reports.

import { type ErrorEvent, errorEvents } from '../../core/base/error-events.ts'
import type { NodeId, TaskId } from '../../core/base/id.ts'
import type { Level, LogFields } from '../../core/base/log-record.ts'
import type { RefusingTask, TaskFailures } from '../../core/object/port-check.ts'
import type { HostStats, IngressStatus, PortOverflow } from '../../net/balance/ingress.ts'
import type { AccessBatch, AccessLine } from '../../net/balance/web/access-batch.ts'
import type {
  AuthQuestion,
  OutsideCommand,
  OutsideReport,
} from '../../net/balance/web/outside-calls.ts'
import type { ConnectionEnds } from '../../net/cluster/open-connections.ts'
import { type Certificate, certificateShape } from '../../net/secure/certificate.ts'
import {
  count,
  flag,
  id,
  invalid,
  list,
  oneOf,
  optional,
  readFields,
  refine,
  shown,
  struct,
  text,
  timeMs,
  union,
} from '../../net/wire/check.ts'
import { readTotals, reportShape, unansweredTasks } from '../../net/wire/port-report.ts'
import type { HeldSocket } from './socket-holder.ts'
import type { TableChange } from './tables.ts'

/**
 * What a traffic process does when its agent stops.
 *
 *   keep    Serve on, because another agent will adopt the process.
 *   pause   Close the listening sockets, and keep the connections for a minute, in case an agent follows.
 *   hold    Finish the requests, and keep the listening sockets for a released agent (socket-holder.ts).
 *   end     Close everything.
 */
export type Fate = 'keep' | 'pause' | 'hold' | 'end'

/** The orders that get a reply. */
export type Question =
  | TablesOrder
  | { readonly type: 'drain'; readonly taskId: TaskId; readonly withinMs?: number }
  | { readonly type: 'poll' }
  | { readonly type: 'statistics' }
  | { readonly type: 'leave'; readonly fate: Fate }

export type Order =
  | (Question & { readonly id: number })
  | TunnelOrder
  /** `isRefused` is false if the node has not responded. */
  | { readonly type: 'no-tunnel'; readonly nodeId: NodeId; readonly isRefused: boolean }
  /** If the node has only rotated its key, the tunnel's clients may finish first. */
  | {
      readonly type: 'end-tunnel'
      readonly tunnelId: string
      readonly reason: string
      readonly isSuperseded: boolean
    }
  | OutsideCommand

/** Its descriptors are the inherited sockets, followed by those of the changed DNS servers. */
export interface TablesOrder {
  readonly type: 'tables'
  readonly change: TableChange
  /** False for a process that has a successor, and only keeps its connections. */
  readonly isListening: boolean
  /** True once the process has served an agent that is not on trial. */
  readonly isProven: boolean
  /** The names of the listening sockets that come from another process. */
  readonly inherited: readonly string[]
  /** True if clients have queued up in those sockets. */
  readonly hasBacklog: boolean
}

/** Its descriptor is the connection, on which the agent has completed the handshake. */
export interface TunnelOrder {
  readonly type: 'tunnel'
  readonly tunnel: TunnelFacts
  readonly sendKey: Uint8Array
  readonly receiveKey: Uint8Array
  readonly rest: Uint8Array
}

/** The public facts about a tunnel, from which any later agent can decide whether it may stay. */
export interface TunnelFacts {
  readonly id: string
  readonly isDialer: boolean
  readonly incarnation: string
  readonly certificate: Certificate
  readonly ends: ConnectionEnds
}

export type Report =
  | Hello
  | Reply
  | { readonly type: 'want'; readonly nodeId: NodeId }
  | { readonly type: 'tunnel-closed'; readonly tunnelId: string }
  | { readonly type: 'access'; readonly batch: AccessBatch }
  | {
      readonly type: 'log'
      readonly level: Level
      readonly event: string
      readonly fields: LogFields
    }
  | { readonly type: 'crash'; readonly error: string }
  | OutsideReport

export interface Hello {
  readonly type: 'hello'
  /** Identifies the executable that has started the process. */
  readonly build: string
  /** The time since the process has stopped listening. It is absent while the process listens. */
  readonly retiredMs?: number
  /** True after the fate `hold`, from which a process does not return. */
  readonly isHolding: boolean
  readonly isProven: boolean
  /** The names of the message's descriptors. */
  readonly sockets: readonly string[]
  readonly tunnels: readonly TunnelFacts[]
}

export interface Reply {
  readonly type: 'reply'
  readonly id: number
  /** True if the process has no clients. */
  readonly isIdle: boolean
  /** The ports with their local tasks, if they have changed since the last reply. */
  readonly ports?: readonly IngressStatus[]
  /** The listening sockets, if they have changed since the last reply. */
  readonly sockets?: readonly HeldSocket[]
  /** The failing tasks, if they have changed since the last reply. An older process omits them. */
  readonly failures?: TaskFailures
  readonly statistics?: Statistics
}

export interface Statistics {
  readonly ports: readonly IngressStatus[]
  readonly hosts: readonly HostStats[]
  readonly overflows: readonly PortOverflow[]
  readonly cpuMs: number
  readonly residentBytes: number
}

/** The kinds of the streams that reach a task on another node without a tunnel. */
export const meshKinds = {
  connect: 'mesh.connect',
  datagrams: 'mesh.datagrams',
  ping: 'mesh.ping',
} as const

const rowsMax = 1_000_000
const name = text(1_024)
const long = text(1024 * 1024)

const ports = list(
  struct<IngressStatus>('port', {
    ...reportShape,
    held: optional(count()),
    badHeaders: optional(count()),
    isOfHosts: optional(refine(flag, () => true as const)),
  }),
  rowsMax,
)

const tunnel = struct<TunnelFacts>('tunnel', {
  id: name,
  isDialer: flag,
  incarnation: name,
  certificate: struct<Certificate>('certificate', certificateShape),
  ends: struct<ConnectionEnds>('ends', { nodeId: id, localHost: name, remoteHost: name }),
})

const statistics = struct<Statistics>('statistics', {
  ports,
  hosts: list(
    struct<HostStats>('host', {
      serviceName: name,
      answers: list(count(), 16),
      totals: list(readTotals, rowsMax),
    }),
    rowsMax,
  ),
  overflows: list(
    struct<PortOverflow>('overflow', {
      port: count(),
      hostAddress: optional(name),
      refused: count(),
      evicted: count(),
    }),
    rowsMax,
  ),
  cpuMs: count(),
  residentBytes: count(),
})

const failures = struct<TaskFailures>('failures', {
  refusing: list(
    struct<RefusingTask>('task', {
      taskId: id,
      port: count(),
      failures: count(),
      connections: count(),
    }),
    rowsMax,
  ),
  unanswered: unansweredTasks,
})

const question = struct<AuthQuestion>('question', { url: long, fields: list(long, 10_000) })
const step = oneOf('resume', 'abort')

const logFields = refine(readFields, (fields): LogFields => {
  const rows = Object.entries(fields).map(([key, value]) => {
    if (typeof value === 'string' || typeof value === 'number' || typeof value === 'boolean')
      return [key, value]
    throw invalid(key, 'is not a value of a log line')
  })
  return Object.fromEntries(rows)
})

const shapes: Parameters<typeof union<Report>>[1] = {
  hello: {
    build: name,
    retiredMs: optional(count()),
    isHolding: flag,
    isProven: flag,
    sockets: list(name, rowsMax),
    tunnels: list(tunnel, rowsMax),
  },
  reply: {
    id: count(),
    isIdle: flag,
    ports: optional(ports),
    sockets: optional(
      list(struct<HeldSocket>('socket', { name, fd: count(), inode: count() }), rowsMax),
    ),
    failures: optional(failures),
    statistics: optional(statistics),
  },
  want: { nodeId: id },
  'tunnel-closed': { tunnelId: name },
  access: {
    batch: struct<AccessBatch>('batch', {
      upstream: name,
      lines: list(struct<AccessLine>('line', { ageMs: timeMs, text: shown(65_536) }), rowsMax),
      dropped: count(),
    }),
  },
  log: { level: oneOf('error', 'warn', 'info', 'debug'), event: name, fields: logFields },
  crash: { error: long },
  outside: {
    id: count(),
    step: (value, key) => (typeof value === 'string' ? step(value, key) : question(value)),
  },
}

const readKnown = union<Report>('report', shapes)

/** Returns undefined for a type that only a newer version knows. Throws `bad-request`. */
export function readReport(value: unknown): Report | undefined {
  const type = name(readFields(value, 'report')['type'], 'type')
  return Object.hasOwn(shapes, type) ? readKnown(value) : undefined
}

export function isErrorEvent(event: string): event is ErrorEvent {
  return Object.hasOwn(errorEvents, event)
}
