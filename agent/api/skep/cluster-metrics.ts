// Produces the cluster-wide metrics. Only the leader exports them, so Prometheus receives each
// series once even if it scrapes all managers.
//
// The `instance` label is the cluster ID. If Prometheus has `honor_labels` enabled, a series
// therefore continues when the leader changes. No label contains a task ID, because every restart
// of a task would then create a new series. docs/metrics.md lists all metrics.

import { CodedError } from '../../../core/base/error.ts'
import { certificateStatus } from '../../../core/control/domains/certificate-status.ts'
import { type Node, nodeName } from '../../../core/object/node.ts'
import type { Service } from '../../../core/object/service.ts'
import { shownSlot, slotKey, type Task } from '../../../core/object/task.ts'
import type { Conditions } from '../../../core/status/condition.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { formatFleets } from '../../../core/status/fleet-json.ts'
import { withoutGroups } from '../../../core/status/groups.ts'
import { shortId } from '../../../core/status/overview.ts'
import { countTasks, isOfCurrentRun } from '../../../core/status/task-counts.ts'
import { nodeUpgradeStates, upgradeProgress } from '../../../core/status/upgrade-progress.ts'
import { hostsOf } from '../../../core/store/hosts.ts'
import type { ServiceCounts } from '../../../core/store/query.ts'
import type { View } from '../../../core/store/view.ts'
import type { ClusterCounters, NodeCounters, Totals } from '../../../core/usage/counters.ts'
import { type Column, type Metric, single, tabulate } from '../../base/metrics.ts'
import type { ControlApi } from '../backend.ts'
import { addressMetrics } from './address-metrics.ts'
import { createViewSource } from './overview-source.ts'
import { volumeMetrics } from './volume-metrics.ts'

/**
 * The time limit for collecting usage counters. It is longer than the 5 s in which nodes must
 * respond, and shorter than Prometheus's default timeout of 10 s.
 */
const countersMsMax = 8_000

/** Returns the cluster metrics only if a quorum confirms that this node is still the leader. */
export async function leaderMetrics(backend: ControlApi): Promise<readonly Metric[]> {
  const { nodeId } = backend.state()
  const isLeader = (): boolean =>
    nodeId !== undefined && backend.managerStatus(nodeId)?.isLeader === true
  if (!isLeader()) return []
  try {
    const counters = await (await backend.usage()).counters(AbortSignal.timeout(countersMsMax))
    await backend.read()
    if (!isLeader()) return []
    const input = createViewSource(backend).now()
    const conditions = conditionsOf(input.view, input)
    return clusterMetrics(input.view, { counters, conditions, nowMs: backend.nowMs() })
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return []
  }
}

export interface ClusterFacts {
  readonly conditions: Conditions
  readonly counters: ClusterCounters
  readonly nowMs: number
}

export function clusterMetrics(view: View, facts: ClusterFacts): readonly Metric[] {
  const instance = view.cluster()?.id ?? ''
  const labelOf = nodeLabels(view)
  return [
    ...conditionMetrics(facts.conditions),
    ...nodeMetrics(view, { counters: facts.counters, labelOf }),
    ...serviceMetrics(view, labelOf),
    ...addressMetrics(view, labelOf),
    ...volumeMetrics(view, labelOf),
    ...slotMetrics(facts.counters, labelOf),
    ...certificateMetrics(view, facts.nowMs),
    ...upgradeMetrics(view),
    ...fleetMetrics(view, facts.nowMs),
  ].map((metric) => ({
    ...metric,
    samples: metric.samples.map(({ labels, value }) => ({
      labels: { instance, ...labels },
      value,
    })),
  }))
}

type NodeLabel = (id: string) => string

/**
 * Returns a function that gives each node a Prometheus label with the node's host name. If nodes
 * share a host name, the node ID is appended. Equal labels would produce duplicate series, which
 * make the whole scrape invalid.
 */
function nodeLabels(view: View): NodeLabel {
  const labels = new Map<string, string>()
  for (const [name, nodes] of Map.groupBy(view.all('node'), nodeName)) {
    for (const { id } of nodes) labels.set(id, nodes.length > 1 ? `${name} ${shortId(id)}` : name)
  }
  return (id) => labels.get(id) ?? id
}

