// Produces the node metrics of GET /skep/metrics. To add metrics, write a function that returns
// them and call it in `nodeMetrics`.

import { defined } from '../../core/base/defined.ts'
import type { BackendReport, PortReport } from '../../core/object/port-report.ts'
import type { HostStats, PortOverflow } from '../../net/balance/ingress.ts'
import { type Column, type Metric, single, tabulate } from '../base/metrics.ts'
import { version } from '../base/version.ts'
import type { Statistics } from '../traffic/messages.ts'

/** Returns all metrics of a node. A node outside a cluster has no metrics for published ports. */
export function nodeMetrics(node: {
  readonly longestPauseMs: number
  readonly ports: readonly PortReport[]
  readonly hosts: readonly HostStats[]
  readonly overflows?: readonly PortOverflow[]
  readonly traffic?: Pick<Statistics, 'cpuMs' | 'residentBytes'>
}): readonly Metric[] {
  return [
    ...processMetrics(node.longestPauseMs),
    ...(node.traffic === undefined ? [] : trafficMetrics(node.traffic)),
    ...portMetrics(node.ports),
    ...hostMetrics(node.hosts),
    ...overflowMetrics(node.overflows ?? []),
  ]
}

function trafficMetrics({
  cpuMs,
  residentBytes,
}: Pick<Statistics, 'cpuMs' | 'residentBytes'>): readonly Metric[] {
  return [
    single(
      {
        name: 'skep_traffic_cpu_seconds_total',
        type: 'counter',
        help: 'CPU time that the traffic process has used, in seconds.',
      },
      cpuMs / 1_000,
    ),
    single(
      {
        name: 'skep_traffic_resident_memory_bytes',
        type: 'gauge',
        help: 'Resident memory of the traffic process, including the pages of its executable.',
      },
      residentBytes,
    ),
  ]
}

/** Returns the process metrics. CPU and memory have the names of Prometheus's client libraries. */
function processMetrics(longestPauseMs: number): readonly Metric[] {
  const { user, system } = process.cpuUsage()
  return [
    {
      name: 'skep_agent_info',
      help: 'Version of the agent, as a label.',
      type: 'gauge',
      samples: [{ labels: { version }, value: 1 }],
    },
    single(
      {
        name: 'process_cpu_seconds_total',
        type: 'counter',
        help: 'CPU time that the agent has used, in seconds.',
      },
      (user + system) / 1e6,
    ),
    single(
      {
        name: 'process_resident_memory_bytes',
        type: 'gauge',
        help: 'Resident memory of the agent, including the pages of its executable.',
      },
      process.memoryUsage.rss(),
    ),
    single(
      {
        name: 'skep_agent_longest_pause_seconds',
        type: 'gauge',
        help: "Longest pause of the agent's main thread in the last hour, in seconds.",
      },
      longestPauseMs / 1_000,
    ),
  ]
}

const portColumns: readonly Column<PortReport>[] = [
  {
    name: 'skep_ingress_listening',
    type: 'gauge',
    help: '1 if this node is listening on the port, and 0 if it cannot, for example because the port is in use.',
    value: ({ state }) => (state === 'listening' ? 1 : 0),
  },
  {
    name: 'skep_ingress_connections',
    type: 'gauge',
    help: 'Clients that are currently connected to the port on this node.',
    value: ({ connections = 0 }) => connections,
  },
  {
    name: 'skep_ingress_connections_total',
    type: 'counter',
    help: 'Connections to tasks on behalf of clients of this node.',
    value: ({ totals }) => totals.connections - totals.carried,
  },
  {
    name: 'skep_ingress_forwarded_connections_total',
    type: 'counter',
    help: 'Connections to tasks on this node on behalf of clients of other nodes.',
    value: ({ totals }) => totals.carried,
  },
  {
    name: 'skep_ingress_carried_connections_total',
    type: 'counter',
    help: 'Former name of skep_ingress_forwarded_connections_total.',
    value: ({ totals }) => totals.carried,
  },
  {
    name: 'skep_ingress_bytes_total',
    type: 'counter',
    labels: { direction: 'in' },
    help: 'Bytes transferred between clients and tasks. Traffic between two nodes is counted on both.',
    value: ({ totals }) => totals.bytesIn,
  },
  {
    name: 'skep_ingress_bytes_total',
    type: 'counter',
    labels: { direction: 'out' },
    help: '',
    value: ({ totals }) => totals.bytesOut,
  },
  {
    name: 'skep_ingress_retries_total',
    type: 'counter',
    help: 'Connection attempts that were retried with another task.',
    value: ({ totals }) => totals.retries,
  },
  {
    name: 'skep_ingress_failures_total',
    type: 'counter',
    help: 'Connections that a task refused, or closed before responding.',
    value: ({ totals }) => totals.failures,
  },
  {
    name: 'skep_ingress_refused_total',
    type: 'counter',
    help: 'Clients that were rejected because of the connection limit or because no task accepted them in time.',
    value: ({ refused = 0 }) => refused,
  },
]

