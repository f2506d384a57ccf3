// Tests in virtual time that an imported service has no task until its wait for Docker Swarm ends.

import t from 'tap'
import { asId, type NetworkId, type ServiceId } from '../../../core/base/id.ts'
import { isEarlyRun } from '../../../core/control/restart.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { Site } from '../stack/support/site.ts'
import { networkSpec } from './support/network-story.ts'
import { create, open, places, service, spec, update } from './support/one-service.ts'

const awaiting = (value: string, image = 'good'): ServiceSpec =>
  spec(image, {}, { labels: { 'skep.await-swarm': value } })

t.test(
  'updates, rollbacks and a new leader keep the wait, and a release ends it for good',
  async (t) => {
    const cluster = open()
    const id = create(cluster, awaiting('swarm1,shop_db=abc'))
    t.strictSame(service(cluster, id).spec.labels, {})
    const rollBack = (): void => {
      const { version, spec } = service(cluster, id)
      cluster.submit({ type: 'service.update', id, version, spec, rollback: true })
    }
    for (const act of [
      () => update(cluster, id, spec('good:2')),
      rollBack,
      () => cluster.changeLeader(),
    ]) {
      act()
      cluster.advance(120_000)
      t.strictSame(places(cluster, id), [])
    }
    t.match(
      cluster.view.pendingTasks().at(-1)?.status.error,
      /^waits for Docker Swarm to remove shop_db,/,
    )
    cluster.submit({ type: 'service.release', id })
    cluster.advance(20_000)
    t.strictSame(places(cluster, id), ['good@n1'])
    rollBack()
    cluster.advance(20_000)
    t.strictSame(places(cluster, id), ['good:2@n1'])
  },
)

t.test('the value false ends the wait, and another value is refused', async (t) => {
  const cluster = open()
  const id = create(cluster, awaiting('swarm1,shop_db=abc'))
  t.throws(() => update(cluster, id, awaiting('no')), { code: 'invalid-argument' })
  update(cluster, id, awaiting('false'))
  cluster.advance(20_000)
  t.strictSame(places(cluster, id), ['good@n1'])
  t.strictSame(service(cluster, id).spec.labels, {})
})

t.test("a stack's service is advised to end the wait with a deployment, which works", async (t) => {
  const site = new Site().settle({ db: 'good:1' })
  site.change('db', { labels: { 'skep.await-swarm': 'swarm1,shop_db=abc' }, image: 'good:2' })
  const { cluster } = site.run(60)
  t.match(
    cluster.view.pendingTasks().at(-1)?.status.error,
    /add skep.await-swarm=false to deploy.labels .* "agent stack deploy"$/,
  )
  site.settle({ db: { image: 'good:2', labels: { 'skep.await-swarm': 'false' } } })
  t.match(places(cluster, site.service('db').id), [/^good:2@/])
})

function writer(name: string, source: string, labels = {}): ServiceSpec {
  const container = { image: 'good', mounts: [{ type: 'bind', source, target: '/x' } as const] }
  return spec('good', { container }, { name, labels })
}

t.test(
  'the wait passes to every service that gets the data, until Swarm has released it',
  async (t) => {
    const cluster = open()
    const isHeld = (id: ServiceId): boolean => service(cluster, id).swarmHold !== undefined
    const remove = (id: ServiceId): unknown => cluster.submit({ type: 'service.remove', id })
    const first = create(cluster, writer('files', '/srv/a', awaiting('swarm1,files=abc').labels))
    const [copy, other] = [
      create(cluster, writer('copy', '/srv/a/')),
      create(cluster, writer('other', '/srv/b')),
    ]
    t.strictSame([copy, other].map(isHeld), [true, false])
    for (const id of [first, copy]) remove(id)
    t.equal(cluster.view.cluster()?.heldData?.length, 1)
    update(cluster, other, writer('other', '/srv/a'))
    t.ok(isHeld(other))
    remove(other)
    const renamed = create(cluster, writer('renamed', '/srv/a'))
    cluster.advance(20_000)
    t.strictSame(places(cluster, renamed), [])
    cluster.submit({ type: 'service.release', id: renamed })
    remove(renamed)
    t.notOk(isHeld(create(cluster, writer('later', '/srv/a'))))
    t.equal(cluster.view.cluster()?.heldData, undefined)
  },
)

t.test('a nightly run is early until the services on its networks run', async (t) => {
  const cluster = open()
  const [back, apart] = ['back', 'apart'].map((name) => ({
    networks: [{ target: cluster.submit({ type: 'network.create', spec: networkSpec(name) }).id }],
  }))
  const add = (name, on, delayNs) =>
    create(
      cluster,
      spec('good', { ...on, restart: { delayNs } }, { name, labels: awaiting('s,db=a').labels }),
    )
  const db = add('db', back, 60e9)
  const ids = [db, add('a', back, 3_600e9), add('b', back, 86_400e9), add('c', apart, 86_400e9)]
  const early = () => ids.map((id) => isEarlyRun(cluster.view, service(cluster, id)))
  cluster.advance(10_000)
  t.strictSame(early(), [false, true, true, false])
  cluster.submit({ type: 'service.release', id: db })
  t.strictSame(early(), [false, true, true, false], 'the database has yet to start')
  cluster.advance(10_000)
  t.strictSame(early(), [false, false, false, false])
})

t.test('a release ends the restart delays of the services that networks connect', async (t) => {
  const cluster = open()
  const [back, front, apart] = ['back', 'front', 'apart'].map((name) => ({
    target: asId<NetworkId>(cluster.submit({ type: 'network.create', spec: networkSpec(name) }).id),
  }))
  const on = (...all: (typeof back)[]) => ({ networks: all.flatMap((each) => each ?? []) })
  const db = create(cluster, spec('good', on(back), { labels: awaiting('s,db=a').labels }))
  const crashing = [
    spec('crash:100', on(back, front), { name: 'app' }),
    spec('crash:100', on(front), { name: 'proxy', mode: { type: 'global' } }),
    spec('crash:100', on(apart), { name: 'other' }),
    spec('crash:100', { ...on(back), restart: { delayNs: 86_400e9 } }, { name: 'nightly' }),
  ].map((each) => create(cluster, each))
  cluster.advance(65 * 60_000)
  const restarts = (): readonly number[] =>
    crashing.map((id) =>
      Math.max(...cluster.view.tasksOfService(id).map((task) => task.restarts?.count ?? 0)),
    )
  const before = restarts()
  cluster.submit({ type: 'service.release', id: db })
  cluster.advance(8_000)
  t.strictSame(
    restarts().map((count, at) => count - (before[at] ?? 0)),
    [3, 3, 0, 0],
    'they try twice immediately, and again after 5 seconds',
  )
  const { conditions } = conditionsOf(cluster.view, { nowMs: cluster.nowMs })
  t.match(conditions.map(({ message }) => message).join(), 'nightly.1 has failed in its last run')
})