/** A cluster has these series only after its first upgrade. */
function upgradeMetrics(view: View): readonly Metric[] {
  const { State, Nodes } = upgradeProgress(view)
  if (State === 'none') return []
  const samples = nodeUpgradeStates.map((state) => ({
    labels: { state },
    value: Nodes.filter((node) => node.State === state).length,
  }))
  const help = 'Number of nodes in each state of the last upgrade of the agents.'
  return [{ name: 'skep_upgrade_nodes', type: 'gauge', help, samples }]
}

function fleetMetrics(view: View, nowMs: number): readonly Metric[] {
  const samples = formatFleets(view, nowMs).flatMap(({ Stack: stack, Counts }) =>
    Object.entries(Counts).map(([state, value]) => ({ labels: { stack, state }, value })),
  )
  const help = 'Number of nodes of a fleet in each state.'
  return samples.length === 0 ? [] : [{ name: 'skep_stack_nodes', type: 'gauge', help, samples }]
}

function conditionMetrics({ conditions, moreCount }: Conditions): readonly Metric[] {
  const all = withoutGroups(conditions).flatMap((condition) => [condition, ...condition.follows])
  const distinct = new Map(
    all.map(({ kind, subject }) => [`${kind} ${subject}`, { kind, subject }]),
  )
  return [
    single(
      {
        name: 'skep_conditions',
        type: 'gauge',
        help: 'Number of problems, as counted by agent status.',
      },
      conditions.length + moreCount,
    ),
    {
      name: 'skep_condition',
      type: 'gauge',
      help: '1 for each problem and consequence that agent status lists.',
      samples: [...distinct.values()].map((labels) => ({ labels, value: 1 })),
    },
  ]
}

/**
 * Returns the resource usage metrics of a node or a slot. A slot is one replica of a service,
 * across all the tasks that have run it.
 */
function usageColumns(of: 'node' | 'slot', who: string): readonly Column<Totals>[] {
  const counter = (name: string, help: string) =>
    ({ name: `skep_${of}_${name}_total`, type: 'counter', help }) as const
  const network = counter(
    'network_bytes',
    `Bytes that ${who} has received and sent over the network.`,
  )
  const disk = counter('disk_io_bytes', `Bytes that ${who} has read from and written to disks.`)
  return [
    {
      ...counter('cpu_seconds', `CPU time that ${who} has used.`),
      value: (row) => row.cpuSeconds,
    },
    {
      name: `skep_${of}_memory_bytes`,
      type: 'gauge',
      help: `Memory that ${who} uses, excluding reclaimable cache.`,
      value: (row) => row.memoryBytes,
    },
    { ...network, labels: { direction: 'in' }, value: (row) => row.receivedBytes },
    { ...network, labels: { direction: 'out' }, value: (row) => row.sentBytes },
    { ...disk, labels: { direction: 'read' }, value: (row) => row.readBytes },
    { ...disk, labels: { direction: 'write' }, value: (row) => row.writtenBytes },
  ]
}

function gauge<Row>(name: string, help: string, value: Column<Row>['value']): Column<Row> {
  return { name, help, type: 'gauge', value }
}

const machineColumns: readonly Column<NodeCounters>[] = [
  ...usageColumns('node', 'the machine'),
  gauge('skep_node_cpus', 'Number of processors of the machine.', (row) => row.cpus),
  gauge(
    'skep_node_memory_size_bytes',
    'Total memory of the machine.',
    (row) => row.memoryTotalBytes,
  ),
  gauge(
    'skep_node_disk_used_bytes',
    'Used space on the disk that stores the containers.',
    (row) => row.diskUsedBytes,
  ),
  gauge(
    'skep_node_disk_size_bytes',
    'Used and free space on the disk that stores the containers.',
    (row) => row.diskTotalBytes,
  ),
]

