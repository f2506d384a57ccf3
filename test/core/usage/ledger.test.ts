// Tests how container counters are accumulated for slots and services, and how rates are computed
// from two readings.

import t from 'tap'
import { asId, type TaskId } from '../../../core/base/id.ts'
import { Ledger } from '../../../core/usage/ledger.ts'
import type { Amounts } from '../../../core/usage/measure.ts'
import { type Reading, reportBetween, type TaskReading } from '../../../core/usage/reading.ts'

const capacity = { cpus: 4, memoryBytes: 8e9 }

function task(id: string, amounts: Amounts, more: Partial<TaskReading> = {}): TaskReading {
  return {
    id: asId<TaskId>(id),
    pid: 7,
    service: 'web',
    slot: 1,
    isFresh: true,
    atMs: 0,
    amounts,
    ...more,
  }
}

function reading(tasks: readonly TaskReading[], amounts: Amounts = {}, atMs = 0): Reading {
  return { capacity, node: { atMs, amounts }, tasks: tasks.map((one) => ({ ...one, atMs })) }
}

function take(ledger: Ledger, all: Reading): Reading {
  ledger.takeNode(all.node)
  for (const one of all.tasks) ledger.takeTask(one)
  ledger.closeReading(all)
  return all
}

const cases: readonly {
  name: string
  readings: readonly (readonly TaskReading[])[]
  want: Amounts
}[] = [
  {
    name: "a replacement task's usage is added in full",
    readings: [[task('a', { Cpu: 50 })], [task('a', { Cpu: 60 })], [task('b', { Cpu: 3 })]],
    want: { Cpu: 63 },
  },
  {
    name: "a restarted container's usage is added in full",
    readings: [[task('a', { Cpu: 50 })], [task('a', { Cpu: 2 }, { pid: 8 })]],
    want: { Cpu: 52 },
  },
  {
    name: 'usage from before this agent discovered a container is not counted',
    readings: [500, 504].map((Cpu) => [task('a', { Cpu }, { isFresh: false })]),
    want: { Cpu: 4 },
  },
  {
    name: 'a counter that is unreadable once is not counted again from 0',
    readings: [{ Cpu: 50 }, {}, { Cpu: 51 }].map((amounts) => [task('a', amounts)]),
    want: { Cpu: 51 },
  },
  {
    name: 'a sum that decreases, as when an interface is removed, subtracts nothing',
    readings: [100, 40, 45].map((Sent) => [task('a', { Sent })]),
    want: { Sent: 105 },
  },
  {
    name: 'memory is the highest sum of tasks that ran together',
    readings: [
      [task('a', { Memory: 5 })],
      [task('a', { Memory: 4 }), task('b', { Memory: 3 })],
      [task('b', { Memory: 6 })],
    ],
    want: { Memory: 7 },
  },
]

for (const { name, readings, want } of cases) {
  t.test(name, async (t) => {
    const ledger = new Ledger()
    for (const tasks of readings) take(ledger, reading(tasks))
    t.same([...ledger.collect().services], [['web', want]])
    t.same([...ledger.collect().services], [], 'the usage is collected only once')
  })
}

t.test(
  'a slot has one total for all its tasks, which is kept for some minutes after the last task',
  async (t) => {
    const ledger = new Ledger()
    const slotsAfter = (all: Reading) => ledger.totals(take(ledger, all)).slots
    take(ledger, reading([task('a', { Cpu: 5, Memory: 9 })]))
    ledger.collect()
    const both = [task('a', { Cpu: 6, Memory: 2 }), task('b', { Cpu: 1, Memory: 3 })]
    t.same(slotsAfter(reading(both)), [{ service: 'web', slot: 1, totals: { Cpu: 7, Memory: 5 } }])
    t.same(slotsAfter(reading([], {}, 9 * 60_000)), [
      { service: 'web', slot: 1, totals: { Cpu: 7 } },
    ])
    t.same(slotsAfter(reading([], {}, 11 * 60_000)), [])
  },
)

t.test(
  'a node counts from its first reading, and keeps its highest memory for the history',
  async (t) => {
    const ledger = new Ledger()
    take(ledger, reading([], { Cpu: 1_000, Memory: 9 }))
    const last = take(ledger, reading([], { Cpu: 1_002, Memory: 4 }))
    t.same(ledger.collect().node, { Cpu: 2, Memory: 9 })
    t.same(ledger.totals(last).node, { Cpu: 2, Memory: 4 })
  },
)

t.test('rates are per second, and a new task has no rates yet', async (t) => {
  const before = reading([task('a', { Cpu: 1, Memory: 1 })], { Sent: 100 }, 1_000)
  const now = reading(
    [task('a', { Cpu: 2, Memory: 5 }), task('b', { Cpu: 9, Memory: 7 })],
    { Sent: 500 },
    3_000,
  )
  t.same(reportBetween(before, now), {
    capacity,
    node: { Sent: 200 },
    tasks: [
      { id: 'a', usage: { Cpu: 0.5, Memory: 5 } },
      { id: 'b', usage: { Memory: 7 } },
    ],
  })
})

t.test("a node's CPU usage never exceeds its number of processors", async (t) => {
  const [before, now] = [reading([], { Cpu: 10 }, 0), reading([], { Cpu: 14.36 }, 1_000)]
  t.same(reportBetween(before, now).node, { Cpu: 4 })
})
