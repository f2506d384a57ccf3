// Tests in virtual time that a task with the label skep.network-of follows the task whose network it
// joins.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import type { ServiceId } from '../../../core/base/id.ts'
import { numberedRandom } from '../../../core/base/random.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { isWanted } from '../../../core/object/task.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { waitOf } from '../../../core/status/task-messages.ts'
import {
  create,
  places,
  running,
  service,
  setNode,
  spec,
  type TaskChange,
  update,
} from './support/one-service.ts'
import { SmallCluster } from './support/small-cluster.ts'

const workers = ['n2', 'n3', 'n4']

/** The leader n1 does not report the feature, like a released agent. */
function open(): SmallCluster {
  const cluster = new SmallCluster()
  cluster.stateLevel = 4
  cluster.restart('n1', { isReboot: false })
  cluster.plugins = reportedFeatures('docker')
  for (const name of workers) cluster.startWorker(name)
  cluster.advance(1_000)
  return cluster
}

function vpn(task: TaskChange = {}, rest: Partial<ServiceSpec> = {}): ServiceSpec {
  return spec('good', task, { name: 'vpn', ...rest })
}

function app(task: TaskChange = {}, rest: Partial<ServiceSpec> = {}): ServiceSpec {
  const labels = { 'skep.network-of': 'vpn' }
  return spec('good', { networks: [{ target: 'none' }], ...task }, { name: 'app', labels, ...rest })
}

const on = (name: string): TaskChange => ({
  placement: { constraints: [`node.hostname==${name}`] },
})
const replicas = (count: number) => ({ mode: { type: 'replicated', replicas: count } as const })

/** Returns the node of each running guest, and whether the container that it has joined is running. */
function guests(cluster: SmallCluster): readonly string[] {
  return ['n1', ...workers].flatMap((name) => {
    const all = [...cluster.worker(name).containers.values()]
    const alive = all.filter(({ state }) => state === 'running').map(({ task }) => task)
    return alive
      .filter(({ serviceName }) => serviceName === 'app')
      .map(({ owner }) => `${name} ${alive.some(({ id }) => owner?.id.includes(id))}`)
  })
}

function waitText(cluster: SmallCluster, id: ServiceId): string | undefined {
  return waitOf(present(cluster.view.tasksOfService(id).findLast(isWanted), 'a task'))
}

t.test('a guest says why it waits, and starts on the node of its owner', async (t) => {
  const cluster = open()
  const guest = create(cluster, app())
  cluster.advance(1_000)
  t.match(waitText(cluster, guest), /^waits for vpn to start, .* does not exist\. Create vpn/)
  const owner = create(cluster, vpn({ ...on('n3'), container: { image: 'slow:5000' } }))
  cluster.advance(3_000)
  t.match(waitText(cluster, guest), /^waits for vpn to start, because it uses the network/)
  t.same(guests(cluster), [])
  cluster.advance(5_000)
  t.same(guests(cluster), ['n3 true'])
  update(cluster, owner, { ...service(cluster, owner).spec, ...replicas(0) })
  cluster.advance(5_000)
  t.same(guests(cluster), [])
  t.match(
    waitText(cluster, guest),
    /0 replicas\. To start it, run "agent service update --replicas 1 vpn"/,
  )
})

t.test('an owner goes to the node that its guest needs, whichever is created first', async (t) => {
  for (const specs of [
    [vpn(), app(on('n4'))],
    [app(on('n4')), vpn()],
  ]) {
    const cluster = open()
    for (const each of specs) {
      create(cluster, each)
      cluster.advance(5_000)
    }
    t.same(guests(cluster), ['n4 true'])
  }
})

t.test('an owner keeps running if no node suits both services', async (t) => {
  const cluster = open()
  const [owner, guest] = [create(cluster, vpn(on('n2'))), create(cluster, app(on('n3')))]
  cluster.advance(30_000)
  t.equal(cluster.view.tasksOfService(owner).length, 1)
  t.same(places(cluster, owner), ['good@n2'])
  t.match(waitText(cluster, guest), /it uses the network of vpn, which runs on n2/)
})

t.test('a guest never goes to an agent that does not know the label', async (t) => {
  const cluster = open()
  create(cluster, vpn(on('n1')))
  const guest = create(cluster, app())
  cluster.advance(5_000)
  t.match(waitText(cluster, guest), /n1: the agent is too old/)
})

