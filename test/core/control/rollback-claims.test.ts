// Tests when an automatic rollback would take a port or data back from another service.

import t from 'tap'
import { hasLostClaims } from '../../../core/control/rollback-claims.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import type { PortConfig, Service } from '../../../core/object/service.ts'
import { writer } from '../spec/writer-objects.ts'
import { task, viewOf } from '../status/objects.ts'

const updateStatus = { state: 'updating', startedAtMs: 10, message: '' } as const
/** Returns a service whose update has given up the data. */
const updated = (name: string, before = ['data']): Service =>
  writer(name, { data: [], previousSpec: writer(name, { data: before }).spec, updateStatus })
const [db, next] = [updated('shop_db'), writer('shop_next')]
const since = (runningSinceMs: number, of = next) => task(of, { runningSinceMs })

const cases: readonly (readonly [string, Service, readonly ClusterObject[], boolean])[] = [
  ['data that a sibling has taken over is lost', db, [next], true],
  [
    'data that no sibling writes to is not lost',
    db,
    [writer('shop_next', { data: ['log'] })],
    false,
  ],
  ['data that the service still has is not lost', writer('shop_db'), [next], false],
  ['a service of another stack takes no data over', db, [writer('blog_next')], false],
  ['services outside a stack take no data over', updated('db'), [writer('next')], false],
  ['sharing from before the update may resume', db, [next, since(9)], false],
  ['a writer that started with the update has not shared', db, [next, since(10)], true],
  [
    'a sibling that ran on other data has not shared',
    db,
    [next, since(9, writer('shop_next', { data: [] }))],
    true,
  ],
  [
    'data that was given up before the update was not shared',
    updated('shop_db', []),
    [next, since(9)],
    true,
  ],
]

for (const [name, service, objects, want] of cases) {
  t.test(name, async (t) => {
    const target = writer(service.spec.name).spec
    t.equal(hasLostClaims(viewOf([service, ...objects]), service, target), want)
  })
}

const port = (publishMode: PortConfig['publishMode'], publishedPort = 80): PortConfig => ({
  protocol: 'tcp',
  targetPort: 80,
  publishedPort,
  publishMode,
})

for (const [name, owner, used, wanted, want] of [
  [
    'a port that another service publishes is lost',
    'other',
    port('ingress'),
    port('ingress'),
    true,
  ],
  ['another port is not lost', 'other', port('ingress', 81), port('ingress'), false],
  ["the service's own port is not lost", 'web', port('ingress'), port('ingress'), false],
  ['two services may use one host port', 'other', port('host'), port('host'), false],
  ['a host port takes an ingress port', 'other', port('host'), port('ingress'), true],
  ['an ingress port takes a host port', 'other', port('ingress'), port('host'), true],
] as const) {
  t.test(name, async (t) => {
    const web = writer('web')
    const view = viewOf([writer(owner, { endpoint: { ports: [used], virtualIps: [] } })])
    t.equal(hasLostClaims(view, web, { ...web.spec, endpoint: { ports: [wanted] } }), want)
  })
}

t.test('a port is not lost to a service that publishes it on other nodes', async (t) => {
  const endpoint = { ports: [port('ingress')] }
  const labels = { 'skep.ingress.scope': 'node' }
  const on = (name: string, kind: string): Service =>
    writer(name, { labels, endpoint, placement: { constraints: [`node.labels.kind==${kind}`] } })
  const web = on('web', 'shop')
  const isLostTo = (kind: string): boolean =>
    hasLostClaims(viewOf([web, on('stock', kind)]), web, { ...web.spec, endpoint })
  t.same(['shop', 'depot'].map(isLostTo), [true, false])
})
