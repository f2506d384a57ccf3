// Tests which service owns a host name, and that a certificate secret cannot be removed while it is
// in use.

import t from 'tap'
import type { SecretId, ServiceId } from '../../../../core/base/id.ts'
import type { Labels } from '../../../../core/object/meta.ts'
import { currentSecret, hostsOf } from '../../../../core/store/hosts.ts'
import { makeSecret, named } from '../../machine/support/host-story.ts'
import {
  create,
  open,
  places,
  running,
  service,
  spec,
  update,
} from '../../machine/support/one-service.ts'
import type { SmallCluster } from '../../machine/support/small-cluster.ts'

function owners(cluster: SmallCluster): readonly string[] {
  return [...hostsOf(cluster.view).values()].flatMap(({ name, routes }) =>
    routes.map(({ route, service }) => `${name}${route.path} ${service.spec.name}`),
  )
}

function rollBack(cluster: SmallCluster, id: ServiceId): void {
  const { version, spec } = service(cluster, id)
  cluster.submit({ type: 'service.update', id, version, spec, rollback: true })
}

t.test('create, update and rollback reject a route that another service owns', async (t) => {
  const cluster = open()
  const old = create(cluster, named('shop.example', { name: 'old' }))
  update(cluster, old, named('old.example', { name: 'old' }))
  const web = create(cluster, named('shop.example'))
  create(cluster, named('shop.example/api', { name: 'api' }))
  const taken = {
    code: 'already-exists',
    message: 'host shop.example/ is already used by service web',
  }
  t.throws(() => create(cluster, named('x.example,SHOP.example:81', { name: 'x' })), taken)
  t.throws(() => update(cluster, old, named('shop.example', { name: 'old' })), taken)
  t.throws(() => rollBack(cluster, old), taken)
  t.same(owners(cluster), ['old.example/ old', 'shop.example/api api', 'shop.example/ web'])
  update(cluster, web, named('shop.example:81', { replicas: 2 }))
  cluster.submit({ type: 'service.remove', id: web })
  rollBack(cluster, old)
  t.same(owners(cluster), ['shop.example/api api', 'shop.example/ old'])
})

t.test('if two services request a name concurrently, the first in the log gets it', async (t) => {
  const cluster = open()
  const answers = cluster.submitAtOnce(
    ['a', 'b'].map((name) => ({ type: 'service.create', spec: named('shop.example', { name }) })),
  )
  t.match(answers[1], { message: 'host shop.example/ is already used by service a' })
  t.same(owners(cluster), ['shop.example/ a'])
})

t.test(
  'an automatic rollback does not restore a name that another service has taken',
  async (t) => {
    const cluster = open()
    const web = create(cluster, named('shop.example'))
    cluster.advance(10_000)
    const failing = {
      image: 'crash:2000',
      update: { parallelism: 1, failureAction: 'rollback' },
    } as const
    update(cluster, web, named('new.example', failing))
    create(cluster, named('shop.example', { name: 'next' }))
    cluster.advance(30_000)
    t.same(places(cluster, web), ['good@n1'])
    t.same(owners(cluster), ['new.example/ web', 'shop.example/ next'])
  },
)

t.test('changing only the host labels restarts no task', async (t) => {
  const cluster = open()
  const id = create(cluster, spec('good'))
  cluster.advance(10_000)
  const before = running(cluster, id).map((task) => task.id)
  for (const next of [
    named('a.example'),
    named('b.lan:80/x', { options: { strip: 'true' } }),
    spec('good'),
  ]) {
    update(cluster, id, next)
    cluster.advance(10_000)
  }
  t.same(
    cluster.view.tasksOfService(id).map((task) => task.id),
    before,
  )
  t.equal(cluster.worker('n1').startCount, 1)
})

t.test('a cluster is limited to 1,000 host names and 4,000 paths', async (t) => {
  const cluster = open()
  const list = (count: number, item: (at: number) => string): string =>
    Array.from({ length: count }, (_, at) => item(at)).join()
  const options = { https: 'off' }
  const id = create(
    cluster,
    named(
      list(1_000, (at) => `s${at}.lan`),
      { options },
    ),
  )
  t.throws(
    () => create(cluster, named('more.lan', { name: 'b' })),
    /would have 1001 host names, but the limit is 1000/,
  )
  update(
    cluster,
    id,
    named(
      list(1_000, (at) => `t${at}.lan`),
      { options },
    ),
  )
  create(
    cluster,
    named(
      list(3_000, (at) => `t1.lan/${at}`),
      { name: 'b' },
    ),
  )
  t.throws(() => create(cluster, named('t1.lan/more', { name: 'c' })), /would have 4001 paths/)
})

t.test('a certificate secret must exist and cannot be removed while it is in use', async (t) => {
  const cluster = open()
  const wanted = named('shop.example', { options: { https: 'secret:tls' } })
  const remove = (id: SecretId) => () => cluster.submit({ type: 'secret.remove', id })
  const relabel = (id: SecretId, labels: Labels) => () => {
    const secret = cluster.view.get('secret', id)
    if (secret === undefined) throw new Error('no secret')
    cluster.submit({
      type: 'secret.update',
      id,
      version: secret.version,
      spec: { ...secret.spec, labels },
    })
  }
  t.throws(() => create(cluster, wanted), /label skep.host.https: secret not found: tls; create it/)
  const first = makeSecret(cluster, 'tls')
  const id = create(cluster, wanted)
  t.throws(remove(first), { message: "secret 'tls' is in use by the following service: web" })
  const second = makeSecret(cluster, 'tls.0123456789', { 'skep.version-of': 'tls' })
  t.equal(
    currentSecret(cluster.view, 'tls')?.id,
    second,
    "the newest version of a stack's secret is used",
  )
  t.throws(remove(second), /is in use/)
  t.throws(relabel(second, {}), /is in use/)
  relabel(first, {})()
  t.equal(
    currentSecret(cluster.view, 'tls')?.id,
    first,
    'an older version is used after it is deployed again',
  )
  t.doesNotThrow(remove(second))
  update(cluster, id, named('shop.example'))
  t.doesNotThrow(remove(first))
  t.throws(() => rollBack(cluster, id), /secret not found: tls/)
})

t.test('host names are rejected until all managers support them', async (t) => {
  const cluster = open()
  cluster.stateLevel = 2
  cluster.startWorker('n1')
  t.throws(
    () => create(cluster, named('shop.example')),
    /state version 3\): upgrade the agent of n1/,
  )
  t.equal(cluster.view.count('service'), 0)
  cluster.stateLevel = 3
  cluster.startWorker('n1')
  create(cluster, spec('good', {}, { name: 'plain' }))
  t.not(
    cluster.view.cluster()?.stateLevel,
    3,
    'a downgrade remains possible until the first host name is added',
  )
  create(cluster, named('shop.example', { options: { https: 'off' } }))
  t.equal(cluster.view.cluster()?.stateLevel, 3)
})

t.test('skep.host as a container label produces a warning', async (t) => {
  const container = { image: 'good', labels: { 'skep.host': 'shop.example' } }
  const { warnings } = open().submit({ type: 'service.create', spec: spec('good', { container }) })
  t.match(warnings, [/skep.host has no effect on the containers .*deploy.labels/])
})
