// Measures the cost of the cluster overview on a manager: its size compared with the node, service
// and task lists, and its CPU time with up to 50 nodes and 5,000 tasks. The store comes from a
// simulated cluster, so the real controllers create all objects. It also measures the periodic
// check that each node runs on its machine.

import { tmpdir } from 'node:os'
import { systemClock } from '../../agent/base/clock.ts'
import { createMachineWatch } from '../../agent/doctor/machine-watch.ts'
import { formatNode } from '../../core/spec/node-json.ts'
import { formatService } from '../../core/spec/service-json.ts'
import { formatTask } from '../../core/spec/task-json.ts'
import { conditionsOf } from '../../core/status/conditions.ts'
import { applyChange } from '../../core/status/overview.ts'
import { OverviewTracker } from '../../core/status/overview-tracker.ts'
import { Store } from '../../core/store/store.ts'
import { create, open, spec } from '../core/machine/support/one-service.ts'
import { objectsOf } from '../core/status/small-store.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'

const kB = (value: unknown): number => JSON.stringify(value).length / 1000

/** Returns the median CPU time of `work`, which other load on the machine does not inflate. */
function cpuMs(work: () => unknown, rounds = 15): number {
  const once = (): number => {
    const before = process.threadCpuUsage()
    work()
    const { user, system } = process.threadCpuUsage(before)
    return (user + system) / 1000
  }
  return median(Array.from({ length: rounds }, once))
}

function measure(nodeCount: number, serviceCount: number): readonly Measurement[] {
  const small = open()
  for (let at = 2; at <= nodeCount; at++)
    small.startWorker(`edge-${at}`, { id: `${at}`.padEnd(25, 'n') })
  for (let at = 0; at < serviceCount; at++) {
    const mode = { type: 'replicated', replicas: 20 } as const
    create(small, spec('registry.local/shop/web:2.4.0', {}, { name: `shop_web${at}`, mode }))
  }
  small.advance(3_000)
  const store = new Store()
  store.restore(1, objectsOf(small))
  const view = store.committed
  const input = { view, nowMs: small.nowMs, ownName: 'n1' }
  const first = (tracker = new OverviewTracker()) => {
    tracker.look(input, 0)
    return tracker.whole()
  }
  const lists = () => [
    view.all('node').map((node) => formatNode(node)),
    view.all('service').map((service) => formatService(service)),
    view.all('task').map((task) => formatTask(task)),
  ]
  const tracker = new OverviewTracker()
  const whole = first(tracker)
  const tasks = [...view.all('task')]
  const change = () => {
    const task = tasks.pop()
    if (task?.status.state !== 'running') throw new Error('not all tasks run')
    const object = { ...task, status: { ...task.status, state: 'failed' } } as const
    tracker.note(store.apply(store.appliedIndex + 1, [{ type: 'put', object }]))
    return tracker.look(input, 0)
  }
  const beside = (value: number) => ({ name: 'three lists', value })
  return [
    {
      what: 'whole',
      value: kB(whole),
      unit: 'kB',
      beside: beside(kB(lists())),
      budget: { of: 'ratio', max: 0.1 },
    },
    {
      what: 'whole, CPU',
      value: cpuMs(() => kB(first())),
      unit: 'ms',
      beside: beside(cpuMs(() => kB(lists()))),
    },
    {
      what: 'whole, CPU of the reader',
      value: cpuMs(() => applyChange(undefined, whole)),
      unit: 'ms',
    },
    { what: 'conditions, CPU', value: cpuMs(() => conditionsOf(view, input)), unit: 'ms' },
    {
      what: 'change of one task',
      value: kB(change()),
      unit: 'kB',
      budget: { of: 'value', max: 0.5 },
    },
    { what: 'change of one task, CPU', value: cpuMs(change), unit: 'ms' },
  ]
}

printMeasurements('Overview of 10 nodes, 50 services, 1,000 tasks', measure(10, 50))
printMeasurements('Overview of 50 nodes, 250 services, 5,000 tasks', measure(50, 250))

let steadyMs = 0
const clock = { steadyMs: () => steadyMs }
const watch = await createMachineWatch({
  stateDirectory: tmpdir(),
  otherDirectories: [],
  init: 'systemd',
  errors: () => [],
  longestPauseMs: () => 0,
  clock,
})
const before = process.cpuUsage()
for (let look = 0; look < 120; look++, steadyMs += 30_000) {
  watch.look()
  await systemClock.sleep(5)
}
const { user, system } = process.cpuUsage(before)
printMeasurements("A node's periodic check of its machine", [
  { what: 'CPU in an hour', value: (user + system) / 1_000, unit: 'ms' },
])
