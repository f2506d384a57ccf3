// Combines the usage reports of nodes with the cluster state. A node's report is trusted only for
// that node and for the tasks that are assigned to that node. Each task is counted once.

import { defined } from '../base/defined.ts'
import type { NodeId, TaskId } from '../base/id.ts'
import { shownSlot, type Task } from '../object/task.ts'
import { shortId } from '../status/overview.ts'
import type { ClusterCounters, Totals } from './counters.ts'
import { slotKey, type TotalsReport } from './ledger.ts'
import { type Amounts, addAmounts, amountsBy, rounded } from './measure.ts'
import { type UsageReport, withCpuAtMost } from './reading.ts'
import { addTrends, type Trend, trendStepMs } from './series.ts'
import type { MissedNode, ServiceTrends, TaskUsage, UsageSnapshot } from './usage.ts'

export interface NamedNode {
  readonly id: NodeId
  readonly name: string
}

/** The reports that were received, and the nodes that did not respond. */
export interface Answers<Report> {
  readonly answered: readonly { readonly node: NamedNode; readonly report: Report }[]
  readonly missed: readonly MissedNode[]
}

/** Builds a snapshot that includes all tasks. */
export function snapshotOf(
  { answered, missed }: Answers<UsageReport>,
  taskOf: (id: TaskId) => Task | undefined,
): Pick<UsageSnapshot, 'Nodes' | 'Services' | 'Tasks' | 'Missed'> {
  const services = new Map<string, { Name: string; Tasks: number; sum: Amounts }>()
  const tasks: TaskUsage[] = []
  const nodes = answered.map(({ node, report }) => {
    const countBefore = tasks.length
    for (const [id, claimed] of new Map(report.tasks.map((one) => [one.id, one.usage]))) {
      const task = taskOf(id)
      if (task?.nodeId !== node.id) continue
      const { Disk: _disk, ...usage } = claimed
      const [ServiceID, NodeID, Name] = [
        shortId(task.serviceId),
        shortId(node.id),
        task.serviceName,
      ]
      const { Tasks = 0, sum } = services.get(ServiceID) ?? {}
      services.set(ServiceID, { Name, Tasks: Tasks + 1, sum: addAmounts(sum, usage) })
      tasks.push({ ID: shortId(id), ServiceID, NodeID, Slot: shownSlot(task), ...shown(usage) })
    }
    const { cpus, memoryBytes, diskBytes } = report.capacity
    return {
      ID: shortId(node.id),
      Name: node.name,
      Cpus: cpus,
      MemoryTotal: memoryBytes,
      ...defined({ DiskTotal: diskBytes }),
      // The CPU usage is capped at the node's processor count here too. Older agents do not cap it
      // themselves, and the 16-bit encoding can round it up.
      ...shown(withCpuAtMost(report.node, cpus)),
      Tasks: tasks.length - countBefore,
    }
  })
  return {
    Nodes: byName(nodes),
    Services: byName([...services].map(([ID, { sum, ...one }]) => ({ ID, ...one, ...shown(sum) }))),
    Tasks: tasks,
    Missed: byName(missed),
  }
}

/** Builds a short CPU usage series for each existing service. `services` maps names to IDs. */
export function trendsOf(
  { answered, missed }: Answers<readonly Trend[]>,
  { services, atMs }: { readonly services: ReadonlyMap<string, string>; readonly atMs: number },
): ServiceTrends {
  const trends = answered.flatMap(({ report }) => report)
  const rows = [...Map.groupBy(trends, ({ service }) => service)].flatMap(([Name, parts]) => {
    const [ID, Cpu] = [services.get(Name), addTrends(parts)]
    return ID === undefined || Cpu === undefined ? [] : [{ ID: shortId(ID), Name, Cpu }]
  })
  return { AtMs: atMs, StepMs: trendStepMs, Services: byName(rows), Missed: byName(missed) }
}

/** Builds the counters for all nodes and for the task slots of services that still exist. */
export function countersOf(
  { answered, missed }: Answers<TotalsReport>,
  services: ReadonlyMap<string, string>,
): ClusterCounters {
  return {
    nodes: answered.map(({ node, report: { capacity, node: amounts } }) => ({
      nodeId: node.id,
      node: node.name,
      cpus: capacity.cpus,
      memoryTotalBytes: capacity.memoryBytes,
      ...defined({ diskUsedBytes: amounts.Disk, diskTotalBytes: capacity.diskBytes }),
      ...totalsOf(amounts),
    })),
    slots: answered.flatMap(({ node, report }) =>
      [...new Map(report.slots.map((one) => [slotKey(one), one])).values()]
        .filter(({ service }) => services.has(service))
        .map(({ service, slot, totals }) => ({
          service,
          slot,
          nodeId: node.id,
          node: node.name,
          ...totalsOf(totals),
        })),
    ),
    missed: byName(missed),
  }
}

function totalsOf({ Cpu, Memory, Received, Sent, Read, Written }: Amounts): Totals {
  return defined({
    cpuSeconds: Cpu,
    memoryBytes: Memory,
    receivedBytes: Received,
    sentBytes: Sent,
    readBytes: Read,
    writtenBytes: Written,
  })
}

function shown(amounts: Amounts): Amounts {
  return amountsBy((measure) => {
    const amount = amounts[measure]
    return amount === undefined ? undefined : rounded(amount)
  })
}

function byName<Row extends { readonly Name: string }>(rows: readonly Row[]): readonly Row[] {
  return rows.toSorted(
    (one, other) => Number(one.Name > other.Name) - Number(one.Name < other.Name),
  )
}
