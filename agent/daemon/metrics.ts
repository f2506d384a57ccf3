// Produces the node metrics of GET /skep/metrics. To add metrics, write a function that returns
// them and call it in `nodeMetrics`.

import type { BackendReport, PortReport } from '../../core/object/port-report.ts'
import type { HostStats } from '../../net/balance/ingress.ts'
import { type Column, type Metric, single, tabulate } from '../base/metrics.ts'
import { version } from '../base/version.ts'

/** Returns all metrics of a node. A node outside a cluster has no port metrics. */
export function nodeMetrics(node: {
  readonly ports: readonly PortReport[]
  readonly hosts: readonly HostStats[]
}): readonly Metric[] {
  return [...processMetrics(), ...portMetrics(node.ports), ...hostMetrics(node.hosts)]
}

/** Returns the process metrics, with the names that Prometheus's client libraries use. */
function processMetrics(): readonly Metric[] {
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
        help: 'Memory of the agent, pages of its executable included.',
      },
      process.memoryUsage.rss(),
    ),
  ]
}

const portColumns: readonly Column<PortReport>[] = [
  {
    name: 'skep_ingress_listening',
    type: 'gauge',
    help: '1 while this node listens on the port; 0: it cannot, another program has it perhaps.',
    value: ({ state }) => (state === 'listening' ? 1 : 0),
  },
  {
    name: 'skep_ingress_connections',
    type: 'gauge',
    help: 'Clients that are connected with the port of this node now.',
    value: ({ connections = 0 }) => connections,
  },
  {
    name: 'skep_ingress_connections_total',
    type: 'counter',
    help: 'Connections to tasks for clients of this node.',
    value: ({ totals }) => totals.connections - totals.carried,
  },
  {
    name: 'skep_ingress_carried_connections_total',
    type: 'counter',
    help: 'Connections to tasks of this node for clients of other nodes.',
    value: ({ totals }) => totals.carried,
  },
  {
    name: 'skep_ingress_bytes_total',
    type: 'counter',
    labels: { direction: 'in' },
    help: 'Bytes between clients and tasks; what crosses nodes is counted at both.',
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
    help: 'Times that another task was tried, after one had not taken a connection.',
    value: ({ totals }) => totals.retries,
  },
  {
    name: 'skep_ingress_failures_total',
    type: 'counter',
    help: 'Connections that a task did not take, or broke off before it had answered.',
    value: ({ totals }) => totals.failures,
  },
  {
    name: 'skep_ingress_refused_total',
    type: 'counter',
    help: 'Clients that were sent away: too many, or no task took them in time.',
    value: ({ refused = 0 }) => refused,
  },
]

const taskColumns: readonly Column<BackendReport>[] = [
  {
    name: 'skep_ingress_task_connections',
    type: 'gauge',
    help: 'Connections with the task now.',
    value: ({ connections }) => connections,
  },
  {
    name: 'skep_ingress_task_connections_total',
    type: 'counter',
    help: 'Connections with the task; place is the address of a task here, or the id of its node.',
    value: ({ connectionsTotal }) => connectionsTotal,
  },
  {
    name: 'skep_ingress_task_bytes_total',
    type: 'counter',
    labels: { direction: 'in' },
    help: 'Bytes between clients and the task.',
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
    help: 'Connections that the task did not take, or broke off before it had answered.',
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
      help: 'Requests by name that this node has answered; the service is empty where none had the name.',
      value: ({ answers }) => answers[digit] ?? 0,
    }),
  ),
  ...(['in', 'out'] as const).map(
    (direction): Column<HostStats> => ({
      name: 'skep_host_bytes_total',
      labels: { direction },
      type: 'counter',
      help: 'Bytes of requests by name and their answers, counted at the node of the task.',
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

function portLabels({ serviceName, port, protocol }: PortReport): Readonly<Record<string, string>> {
  return { service: serviceName, port: String(port), protocol }
}
