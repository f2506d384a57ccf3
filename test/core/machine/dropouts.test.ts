// Tests in virtual time how long the tasks of a silent node are kept, and how displaced replicas return.

import t from 'tap'
import { asId, type ServiceId } from '../../../core/base/id.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { isUp } from '../../../core/object/task.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { notesOf } from '../../../core/status/notes.ts'
import { SmallCluster } from './support/small-cluster.ts'

const names = ['n1', 'n2', 'n3', 'n4']

function open(replicas: number, fields: Partial<ServiceSpec> = {}, task = {}) {
  const cluster = new SmallCluster()
  for (const name of names.slice(1)) cluster.startWorker(name)
  cluster.advance(2_000)
  const create = (name: string, count: number): ServiceId => {
    const spec = {
      name,
      labels: {},
      mode: { type: 'replicated', replicas: count },
      task: { container: { image: 'good' }, networks: [], forceUpdate: 0, ...task },
      ...fields,
    } as const
    return asId<ServiceId>(cluster.submit({ type: 'service.create', spec }).id)
  }
  const id = create('web', replicas)
  cluster.advance(10_000)
  const serving = () =>
    cluster.view
      .tasksOfService(id)
      .filter(isUp)
      .map(({ nodeId }) => cluster.view.get('node', nodeId))
      .filter((node) => node?.status.state === 'ready')
      .map((node) => node?.id)
      .sort()
  const taskCount = (): number => cluster.view.tasksOfService(id).length
  const notes = (): string => notesOf(cluster.view, { nowMs: cluster.nowMs }).join('\n')
  return { cluster, id, serving, taskCount, notes }
}

const onWorkers = { placement: { constraints: ['node.role==worker'] } }

t.test('a dropout of 10 seconds stops the traffic to a node, but replaces no task', async (t) => {
  const { cluster, serving, taskCount } = open(4)
  cluster.cut('n2')
  cluster.advance(4_000)
  t.strictSame(serving(), ['n1', 'n3', 'n4'])
  cluster.advance(6_000)
  cluster.repair('n2')
  cluster.advance(120_000)
  t.strictSame([serving(), taskCount()], [names, 4])
})

t.test('the replicas of a node that stays silent are replaced after 15 seconds', async (t) => {
  const { cluster, serving, taskCount } = open(4)
  cluster.cut('n2')
  cluster.advance(16_000)
  t.equal(taskCount(), 4)
  cluster.advance(5_000)
  t.equal(serving().length, 4)
})

t.test('the only replica of a service is replaced immediately', async (t) => {
  const { cluster, serving } = open(1, {}, onWorkers)
  cluster.cut(serving()[0])
  cluster.advance(5_000)
  t.equal(serving().length, 1)
})

t.test('the wait ends when fewer than half of the replicas serve', async (t) => {
  const { cluster, id, serving } = open(2, {}, onWorkers)
  const [lost, other] = serving()
  cluster.cut(lost)
  cluster.advance(5_000)
  const stateOn = (name: string): string | undefined =>
    cluster.view.tasksOfService(id).find(({ nodeId }) => nodeId === name)?.status.state
  t.equal(stateOn(lost), 'running')
  cluster.leave(other, { isShutDown: true })
  cluster.advance(100)
  t.strictSame([stateOn(lost), stateOn(other)], ['orphaned', 'orphaned'])
})

t.test('after a start of the whole site, tasks wait for a node that boots late', async (t) => {
  for (const [lateMs, isKept] of [
    [45_000, true],
    [70_000, false],
  ] as const) {
    const { cluster, serving } = open(1, {}, onWorkers)
    const [late] = serving()
    const boot = (name: string): void => {
      cluster.restart(name, { isReboot: true })
      cluster.repair(name)
    }
    cluster.cutPower()
    for (const name of names) if (name !== late) boot(name)
    cluster.advance(20_000)
    // A later leader continues the wait.
    cluster.changeLeader()
    cluster.advance(lateMs - 20_000)
    t.equal(serving().length, isKept ? 0 : 1, `after ${lateMs} ms`)
  }
})

t.test(
  'after a start of the whole site, no task waits for a node on which it has not run',
  async (t) => {
    const { cluster, serving } = open(16)
    const before = serving()
    const boot = (name: string): void => {
      cluster.restart(name, { isReboot: true })
      cluster.repair(name)
    }
    cluster.cutPower()
    for (const name of ['n1', 'n2', 'n3']) boot(name)
    cluster.advance(15_000)
    t.strictSame(serving(), before.slice(0, 12))
    boot('n4')
    cluster.advance(10_000)
    t.strictSame(serving(), before)
  },
)

t.test(
  'a task that was assigned to a silent node and has not started is replaced immediately',
  async (t) => {
    const { cluster, id, serving } = open(3)
    const idle = names.find((name) => !serving().includes(name))
    cluster.cut(idle)
    const { spec, version } = cluster.view.get('service', id)
    const mode = { type: 'replicated', replicas: 4 }
    cluster.submit({ type: 'service.update', id, version, spec: { ...spec, mode } })
    cluster.advance(8_000)
    t.equal(serving().length, 4)
  },
)

