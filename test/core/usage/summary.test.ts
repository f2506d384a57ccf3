// Tests that a node's report is trusted only for the node itself and its own tasks.

import t from 'tap'
import { asId, type NodeId, type TaskId } from '../../../core/base/id.ts'
import type { Task } from '../../../core/object/task.ts'
import { countersOf, snapshotOf } from '../../../core/usage/summary.ts'

const capacity = { cpus: 2, memoryBytes: 4e9 }
const node = (name: string) => ({ id: asId<NodeId>(name.padEnd(25, '0')), name })
const used = (id: string, Cpu: number) => ({ id: asId<TaskId>(id), usage: { Cpu, Memory: 100 } })

t.test(
  "a service's usage is the sum of its tasks, excluding unknown, duplicate and other nodes' tasks",
  async (t) => {
    const places: Record<string, string> = { a: 'n1', b: 'n2' }
    const taskOf = (id: string): Task | undefined =>
      places[id] === undefined
        ? undefined
        : ({
            serviceId: 's'.repeat(25),
            serviceName: 'web',
            slot: 3,
            nodeId: node(places[id]).id,
          } as Task)
    const answered = [
      {
        node: node('n2'),
        report: {
          capacity,
          node: {},
          tasks: [used('b', 1), used('b', 1), used('a', 9), used('x', 9)],
        },
      },
      { node: node('n1'), report: { capacity, node: { Cpu: 1 / 3 }, tasks: [used('a', 0.5)] } },
    ]
    const usage = snapshotOf({ answered, missed: [] }, taskOf)
    t.same(usage.Services, [{ ID: 'ssssssssssss', Name: 'web', Tasks: 2, Cpu: 1.5, Memory: 200 }])
    t.same(usage.Nodes, [
      { ID: 'n10000000000', Name: 'n1', Cpus: 2, MemoryTotal: 4e9, Cpu: 0.3333, Tasks: 1 },
      { ID: 'n20000000000', Name: 'n2', Cpus: 2, MemoryTotal: 4e9, Tasks: 1 },
    ])
    t.match(usage.Tasks, [{ ID: 'b', Slot: 3, NodeID: 'n20000000000' }, { ID: 'a' }])
  },
)

t.test(
  'counters have one row for each slot on a node, and none for a service that does not exist',
  async (t) => {
    const slots = ['web', 'web', 'made-up'].map((service) => ({
      service,
      slot: 1,
      totals: { Cpu: 2, Sent: 5 },
    }))
    const answered = [{ node: node('n1'), report: { capacity, node: { Disk: 3 }, slots } }]
    const where = { nodeId: node('n1').id, node: 'n1' }
    t.same(countersOf({ answered, missed: [] }, new Map([['web', 'id']])), {
      nodes: [{ ...where, cpus: 2, memoryTotalBytes: 4e9, diskUsedBytes: 3 }],
      slots: [{ ...where, service: 'web', slot: 1, cpuSeconds: 2, sentBytes: 5 }],
      missed: [],
    })
  },
)

t.test('CPU usage above 100% in the report of an older node is limited', async (t) => {
  const answered = [{ node: node('n1'), report: { capacity, node: { Cpu: 2.18 }, tasks: [] } }]
  t.equal(snapshotOf({ answered, missed: [] }, () => undefined).Nodes[0]?.Cpu, 2)
})
