// Tests how guards reach the nodes, and that they fail closed when they cannot be applied.

import t from 'tap'
import { asId, type SecretId } from '../../../../core/base/id.ts'
import { encodeText } from '../../../../core/base/text.ts'
import { redactTask } from '../../../../core/dispatch/redact-task.ts'
import { applySites, noSites, redactSites, sitesOf } from '../../../../core/dispatch/sites.ts'
import type { Labels } from '../../../../core/object/meta.ts'
import { offlineLabel, versionLabel } from '../../../../core/object/secret.ts'
import { findMiddlewareConditions } from '../../../../core/status/domains/middleware-conditions.ts'
import { named, siteOn } from '../../machine/support/host-story.ts'
import {
  create,
  open as openOld,
  running,
  service,
  update,
} from '../../machine/support/one-service.ts'
import type { SmallCluster } from '../../machine/support/small-cluster.ts'

const hash = '{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g='
const auth = { https: 'off', auth: 'secret:users' }
const allow = { https: 'off', allow: '10.0.0.0/8' }

function addSecret(
  cluster: SmallCluster,
  text: string,
  { name = 'users', labels = {} }: { name?: string; labels?: Labels } = {},
): SecretId {
  const spec = { name, labels, data: encodeText(text) }
  return asId<SecretId>(cluster.submit({ type: 'secret.create', spec }).id)
}

function routeOn(cluster: SmallCluster, node: string, name = 'shop.lan') {
  return siteOn(cluster, node, name)?.routes[0]
}

function knownTo(cluster: SmallCluster, node: string): string {
  const { hosts, memory } = cluster.worker(node)
  return JSON.stringify([hosts, memory.sites && sitesOf(memory.sites)])
}

function messages(cluster: SmallCluster): readonly string[] {
  return findMiddlewareConditions(cluster.view).map(({ message }) => message)
}

function startAt(cluster: SmallCluster, node: string, level: number): void {
  cluster.stateLevel = level
  cluster.startWorker(node)
  cluster.advance(1_000)
}

function open(...workers: readonly string[]): SmallCluster {
  const cluster = openOld()
  for (const node of ['n1', ...workers]) startAt(cluster, node, 4)
  return cluster
}

t.test('the users of an htpasswd secret reach only the nodes that serve the route', async (t) => {
  const cluster = open('n2')
  const id = addSecret(cluster, `\ufeff# Staff\r\nann:${hash}\r\n\r\nbob:${hash}:Bob\n`)
  create(cluster, named('shop.lan', { options: { ...auth, nodes: 'node.hostname==n1' } }))
  cluster.advance(5_000)
  t.same(routeOn(cluster, 'n1')?.basicAuth?.users, [`ann:${hash}`, `bob:${hash}`])
  t.notMatch(knownTo(cluster, 'n2'), hash)
  t.throws(() => cluster.submit({ type: 'secret.remove', id }), { code: 'in-use' })
})

t.test('an unusable secret is rejected without quoting it', async (t) => {
  const cases = [
    [undefined, /secret not found: users/],
    ['# Nobody\n', /it lists no users/],
    [`ann:${hash}\nhunter2`, /line 2 is not in the form NAME:HASH/],
    ['hunter2:hunter2', /the hash on line 1 is not bcrypt/],
    [`ann:${hash}\n`.repeat(201), /it lists 201 users, and the limit is 200/],
  ] as const
  for (const [text, words] of cases) {
    const cluster = open()
    if (text !== undefined) addSecret(cluster, text)
    const deploy = () => create(cluster, named('shop.lan', { options: auth }))
    t.throws(deploy, words)
    t.throws(deploy, /^(?!.*(?:hunter2|W6ph))/)
  }
})