function nodeMetrics(
  view: View,
  { counters, labelOf }: { readonly counters: ClusterCounters; readonly labelOf: NodeLabel },
): readonly Metric[] {
  const nodes = view.all('node').map((row) => ({ labels: { node: labelOf(row.id) }, row }))
  const machines = counters.nodes.map((row) => ({ labels: { node: labelOf(row.nodeId) }, row }))
  const answered = new Set(counters.nodes.map(({ nodeId }) => nodeId))
  const columns: readonly Column<Node>[] = [
    gauge('skep_node_up', '1 while the node is ready.', (row) => +(row.status.state === 'ready')),
    gauge(
      'skep_node_usage_up',
      '1 if the node reported its resource usage for this scrape.',
      ({ id }) => +answered.has(id),
    ),
    gauge(
      'skep_node_figures_up',
      'Former name of skep_node_usage_up.',
      ({ id }) => +answered.has(id),
    ),
  ]
  return [
    {
      name: 'skep_node_info',
      type: 'gauge',
      help: 'Role and availability of the node, as labels.',
      samples: nodes.map(({ labels, row: { spec } }) => ({
        labels: { ...labels, role: spec.role, availability: spec.availability },
        value: 1,
      })),
    },
    ...tabulate(columns, nodes),
    ...tabulate(machineColumns, machines),
  ]
}

const serviceColumns: readonly Column<ServiceCounts>[] = [
  gauge(
    'skep_service_replicas_desired',
    'Number of tasks that should be running.',
    (row) => row.desired,
  ),
  gauge('skep_service_replicas_running', 'Number of running tasks.', (row) => row.running),
]

const restartColumn: Column<Task> = {
  name: 'skep_slot_restarts_total',
  type: 'counter',
  help: 'Number of times that a task of the slot exited and was replaced since the service was last updated.',
  value: ({ restarts }) => restarts?.count ?? 0,
}

function serviceMetrics(view: View, labelOf: NodeLabel): readonly Metric[] {
  const services = view.all('service')
  const counts = services.map((service) => ({
    labels: { service: service.spec.name },
    row: countTasks(view, service),
  }))
  // Only global services get a node label. In a replicated service, a replica may move to another
  // node when its task is replaced. A node label would then change, which would start a new
  // Prometheus series.
  const slots = services.flatMap((service) =>
    newestTasks(view, service).map((row) => ({
      labels: {
        service: service.spec.name,
        slot: String(shownSlot(row)),
        ...(row.slot === 0 ? { node: labelOf(row.nodeId ?? '') } : {}),
      },
      row,
    })),
  )
  return [...tabulate(serviceColumns, counts), ...tabulate([restartColumn], slots)]
}

/** Returns the newest task of each slot. */
function newestTasks(view: View, service: Service): readonly Task[] {
  const newest = new Map<string, Task>()
  for (const task of view.tasksOfService(service.id)) {
    if (task.desiredState === 'remove' || !isOfCurrentRun(view, service, task)) continue
    const known = newest.get(slotKey(task))
    if (known === undefined || known.createdAtMs < task.createdAtMs) newest.set(slotKey(task), task)
  }
  return [...newest.values()]
}

function slotMetrics({ slots }: ClusterCounters, labelOf: NodeLabel): readonly Metric[] {
  return tabulate(
    usageColumns('slot', 'the slot on this node'),
    slots.map((row) => ({
      labels: { service: row.service, slot: String(row.slot), node: labelOf(row.nodeId) },
      row,
    })),
  )
}

function certificateMetrics(view: View, nowMs: number): readonly Metric[] {
  const samples = [...hostsOf(view).keys()].flatMap((host) => {
    const { served, source } = certificateStatus(view, host, nowMs)
    // Omit a temporary certificate from the metrics. Its expiry date is far in the future, which
    // would suggest that all is well although browsers do not trust the certificate.
    if (served === undefined || served.isStandIn) return []
    return [{ labels: { host, source }, value: Math.floor(served.endMs / 1000) }]
  })
  const help =
    'Expiry of the certificate that is served for the host name, as a Unix time in seconds.'
  return [{ name: 'skep_certificate_expiry_timestamp_seconds', type: 'gauge', help, samples }]
}
