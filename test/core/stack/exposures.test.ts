// Tests that previews, deployments, single commands and `status` agree about exposed services.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { exposuresOf } from '../../../core/control/exposures.ts'
import type { Labels } from '../../../core/object/meta.ts'
import { networkSpec } from '../command/access/support.ts'
import { type Entry, Site, specOf } from './support/site.ts'

const options = { secret: 1 }
const user = 'ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g='
const auth = { 'skep.host': 'shop.lan:80', 'skep.host.auth': 'secret:shop_users' }
const router = {
  'traefik.http.routers.a.rule': 'Host(`shop.lan`)',
  'traefik.http.routers.a.middlewares': 'users',
  'traefik.http.services.a.loadbalancer.server.port': '80',
}
const middleware = { 'traefik.http.middlewares.users.basicauth.users': user }
const tls = { 'traefik.http.routers.a.tls': 'true' }
const shared = { data: ['shop_data'], labels: { 'skep.volume.shared': 'true' } }
const update = { parallelism: 1, order: 'start-first', maxFailureRatio: 0 } as const

const guarded = (labels: Labels): Entry => ({ labels: { ...auth, ...labels } })
const hostPort = (targetPort: number): Entry => ({
  rest: { endpoint: { ports: [{ protocol: 'tcp', targetPort, publishMode: 'host' }] } },
})

const pgdata = (path: string, image = 'postgres:17', args: readonly string[] = []): Entry => {
  const mounts = [
    { type: 'volume', source: 'dumps', target: '/dumps' },
    { type: 'volume', source: 'pg', target: '/var/lib/postgresql/data' },
  ] as const
  return { image, container: { env: [`PGDATA=${path}`], args, mounts } }
}
const flagged = (image: string, ...args: readonly string[]): Entry => ({
  image,
  container: { args },
})

const unsaved = /which is in no volume/
const bypass = /bypass the password of shop\.lan\. Remove the port/
const cases: Readonly<Record<string, readonly [Entry, RegExp?, 'lasting'?]>> = {
  'a password': [guarded({})],
  'a password and a mesh port': [{ labels: auth, ports: [8001] }, bypass, 'lasting'],
  'a password and a host port': [{ labels: auth, ...hostPort(80) }, bypass, 'lasting'],
  'a password and an unrelated port': [{ labels: auth, ...hostPort(22) }],
  'a password and a port on 0.0.0.0': [guarded({ 'skep.ports': '0.0.0.0:81:80' }), bypass],
  'a password and a port on the LAN': [guarded({ 'skep.ports': '192.168.1.5:81:80' }), bypass],
  'a password and a port on loopback': [guarded({ 'skep.ports': '127.0.0.1:81:80' })],
  "Traefik's password and a port": [
    { labels: { ...router, ...middleware, ...tls }, ports: [8001] },
    bypass,
    'lasting',
  ],
  "Traefik's password without TLS": [{ labels: { ...router, ...middleware } }, /HTTP.*websecure/],
  'a password without HTTPS': [guarded({ 'skep.host.https': 'off' }), /plain HTTP.*https=off/],
  'a password without a redirect': [guarded({ 'skep.host.http': 'serve' }), /HTTP.*http=serve/],
  'a password behind a load balancer': [
    guarded({ 'skep.host.https': 'off', 'skep.ingress.trusted-proxies': '10.1.0.0/16' }),
  ],
  'a database port': [hostPort(5432), /PostgreSQL port 5432 on all addresses/, 'lasting'],
  'a database port on 0.0.0.0': [{ labels: { 'skep.ports': '0.0.0.0:5432:5432' } }],
  'a shared volume': [shared],
  'a shared database': [{ ...shared, image: 'mariadb:11' }, /appears to be a database/],
  'a database whose container is labelled as shared': [
    { data: shared.data, image: 'mariadb:11', container: { labels: shared.labels } },
    /appears to be a database.*Remove the container's label/,
  ],
  'a shared database with start-first': [
    { ...shared, image: 'postgres:17', rest: { update } },
    /appears to be a database/,
    'lasting',
  ],
  'PGDATA outside its volume': [pgdata('/pgdata'), unsaved, 'lasting'],
  'PGDATA beside its volume': [pgdata('/var/lib/postgresql/pgdata'), unsaved, 'lasting'],
  "PGDATA in the image's volume": [pgdata('/var/lib/postgresql/pgdata', 'postgres:18')],
  'PGDATA in its volume': [pgdata('/var/lib/postgresql/data/pg')],
  'PGDATA in another volume': [pgdata('/dumps/pg')],
  'an empty PGDATA': [pgdata('')],
  'PGDATA and MySQL': [pgdata('/pgdata', 'mysql:8')],
  'PGDATA and a script': [pgdata('/pgdata', 'postgres:17', ['sh', '-c', 'run']), unsaved],
  'an unmounted --dbpath': [flagged('mongo:7', '--dbpath', '/db'), /correct --dbpath/, 'lasting'],
  'a variable in --datadir': [flagged('mysql:8', '--datadir=/$DIR')],
  'a relative --datadir': [flagged('mysql:8', '--datadir=db')],
  'shared dumps': [{ ...shared, image: 'postgres:17', container: { args: ['pg_dump'] } }],
}