t.test('a new version of the secret replaces the users, unless it is unusable', async (t) => {
  const cluster = open()
  const labels = { [versionLabel]: 'users' }
  addSecret(cluster, `ann:${hash}`, { name: 'users.1', labels })
  create(cluster, named('shop.lan', { options: auth }))
  t.throws(() => addSecret(cluster, 'bob', { name: 'users.2', labels }), /for service web/)
  addSecret(cluster, `bob:${hash}`, { name: 'users.3', labels })
  cluster.advance(1_000)
  t.same(routeOn(cluster, 'n1')?.basicAuth?.users, [`bob:${hash}`])
})

t.test('a route is blocked and reported if its secret becomes unusable', async (t) => {
  const cluster = open()
  addSecret(cluster, `ann:${hash}`)
  const id = addSecret(cluster, 'hunter2', { name: 'other' })
  create(cluster, named('shop.lan,www.lan', { options: auth }))
  const secret = cluster.view.get('secret', id)
  if (secret === undefined) throw new Error('no secret')
  const spec = { ...secret.spec, labels: { [versionLabel]: 'users' } }
  cluster.submit({ type: 'secret.update', id, version: secret.version, spec })
  cluster.advance(1_000)
  t.match(routeOn(cluster, 'n1')?.blockedBy, /password file/)
  t.equal(messages(cluster).length, 1)
  t.match(messages(cluster), [/^shop.lan: all requests are rejected: secret users is not a usable/])
})

t.test('the hashes of a secret that must stay off the disk are not stored', async (t) => {
  const cluster = open('n2')
  startAt(cluster, 'n3', 3)
  addSecret(cluster, `ann:${hash}`, { labels: { [offlineLabel]: 'false' } })
  create(cluster, named('shop.lan', { options: auth }))
  cluster.advance(5_000)
  t.same(routeOn(cluster, 'n2')?.basicAuth?.users, [`ann:${hash}`])
  t.notMatch(knownTo(cluster, 'n3'), hash, 'a released agent would store them')
  cluster.cut('n2')
  cluster.restart('n2', { isReboot: false })
  t.notMatch(knownTo(cluster, 'n2'), hash)
  t.match(routeOn(cluster, 'n2')?.blockedBy, /waiting for the credentials/)
})

t.test('an old node rejects a guarded route until it is upgraded', async (t) => {
  const cluster = open()
  startAt(cluster, 'n2', 3)
  addSecret(cluster, `ann:${hash}`)
  const harmless = { https: 'off', compress: 'true', 'request-headers': 'X-Key: hunter2' }
  create(cluster, named('shop.lan', { options: { https: 'off' } }))
  create(cluster, named('shop.lan/admin', { name: 'admin', options: { ...auth, ...allow } }))
  create(cluster, named('wiki.lan', { name: 'wiki', options: auth }))
  create(cluster, named('blog.lan', { name: 'blog', options: harmless }))
  cluster.advance(5_000)
  t.equal(routeOn(cluster, 'n2')?.path, '/admin')
  t.same(routeOn(cluster, 'n2')?.basicAuth?.users, [])
  t.same(routeOn(cluster, 'n2', 'wiki.lan')?.basicAuth?.users, [`ann:${hash}`])
  t.same(Object.keys(routeOn(cluster, 'n2', 'blog.lan') ?? {}).sort(), [
    ...['http', 'isStripped', 'path', 'protocol', 'upstream'],
  ])
  t.match(messages(cluster), [
    /^n2 .* does not serve shop.lan\/admin, and serves blog.lan without request-headers, compress\.$/,
  ])
  startAt(cluster, 'n2', 4)
  t.strictSame(cluster.worker('n2').hosts.sites, cluster.worker('n1').hosts.sites)
  t.same(routeOn(cluster, 'n2')?.allowedNetworks, ['10.0.0.0/8'])
  t.same(messages(cluster), [])
})

t.test(
  'a node that is excluded from a guarded path does not pass it to a shorter one',
  async (t) => {
    const cluster = open('n2')
    addSecret(cluster, `ann:${hash}`)
    const options = { ...auth, nodes: 'node.hostname==n1' }
    create(cluster, named('shop.lan', { options: { https: 'off' } }))
    create(cluster, named('shop.lan/admin', { name: 'admin', options }))
    cluster.advance(5_000)
    t.match(routeOn(cluster, 'n2'), { path: '/admin', blockedBy: /does not serve this path/ })
    t.notMatch(knownTo(cluster, 'n2'), hash)
  },
)