const taskColumns: readonly Column<BackendReport>[] = [
  {
    name: 'skep_ingress_task_connections',
    type: 'gauge',
    help: 'Open connections to the task.',
    value: ({ connections }) => connections,
  },
  {
    name: 'skep_ingress_task_connections_total',
    type: 'counter',
    help: 'Connections to the task. The place label is the address of a local task, or the node ID of a remote task.',
    value: ({ connectionsTotal }) => connectionsTotal,
  },
  {
    name: 'skep_ingress_task_bytes_total',
    type: 'counter',
    labels: { direction: 'in' },
    help: 'Bytes transferred between clients and the task.',
    value: ({ bytesIn }) => bytesIn,
  },
  {
    name: 'skep_ingress_task_bytes_total',
    type: 'counter',
    labels: { direction: 'out' },
    help: '',
    value: ({ bytesOut }) => bytesOut,
  },
  {
    name: 'skep_ingress_task_failures_total',
    type: 'counter',
    help: 'Connections that the task refused, or closed before responding.',
    value: ({ failures }) => failures,
  },
]

/** Returns the metrics of each published port and of each task behind it. */
export function portMetrics(ports: readonly PortReport[]): readonly Metric[] {
  const named = ports.map((port) => ({ labels: portLabels(port), row: port }))
  const tasks = ports.flatMap((port) =>
    port.backends.map((row) => ({
      labels: { ...portLabels(port), task: row.taskId, place: row.place },
      row,
    })),
  )
  return [...tabulate(portColumns, named), ...tabulate(taskColumns, tasks)]
}

const hostColumns: readonly Column<HostStats>[] = [
  ...[1, 2, 3, 4, 5].map(
    (digit): Column<HostStats> => ({
      name: 'skep_host_requests_total',
      labels: { code: `${digit}xx` },
      type: 'counter',
      help: 'Requests for host names that this node has answered. The service label is empty for an unknown host name.',
      value: ({ answers }) => answers[digit] ?? 0,
    }),
  ),
  ...(['in', 'out'] as const).map(
    (direction): Column<HostStats> => ({
      name: 'skep_host_bytes_total',
      labels: { direction },
      type: 'counter',
      help: 'Bytes of requests for host names and of their responses, counted on the node that runs the task.',
      value: ({ totals }) =>
        totals.reduce(
          (sum, one) => sum + (direction === 'in' ? one.servedBytesIn : one.servedBytesOut),
          0,
        ),
    }),
  ),
]

/** Returns the metrics of the services that have host names. */
function hostMetrics(hosts: readonly HostStats[]): readonly Metric[] {
  return tabulate(
    hostColumns,
    hosts.map((row) => ({ labels: { service: row.serviceName }, row })),
  )
}

const overflowColumns = (['refused', 'evicted'] as const).map(
  (result): Column<PortOverflow> => ({
    name: 'skep_ingress_full_total',
    labels: { result },
    type: 'counter',
    help: 'Connections that were refused, or closed to make room, because a TCP port was full or the node had no file descriptors left.',
    value: (row) => row[result],
  }),
)

function overflowMetrics(overflows: readonly PortOverflow[]): readonly Metric[] {
  const named = overflows.map((row) => ({
    labels: { port: String(row.port), ...defined({ address: row.hostAddress }) },
    row,
  }))
  return tabulate(overflowColumns, named)
}

function portLabels({
  serviceName,
  port,
  protocol,
  hostAddress,
}: PortReport): Readonly<Record<string, string>> {
  return {
    service: serviceName,
    port: String(port),
    protocol,
    ...(hostAddress === undefined ? {} : { address: hostAddress }),
  }
}