function open(): Site {
  const site = new Site().settle({ other: {} }, options)
  site.cluster.submit({ type: 'host-labels.set', proxy: 'traefik' })
  return site
}

for (const [name, [web, pattern, lasting]] of Object.entries(cases)) {
  t.test(
    `a service with ${name} gets ${pattern ? `a ${lasting ?? 'single'}` : 'no'} warning`,
    async (t) => {
      const relevant = (texts: readonly string[]): readonly string[] =>
        texts.filter((text) => text.startsWith('Service shop_web') && (pattern?.test(text) ?? true))
      const site = open()
      const first = [
        open().cluster.submit({ type: 'service.create', spec: specOf('web', web) }).warnings,
        site.propose({ web }, options).plan.warnings,
        site.deploy({ web }, options),
      ]
      const later = [site.deploy({ web }, options), site.change('web', {}), site.notes()]
      for (const texts of first) t.equal(relevant(texts).length, pattern ? 1 : 0, texts.join())
      for (const texts of later) t.equal(relevant(texts).length, lasting ? 1 : 0, texts.join())
    },
  )
}

t.test('an update that moves a database out of its volume warns', async (t) => {
  const site = open().settle({ db: pgdata('/var/lib/postgresql/data') })
  t.match(site.deploy({ db: pgdata('/pgdata') }).join(), unsaved)
})

t.test('the last note counts the exposed services that have no note of their own', async (t) => {
  const labels = { ...router, ...tls, ...middleware }
  const services = Array.from({ length: 12 }, (_, index) => [
    `web${index}`,
    { labels, ports: [8001 + index] },
  ])
  const notes = open().settle(Object.fromEntries(services)).notes()
  t.equal(notes.filter((text) => bypass.test(text)).length, 5)
  t.match(notes.join('\n'), /Other settings expose (\w+,? ){3}and 4 others\./)
})

t.test('a preview finds a password that another new service defines', async (t) => {
  const web = { labels: { ...router, ...tls }, ports: [8001] }
  t.match(open().propose({ web, proxy: { labels: middleware } }).plan.warnings, [bypass])
})

t.test("enabling Caddy's labels names the ports that bypass them", async (t) => {
  const labels = {
    caddy: 'shop.lan',
    'caddy.reverse_proxy': '{{upstreams 80}}',
    'caddy.basicauth.ann': `$2y$05$${'a'.repeat(53)}`,
  }
  const { cluster } = new Site().settle({ web: { labels, ports: [8001] } })
  t.match(cluster.submit({ type: 'host-labels.set', proxy: 'caddy' }).warnings, [bypass])
})

t.test('an address on the LAN bypasses a password', async (t) => {
  const networks = [{ ...networkSpec('shop_lan'), driver: { name: 'macvlan', options: {} } }]
  const spec = specOf('web', { labels: auth }, { networks })
  t.match(exposuresOf(open().cluster.view, [spec], networks), [{ text: /LAN address.*bypass/ }])
})

t.test('a private name gets a warning only if a public node serves it to everyone', async (t) => {
  const site = open()
  const warningsOf = (labels: Labels): readonly string[] =>
    site.propose({ web: { labels: { 'skep.host': 'shop.lan', ...labels } } }).plan.warnings
  t.strictSame(warningsOf({}), [])
  const { id } = present(site.cluster.view.get('node', 'n1'), 'the manager')
  site.cluster.startWorker('w2', {
    reported: { outsideAddresses: [{ id, address: '203.0.113.7:2377' }] },
  })
  site.run(1)
  t.match(warningsOf({}), [/private name shop\.lan.*skep\.host\.allow/])
  t.strictSame(warningsOf({ 'skep.host.allow': '10.0.0.0/8' }), [])
  t.strictSame(warningsOf({ 'skep.host.nodes': 'node.role==worker' }), [])
  t.strictSame(warningsOf({ 'skep.host': 'shop.example' }), [])
})

t.test('a database with start-first is not advised to share its volume', async (t) => {
  const db = { image: 'postgres:17', data: ['shop_data'], rest: { update } }
  t.match(open().deploy({ db }), [/so remove start-first\.$/])
})