t.test('a guest survives a restart of the agent, but not the end of its owner', async (t) => {
  const cluster = open()
  const guest = create(cluster, app({ ...on('n2'), restart: { condition: 'none' } }))
  create(cluster, vpn())
  cluster.advance(5_000)
  const before = running(cluster, guest).map(({ id }) => id)
  cluster.restart('n2', { isReboot: false })
  cluster.advance(5_000)
  t.same(
    running(cluster, guest).map(({ id }) => id),
    before,
  )
  for (let round = 0; round < 3; round++) {
    cluster.kill('vpn.1', 1)
    cluster.advance(40_000)
    t.same(guests(cluster), ['n2 true'], 'the restart policy does not apply')
  }
})

t.test('a node without a manager restarts the guest after its owner', async (t) => {
  const cluster = open()
  create(cluster, app(on('n2')))
  create(cluster, vpn())
  cluster.advance(5_000)
  cluster.cut('n2')
  cluster.advance(6_000)
  const { startCount } = cluster.worker('n2')
  cluster.kill('vpn.1', 1)
  cluster.advance(10_000)
  t.equal(cluster.worker('n2').startCount, startCount + 2)
  cluster.restart('n2', { isReboot: true })
  cluster.advance(30_000)
  t.same(guests(cluster), ['n2 true'])
})

t.test(
  'the replicas of a guest join the first replica, and a global guest joins each',
  async (t) => {
    const cluster = open()
    const owner = create(
      cluster,
      vpn({ placement: { constraints: ['node.role==worker'] } }, replicas(3)),
    )
    const guest = create(cluster, app({}, replicas(2)))
    cluster.advance(5_000)
    const first = running(cluster, owner).find(({ slot }) => slot === 1)?.nodeId
    t.same(guests(cluster), [`${first} true`, `${first} true`])
    cluster.submit({ type: 'service.remove', id: guest })
    cluster.advance(5_000)
    create(cluster, app({}, { mode: { type: 'global' } }))
    cluster.advance(5_000)
    t.same(guests(cluster), ['n2 true', 'n3 true', 'n4 true'])
  },
)

t.test('a guest with a network or hostname of its own is rejected', async (t) => {
  const cluster = open()
  t.throws(() => create(cluster, app({ networks: [] })), /use --network none/)
  const container = { image: 'good', hostname: 'mine' }
  t.throws(() => create(cluster, app({ container })), /set them on that service/)
  t.throws(() => create(cluster, app({}, { name: 'vpn' })), /cannot join its own network/)
})

t.test('after any sequence of events, one guest runs in the network of its owner', async (t) => {
  for (let seed = 1; seed <= 40; seed++) {
    const random = numberedRandom(seed)
    const pick = (count: number): number => random.uint32() % count
    const cluster = open()
    const ids = [create(cluster, app()), create(cluster, vpn())]
    for (let step = 1; step <= 12; step++) {
      const node = present(workers[pick(3)], 'a node')
      const id = present(ids[pick(2)], 'a service')
      const { spec: old } = service(cluster, id)
      const actions = [
        () => cluster.kill(`${old.name}.1`, 1),
        () => update(cluster, id, { ...old, task: { ...old.task, forceUpdate: step } }),
        () => setNode(cluster, node, pick(2) === 0 ? 'drain' : 'active'),
        () => cluster.restart(node, { isReboot: pick(2) === 0 }),
        () => (cluster.worker(node).isCut ? cluster.repair(node) : cluster.cut(node)),
      ]
      actions[pick(actions.length)]?.()
      cluster.advance(present([0, 150, 400, 2_000, 30_000][pick(5)], 'a pause'))
    }
    for (const node of workers) {
      if (cluster.worker(node).isCut) cluster.repair(node)
      setNode(cluster, node, 'active')
    }
    cluster.advance(150_000)
    t.match(guests(cluster).join(), /^n\d true$/, `seed ${seed}`)
  }
})

t.test('an owner stays with a guest that has a volume while their engine is away', async (t) => {
  const cluster = open()
  const mounts = [{ type: 'volume', source: 'data', target: '/data' }] as const
  const ids = [
    create(cluster, vpn({ placement: { constraints: ['node.role==worker'] } })),
    create(cluster, app({ container: { image: 'good', mounts } })),
  ]
  cluster.advance(5_000)
  const serving = () => ids.flatMap((id) => running(cluster, id)).map(({ id }) => id)
  const before = serving()
  cluster.reportEngine(present(cluster.view.get('task', before[1] ?? '')?.nodeId, 'a node'), before)
  cluster.advance(60_000)
  t.same(serving(), before)
})