t.test('displaced replicas return one at a time when their node is stable', async (t) => {
  const { cluster, serving } = open(8)
  const before = serving()
  cluster.cut('n2')
  cluster.advance(30_000)
  cluster.repair('n2')
  cluster.advance(25_000)
  t.notOk(serving().includes('n2'))
  let fewest = 8
  for (let step = 0; step < 600; step++) {
    cluster.advance(100)
    fewest = Math.min(fewest, serving().length)
  }
  t.strictSame(serving(), before)
  t.ok(fewest >= 7, `${fewest} replicas served`)
})

t.test(
  'a displaced replica stays if it is alone, or if the label forbids its return',
  async (t) => {
    for (const { cluster, serving } of [
      open(1, {}, onWorkers),
      open(4, { labels: { 'skep.rebalance': 'false' } }),
    ]) {
      const lost = serving().at(-1)
      cluster.cut(lost)
      cluster.advance(30_000)
      const displaced = serving()
      cluster.repair(lost)
      cluster.advance(120_000)
      t.strictSame(serving(), displaced)
    }
  },
)

const bind = (source: string, readOnly = false) => ({
  container: { image: 'good', mounts: [{ type: 'bind', source, target: '/data', readOnly }] },
})

/** Displaces the replica of n2, and reports whether it returns. */
function returnsTo({ cluster, serving }: ReturnType<typeof open>): boolean {
  cluster.cut('n2')
  cluster.advance(30_000)
  cluster.repair('n2')
  cluster.advance(120_000)
  return serving().includes('n2')
}

t.test('a displaced replica returns only if it has no local data', async (t) => {
  for (const [what, task, isReturned] of [
    ['a writable bind mount', bind('/srv/data'), false],
    ['a volume that the image declares', { container: { image: 'volume' } }, false],
    ['a read-only bind mount', bind('/srv/data', true), true],
    ['a network file system', bind('/nfs/data'), true],
  ] as const) {
    t.equal(returnsTo(open(4, {}, task)), isReturned, what)
  }
})

t.test('the label skep.rebalance=true also moves a replica with local data', async (t) => {
  t.ok(returnsTo(open(4, { labels: { 'skep.rebalance': 'true' } }, bind('/srv/data'))))
})

t.test('a displaced replica stays until its storage can have been reported', async (t) => {
  for (const older of [['n3', 'n4'], ['n1']]) {
    const opened = open(3, {}, onWorkers)
    const { cluster, serving } = opened
    const { stateLevel } = cluster
    const install = (level: number): void => {
      cluster.stateLevel = level
      for (const name of older) cluster.restart(name, { isReboot: false })
      cluster.stateLevel = stateLevel
    }
    install(3)
    t.notOk(returnsTo(opened), `while ${older} run an older agent`)
    install(stateLevel)
    // The upgrade of the only manager starts a new term.
    if (older.includes('n1')) cluster.changeLeader()
    cluster.advance(10_000)
    if (older.includes('n3')) t.notOk(serving().includes('n2'), 'directly after the upgrade')
    cluster.advance(60_000)
    t.ok(serving().includes('n2'), `after the upgrade of ${older}`)
  }
})

t.test(
  'a task that is never restarted is not reported separately while its node is down',
  async (t) => {
    const { cluster, serving } = open(1, {}, { ...onWorkers, restart: { condition: 'none' } })
    cluster.cut(serving()[0])
    cluster.advance(10_000)
    const { conditions } = conditionsOf(cluster.view, { nowMs: cluster.nowMs })
    t.strictSame(
      conditions.map(({ kind }) => kind),
      ['node'],
    )
  },
)

t.test('dropouts are noted for an hour, but a reboot is not', async (t) => {
  const { cluster, notes } = open(4)
  cluster.cut('n3')
  cluster.advance(10_000)
  cluster.restart('n3', { isReboot: true })
  cluster.repair('n3')
  cluster.advance(5_000)
  t.equal(notes(), '')
  for (const lengthMs of [20_000, 10_000]) {
    cluster.cut('n2')
    cluster.advance(lengthMs)
    cluster.repair('n2')
    cluster.advance(120_000)
  }
  t.match(notes(), /^n2 had 2 dropouts of up to 2[01] s, most recently 2 min ago\./)
  t.strictSame(notesOf(cluster.view, { nowMs: cluster.nowMs + 3_600_000 }), [])
})

t.test('a displaced replica also returns if it was updated in the meantime', async (t) => {
  const { cluster, id, serving } = open(4)
  cluster.cut('n2')
  cluster.advance(30_000)
  const { version, spec } = cluster.view.get('service', id)
  const task = { ...spec.task, container: { image: 'good:2' } }
  cluster.submit({ type: 'service.update', id, version, spec: { ...spec, task }, rollback: false })
  cluster.advance(60_000)
  t.equal(cluster.view.get('service', id).updateStatus.state, 'completed')
  cluster.repair('n2')
  cluster.advance(120_000)
  t.strictSame(serving(), names)
})
