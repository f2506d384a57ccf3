// Generates random scenarios for one service. The seed selects the spec and a series of updates,
// drains, lost nodes, killed containers and leader changes. The rules in `staying-up.ts` are
// checked every 50 ms.

import type { ServiceId } from '../../../../core/base/id.ts'
import { numberedRandom, type Random } from '../../../../core/base/random.ts'
import type { ServiceSpec, UpdateConfig } from '../../../../core/object/service.ts'
import {
  create,
  open,
  running,
  service,
  setNode,
  spec,
  type TaskChange,
  update,
} from './one-service.ts'
import type { SmallCluster } from './small-cluster.ts'
import { faultAtRest, UptimeRules } from './staying-up.ts'

const nodes = ['n1', 'n2', 'n3'] as const
const stepCount = 12
const lookMs = 50

export interface Limit {
  readonly task: TaskChange
  readonly endpoint?: ServiceSpec['endpoint']
  /** The number of tasks of the service that fit on one node. */
  readonly perNode: number
}

/** The requirements that can limit where the service's tasks fit. */
const limits: Readonly<Record<string, Limit>> = {
  'no limit': { task: {}, perNode: Infinity },
  'one a node': { task: { placement: { maxReplicas: 1 } }, perNode: 1 },
  'a port of the node': {
    task: {},
    endpoint: {
      ports: [{ protocol: 'tcp', targetPort: 80, publishMode: 'host', publishedPort: 8081 }],
    },
    perNode: 1,
  },
  'most of the memory': {
    task: { resources: { reservations: { memoryBytes: 5 * 2 ** 30 } } },
    perNode: 1,
  },
  'a third of the memory': {
    task: { resources: { reservations: { memoryBytes: 2.5 * 2 ** 30 } } },
    perNode: 3,
  },
  'not on n3': {
    task: { placement: { constraints: ['node.hostname!=n3'] } },
    perNode: Infinity,
  },
}

/**
 * Good images eventually keep serving. Bad images fail, exit or are very slow to become healthy.
 */
const goodImages = ['good', 'good:2', 'slow:2000', 'well:2000'] as const
const badImages = [
  ...['crash:300', 'crash:7000', 'crash:20000', 'done:300', 'done:7000'],
  ...['broken', 'sick', 'well:60000'],
] as const

interface Scenario {
  readonly cluster: SmallCluster
  readonly id: ServiceId
  readonly chance: () => number
  readonly pick: <T>(...items: readonly [T, ...T[]]) => T
}

/**
 * Runs the scenario for a seed. Returns the violation and the preceding events, or undefined on
 * success.
 */
export function runServiceScenario(seed: number): string | undefined {
  const notifier = begin(numberedRandom(seed))
  const { cluster, id, chance, pick } = notifier
  const name = pick('no limit', ...Object.keys(limits))
  const limit = limits[name] ?? { task: {}, perNode: Infinity }
  const rules = new UptimeRules(cluster, id, limit)
  const { mode, update: config, rollback } = service(cluster, id).spec
  const told = [name, JSON.stringify({ mode, update: config, rollback })]
  const spoilt = (fault: string): string =>
    `seed ${seed}: ${fault}\n  after ${told.join('\n        ')}`
  change(
    notifier,
    { ...limit.task },
    limit.endpoint === undefined ? {} : { endpoint: limit.endpoint },
  )
  cluster.advance(30_000)
  for (let step = 0; step < stepCount; step++) {
    told.push(`${cluster.nowMs}: ${act(notifier)}`)
    rules.disturbed()
    const untilMs = cluster.nowMs + 200 + Math.floor(chance() * 15_000)
    while (cluster.nowMs < untilMs) {
      cluster.advance(lookMs)
      const fault = rules.look()
      if (fault !== undefined) return spoilt(`${cluster.nowMs}: ${fault}`)
    }
  }
  cluster.advance(900_000)
  const left = faultAtRest(cluster, id, limit, rules.crampedStatus)
  if (left !== undefined) return spoilt(`at rest: ${left}`)
  const unrepaired = repair(notifier)
  return unrepaired === undefined ? undefined : spoilt(`with a good version: ${unrepaired}`)
}

function begin(random: Random): Scenario {
  const chance = (): number => random.uint32() / 2 ** 32
  const pick = <T>(...items: readonly [T, ...T[]]): T =>
    items[Math.floor(chance() * items.length)] ?? items[0]
  const cluster = open('n2', 'n3')
  const mode =
    chance() < 0.25
      ? ({ type: 'global' } as const)
      : ({ type: 'replicated', replicas: pick(1, 1, 2, 3, 5) } as const)
  const [config, rollback] = [drawConfig({ chance, pick }), drawConfig({ chance, pick })]
  const id = create(cluster, spec('good', {}, { mode, update: config, rollback }))
  return { cluster, id, chance, pick }
}