t.test('a guarded route is sent and stored in a form that released agents reject', async (t) => {
  for (const options of [allow, { https: 'off', 'forward-auth': 'http://auth/' }]) {
    const cluster = open()
    create(cluster, named('shop.lan', { options }))
    cluster.advance(5_000)
    const state = cluster.worker('n1').memory.sites ?? noSites
    for (const packed of [sitesOf(state), redactSites(sitesOf(state))]) {
      t.same(packed.sites[0]?.routes[0]?.basicAuth?.users, [])
      t.same(applySites(noSites, packed), state)
    }
  }
})

t.test('redaction removes hashes and header values, and blocks the route', async (t) => {
  const cluster = open()
  addSecret(cluster, `ann:${hash}`)
  const options = { ...auth, ...allow, 'request-headers': 'X-Key: hunter2' }
  const id = create(cluster, named('shop.lan', { options }))
  cluster.advance(5_000)
  const redacted = redactSites(sitesOf(cluster.worker('n1').memory.sites ?? noSites))
  const [task] = running(cluster, id).map(redactTask)
  t.equal(task?.serviceLabels['skep.host.allow'], allow.allow)
  t.notMatch(JSON.stringify([redacted, task]), /hunter2|W6ph/)
  t.ok(applySites(noSites, redacted).sites.get('shop.lan')?.routes[0]?.blockedBy)
})

t.test('the labels are rejected until all managers support them', async (t) => {
  const cluster = open()
  startAt(cluster, 'n1', 3)
  const deploy = () => create(cluster, named('shop.lan', { options: allow }))
  t.throws(deploy, /label skep.host.allow: .*state version 4\): upgrade the agent of n1/)
  startAt(cluster, 'n1', 4)
  deploy()
  t.equal(cluster.view.cluster()?.stateLevel, 4)
})

t.test('a new guard restarts no task, and an automatic rollback keeps it', async (t) => {
  const cluster = open()
  const rollback = { update: { failureAction: 'rollback' } } as const
  const id = create(cluster, named('shop.lan', { ...rollback, options: { https: 'off' } }))
  cluster.advance(60_000)
  const ids = () => running(cluster, id).map((task) => task.id)
  const before = ids()
  update(cluster, id, named('shop.lan', { ...rollback, options: { ...allow, allow: '::/0' } }))
  cluster.advance(60_000)
  t.same(ids(), before)
  update(cluster, id, named('shop.lan', { ...rollback, options: allow, image: 'crash' }))
  cluster.advance(120_000)
  t.equal(service(cluster, id).spec.task.container.image, 'good')
  t.same(routeOn(cluster, 'n1')?.allowedNetworks, ['10.0.0.0/8'])
})

t.test('settings that would not fit in the message to a node are rejected', async (t) => {
  const names = Array.from({ length: 200 }, (_, at) => `a${at}.lan`).join(',')
  const options = { 'response-headers': `X-A: ${'a'.repeat(7_000)}` }
  t.throws(() => create(open(), named(names, { options })), /exceed the limit of 1000000 bytes/)
})

t.test('a published port that bypasses a guard produces a warning', async (t) => {
  const ports = [{ protocol: 'tcp', targetPort: 80, publishMode: 'ingress' }] as const
  const warningsOf = (host: string, options: Labels): readonly string[] =>
    open().submit({ type: 'service.create', spec: named(host, { options, endpoint: { ports } }) })
      .warnings
  t.match(warningsOf('shop.lan', allow), [/publishes container port 80\. .* bypass/])
  t.same(warningsOf('shop.lan:81', allow), [])
  t.same(warningsOf('shop.lan', { log: 'true' }), [])
})
