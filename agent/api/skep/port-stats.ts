// Combines the statistics of a service's published ports from all nodes, for `agent service
// inspect`. Connections are counted only on the node that accepted the client. Bytes are counted
// only on the node that runs the task. The sums therefore contain no duplicates, with one
// exception. If forwarding a connection between two nodes fails, both nodes count the failure.

import { defined } from '../../../core/base/defined.ts'
import type { NodeId, TaskId } from '../../../core/base/id.ts'
import type { BackendReport, NodePorts, PortReport } from '../../../core/object/port-report.ts'
import type { PortConfig, Service } from '../../../core/object/service.ts'
import { isInScope, scopeOf } from '../../../core/spec/serving-nodes.ts'
import type { View } from '../../../core/store/view.ts'
import type { ControlApi } from '../backend.ts'

type Document = Readonly<Record<string, unknown>>

/** Returns the statistics, or undefined if the service has no port that the agents serve. */
export async function portStats(
  backend: Pick<ControlApi, 'portReports'>,
  view: View,
  service: Service,
): Promise<Document | undefined> {
  const ports = service.endpoint.ports.filter(({ publishMode }) => publishMode !== 'host')
  if (ports.length === 0) return undefined
  const serving = view.all('node').filter((node) => isInScope(scopeOf(service.spec), node))
  const nodes = serving.map(({ id, status }) => ({
    id,
    isDown: status.state === 'down',
  }))
  const asked = nodes.filter(({ isDown }) => !isDown).map(({ id }) => id)
  const down = nodes.filter(({ isDown }) => isDown)
  const answers: readonly NodePorts[] = [
    ...(await backend.portReports(service.spec.name, asked)),
    ...down.map(({ id }) => ({ nodeId: id, missed: 'the node is down' })),
  ]
  return formatPortStats(view, { ports, answers })
}

export function formatPortStats(
  view: View,
  {
    ports,
    answers,
  }: { readonly ports: readonly PortConfig[]; readonly answers: readonly NodePorts[] },
): Document {
  const named = (nodeId: NodeId): Document => {
    const Hostname = view.get('node', nodeId)?.description?.hostname ?? ''
    return { NodeID: nodeId, Hostname }
  }
  const missed = answers.flatMap((answer) =>
    'missed' in answer ? [{ ...named(answer.nodeId), Reason: answer.missed }] : [],
  )
  return {
    Ports: ports.map((port) => {
      const seen = answers.flatMap((answer) => {
        const report = 'missed' in answer ? undefined : reportOf(answer.reports, port)
        if (report === undefined) return []
        return [{ nodeId: answer.nodeId, report: boundToOwnTasks(view, answer.nodeId, report) }]
      })
      const reports = seen.map(({ report }) => report)
      return {
        PublishedPort: port.publishedPort,
        Protocol: port.protocol,
        ...defined({ HostIp: port.hostAddress }),
        TargetPort: port.targetPort,
        ...sums(reports),
        Nodes: seen.map(({ nodeId, report }) => ({
          ...named(nodeId),
          State: report.state,
          ...defined({ Reason: report.reason }),
          ...sums([report]),
        })),
        Tasks: taskUsage(view, reports),
      }
    }),
    ...(missed.length === 0 ? {} : { Missed: missed, UnavailableNodes: missed }),
  }
}

/**
 * Corrects a node's report. If the node claims to run a task that the managers have assigned to
 * another node, the claim is removed.
 */
function boundToOwnTasks(view: View, nodeId: NodeId, report: PortReport): PortReport {
  const backends = report.backends.map((backend) => {
    const place = view.get('task', backend.taskId)?.nodeId ?? nodeId
    return { ...backend, isHere: backend.isHere && place === nodeId }
  })
  return { ...report, backends }
}

function reportOf(reports: readonly PortReport[], port: PortConfig): PortReport | undefined {
  return reports.find(
    (each) =>
      each.port === port.publishedPort &&
      each.protocol === port.protocol &&
      each.hostAddress === port.hostAddress,
  )
}

function sums(reports: readonly PortReport[]): Document {
  const sum = (usageValue: (report: PortReport) => number): number =>
    reports.reduce((total, report) => total + usageValue(report), 0)
  return {
    Connections: sum(({ totals }) => totals.connections - totals.carried),
    Open: sum(({ connections = 0 }) => connections),
    BytesIn: sum(({ totals }) => totals.servedBytesIn),
    BytesOut: sum(({ totals }) => totals.servedBytesOut),
    Retries: sum(({ totals }) => totals.retries),
    Failures: sum(({ totals }) => totals.failures),
    Refused: sum(({ refused = 0 }) => refused),
  }
}

/**
 * Returns the statistics of each task, as counted by the node that runs the task. If that node did
 * not report, the counts of the other nodes are used.
 */
function taskUsage(view: View, reports: readonly PortReport[]): readonly Document[] {
  const byTask = Map.groupBy(
    reports.flatMap(({ backends }) => backends),
    ({ taskId }) => taskId,
  )
  return [...byTask]
    .map(([taskId, seen]) => formatTask(view, { taskId, seen }))
    .toSorted((one, other) => one.Slot - other.Slot)
}

function formatTask(
  view: View,
  { taskId, seen }: { readonly taskId: TaskId; readonly seen: readonly BackendReport[] },
): Document & { readonly Slot: number } {
  const own = seen.filter(({ isHere }) => isHere)
  const counted = own.length > 0 ? own : seen
  const sum = (usageValue: (report: BackendReport) => number): number =>
    counted.reduce((total, report) => total + usageValue(report), 0)
  const task = view.get('task', taskId)
  return {
    ID: taskId,
    Slot: task?.slot ?? 0,
    NodeID: task?.nodeId ?? '',
    Connections: sum(({ connectionsTotal }) => connectionsTotal),
    Open: sum(({ connections }) => connections),
    BytesIn: sum(({ bytesIn }) => bytesIn),
    BytesOut: sum(({ bytesOut }) => bytesOut),
    Failures: sum(({ failures }) => failures),
    ...formatHidden(counted),
  }
}

/**
 * Counts the connections in which the task could not see the client's IP address. The counts are
 * grouped by reason.
 */
function formatHidden(reports: readonly BackendReport[]): Document {
  const counts = new Map<string, number>()
  for (const [reason, count] of reports.flatMap(({ hidden = {} }) => Object.entries(hidden))) {
    counts.set(reason, (counts.get(reason) ?? 0) + count)
  }
  return counts.size === 0 ? {} : { HiddenClients: Object.fromEntries(counts) }
}
