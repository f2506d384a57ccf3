// Measures what a change to one service costs a manager in a small and in a large cluster: the time
// inside the simulated manager's state machine, and the number of log entries. The cost should not
// grow with the cluster.

import { asId, type ServiceId } from '../../core/base/id.ts'
import { ManagerMachine } from '../../core/machine/manager.ts'
import type { ServiceSpec } from '../../core/object/service.ts'
import { SmallCluster } from '../core/machine/support/small-cluster.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'

const sizes = [10, 10_000] as const
const nodes = 50
const changes = 200

let spentMs = 0
const step = ManagerMachine.prototype.step
ManagerMachine.prototype.step = function (...args) {
  const started = performance.now()
  try {
    return step.apply(this, args)
  } finally {
    spentMs += performance.now() - started
  }
}

/**
 * The number of services whose tasks stay pending, because they require a label that no node has.
 */
const waiting = 1_000

function specOf(name: string, replicas: number, labels = {}): ServiceSpec {
  const placement = name.startsWith('w') ? { constraints: ['node.labels.none==here'] } : {}
  const task = { container: { image: 'good' }, networks: [], forceUpdate: 0, placement }
  return { name, labels, mode: { type: 'replicated', replicas }, task }
}

/** Returns the spec with one replica more or fewer. */
function scaled({ name, mode }: ServiceSpec): ServiceSpec {
  return specOf(name, mode.type === 'replicated' && mode.replicas === 1 ? 2 : 1)
}

function relabelled({ name, labels }: ServiceSpec): ServiceSpec {
  return specOf(name, 1, { turn: labels['turn'] === '1' ? '2' : '1' })
}

interface Cost {
  readonly us: number
  readonly entries: number
}

type Costs = Readonly<Record<'scaled' | 'relabelled', Cost>>

function measure(size: number, letter = 's'): Costs {
  const cluster = new SmallCluster()
  for (let node = 2; node <= nodes; node++) cluster.startWorker(`n${node}`)
  const ids = Array.from({ length: size }, (_, index) => {
    if (index % 50 === 0) cluster.advance(1_000)
    const spec = specOf(`${letter}${index}`, 1)
    return asId<ServiceId>(cluster.submit({ type: 'service.create', spec }).id)
  })
  const change = (id: ServiceId, wanted: (spec: ServiceSpec) => ServiceSpec): Cost => {
    cluster.advance(1_000)
    const service = cluster.view.get('service', id)
    if (service === undefined) throw new Error('a service is missing')
    const { version, spec } = service
    const before = cluster.entryCount
    spentMs = 0
    cluster.submit({
      type: 'service.update',
      id,
      version,
      rollback: false,
      spec: wanted(spec),
    })
    return { us: spentMs * 1_000, entries: cluster.entryCount - before }
  }
  const typical = (wanted: (spec: ServiceSpec) => ServiceSpec): Cost => {
    // The first half of the changes is a warm-up.
    const costs = Array.from({ length: 2 * changes }, (_, turn) =>
      change(ids[(turn * 7) % size] as ServiceId, wanted),
    ).slice(changes)
    return {
      us: median(costs.map(({ us }) => us)),
      entries: median(costs.map(({ entries }) => entries)),
    }
  }
  return { scaled: typical(scaled), relabelled: typical(relabelled) }
}

const [few, many] = sizes.map((size) => measure(size))
const stuck = measure(waiting, 'w')
if (few === undefined || many === undefined) throw new Error('not both were measured')
const measurements = (what: string, key: keyof Costs): readonly Measurement[] => [
  {
    what: `${what}, among ${sizes[1]}`,
    value: many[key].us,
    unit: 'us',
    beside: { name: `among ${sizes[0]}`, value: few[key].us },
    budget: { of: 'ratio', max: 2 },
  },
  { what: '  log entries', value: many[key].entries, unit: '' },
]
printMeasurements('one service changes', [
  ...measurements('scaled by one', 'scaled'),
  ...measurements('another label', 'relabelled'),
  {
    what: `another label, among ${waiting} pending services`,
    value: stuck.relabelled.us,
    unit: 'us',
    beside: { name: `among ${sizes[0]}`, value: few.relabelled.us },
  },
])