function drawConfig({ pick }: Pick<Scenario, 'chance' | 'pick'>): UpdateConfig {
  return {
    order: pick('start-first', 'stop-first'),
    parallelism: pick(0, 1, 2),
    delayNs: pick(0, 0, 2e9, 8e9),
    monitorNs: pick(1e9, 5e9, 5e9, 15e9),
    failureAction: pick('pause', 'rollback', 'continue'),
    maxFailureRatio: pick(0, 0, 0.3, 1),
  }
}

function change(
  { cluster, id }: Scenario,
  task: TaskChange,
  rest: Partial<ServiceSpec> = {},
): void {
  const now = service(cluster, id).spec
  update(cluster, id, { ...now, ...rest, task: { ...now.task, ...task } })
}

/** Performs a random action and returns its description. */
function act(notifier: Scenario): string {
  const { cluster, id, pick } = notifier
  const todo = pick(
    ...(['image', 'image', 'image', 'scale', 'drain', 'rollback', 'settings'] as const),
    ...(['leader', 'rebalance', 'cut', 'kill', 'force', 'mistake'] as const),
  )
  const { spec: now, version, previousSpec } = service(cluster, id)
  switch (todo) {
    case 'image': {
      const image = pick<string>(...goodImages, ...badImages)
      change(notifier, { container: { image } })
      return image
    }
    case 'mistake': {
      // The next `mistake` action removes the constraint again.
      const image = pick<string>(...goodImages)
      const isMistaken = now.task.placement?.constraints?.includes('node.labels.disk==ssd')
      const constraints = isMistaken ? [] : ['node.labels.disk==ssd']
      change(notifier, { container: { image }, placement: { ...now.task.placement, constraints } })
      return isMistaken
        ? `${image}, the mistake corrected`
        : `${image}, for a label that no node has`
    }
    case 'force':
      change(notifier, { forceUpdate: now.task.forceUpdate + 1 })
      return 'force'
    case 'scale': {
      if (now.mode.type !== 'replicated') return 'nothing'
      const replicas = pick(1, 2, 3, 5)
      change(notifier, {}, { mode: { type: 'replicated', replicas } })
      return `scale ${replicas}`
    }
    case 'drain': {
      const drained = pick(...nodes, 'none')
      for (const name of nodes) if (name !== drained) setNode(cluster, name, 'active')
      if (drained !== 'none') setNode(cluster, drained, 'drain')
      return `drain ${drained}`
    }
    case 'settings': {
      const config = { update: drawConfig(notifier), rollback: drawConfig(notifier) }
      change(notifier, {}, config)
      return JSON.stringify(config)
    }
    case 'rollback':
      if (previousSpec === undefined) return 'nothing'
      cluster.submit({ type: 'service.update', id, version, spec: now, rollback: true })
      return 'rollback'
    case 'leader':
      cluster.changeLeader()
      return 'new leader'
    case 'cut': {
      const name = pick('n2', 'n3')
      const { isCut } = cluster.worker(name)
      if (isCut) cluster.repair(name)
      else cluster.cut(name)
      return `${isCut ? 'repair' : 'cut'} ${name}`
    }
    case 'kill': {
      const [first, ...more] = running(cluster, id)
      if (first === undefined) return 'nothing'
      const victim = pick(first, ...more)
      cluster.kill(victim.id, 137)
      return `kill ${victim.slot} on ${victim.nodeId}`
    }
    default:
      if (now.mode.type !== 'replicated') return 'nothing'
      cluster.submit({ type: 'service.rebalance', id })
      return 'rebalance'
  }
}

/** Deploys a good version, and checks that every task runs it and that the update completes. */
function repair(notifier: Scenario): string | undefined {
  const { cluster, id } = notifier
  for (const name of nodes) {
    if (cluster.worker(name).isCut) cluster.repair(name)
    setNode(cluster, name, 'active')
  }
  change(
    notifier,
    { container: { image: 'good:3' }, placement: {}, resources: {} },
    { endpoint: { mode: 'vip', ports: [] } },
  )
  cluster.advance(300_000)
  const { spec: last, updateStatus } = service(cluster, id)
  const wanted = last.mode.type === 'replicated' ? last.mode.replicas : nodes.length
  const good = running(cluster, id).filter((task) => task.spec.container.image === 'good:3')
  const isDone = good.length === wanted && (updateStatus?.state ?? 'completed') === 'completed'
  return isDone ? undefined : `${good.length} of ${wanted} run, ${updateStatus?.state}`
}
