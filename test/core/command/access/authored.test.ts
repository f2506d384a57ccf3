// Tests access keys, grants and the audit trail on the manager's state machine.

import t from 'tap'
import { present } from '../../../../core/base/assert.ts'
import { asId, type NetworkId, type ServiceId } from '../../../../core/base/id.ts'
import { recordsMax, recordsPerAuthorMax } from '../../../../core/command/access/audit.ts'
import { withAuthor } from '../../../../core/command/access/authored.ts'
import { keysMax, listedKeys } from '../../../../core/command/access/key.ts'
import type { Command, CommandAnswer } from '../../../../core/command/command.ts'
import { listedTokens } from '../../../../core/command/join-token.ts'
import { compareAudit, describeAudit } from '../../../../core/object/access/audit.ts'
import type { Author } from '../../../../core/object/access/author.ts'
import { namespaceLabel } from '../../../../core/object/name-scope.ts'
import type { ServiceSpec } from '../../../../core/object/service.ts'
import { levelInUse } from '../../../../core/store/level.ts'
import { open, service } from '../../machine/support/one-service.ts'
import {
  by,
  keyAuthor,
  keyCommand,
  networkSpec,
  type Parts,
  secretSpec,
  serviceSpec,
  socket,
} from './support.ts'

const shop = { role: 'deploy', stack: 'shop' } as const
const bind: Parts = { container: { mounts: [{ type: 'bind', source: '/srv', target: '/srv' }] } }
const forbidden = { code: 'forbidden' }
type Update = Extract<Command, { type: 'service.update' }>

function start() {
  const cluster = open()
  const run = (author: Author, command: Command): CommandAnswer =>
    cluster.submit(withAuthor(cluster.view, author, command))
  const admin = (command: Command): CommandAnswer => run(socket, command)
  return {
    cluster,
    run,
    admin,
    addKey: (...args: Parameters<typeof keyCommand>) => keyAuthor(admin(keyCommand(...args)).id),
    create: (author: Author, name: string, parts?: Parts): ServiceId =>
      asId(run(author, { type: 'service.create', spec: serviceSpec(name, parts) }).id),
    update: (author: Author, id: ServiceId, spec: ServiceSpec, more: Partial<Update> = {}) => {
      const { version } = service(cluster, id)
      return run(author, { type: 'service.update', id, version, spec, rollback: false, ...more })
    },
    trail: (): readonly string[] =>
      cluster.view
        .all('audit')
        .toSorted(compareAudit)
        .map((each) => `${each.who}, ${each.from}: ${describeAudit(each)}`),
  }
}

t.test('a key for one path cannot turn HTTPS off for another stack', async (t) => {
  const { create, update, addKey, admin } = start()
  const labels = { 'skep.host': 'site.lan:80/a' }
  create(socket, 'other_web', { labels: { 'skep.host': 'site.lan/billing' } })
  const id = create(socket, 'shop_web', { labels })
  const key = addKey('ci', shop)
  const spec = serviceSpec('shop_web', { labels: { ...labels, 'skep.host.https': 'off' } })
  t.throws(() => update(key, id, spec), { ...forbidden, message: /allow shop host:site\.lan$/ })
  admin({ type: 'stack.allow', stack: 'shop', grants: ['host:site.lan'] })
  t.doesNotThrow(() => update(key, id, spec))
})

t.test('the first key takes its grants from the stack, and later keys do not', async (t) => {
  const { cluster, create, addKey, admin } = start()
  create(socket, 'shop_web', { ports: [8080], labels: { 'skep.host': 'shop.example' } })
  create(socket, 'blog_web', { ports: [9090] })
  const { id } = addKey('ci', shop)
  const grants = (): unknown => cluster.view.get('stack', 'shop')?.grants
  t.strictSame(grants(), ['host:shop.example', 'port:8080/tcp'])
  admin({ type: 'stack.deny', stack: 'shop', grants: ['port:8080', 'host:shop.example'] })
  admin({ type: 'key.remove', id })
  addKey('ci', shop)
  t.strictSame(grants(), [])
})

t.test('a key for a stack with host access needs an explicit consent', async (t) => {
  const { cluster, create, admin } = start()
  create(socket, 'shop_web', bind)
  t.throws(() => admin(keyCommand('ci', shop)), /bind:\/srv.*--allow-host-access/)
  admin({ ...keyCommand('ci', shop), isHostAccessAllowed: true })
  t.equal(listedKeys(cluster.view).length, 1)
})

t.test('creations, updates and rollbacks are all bound by the grants', async (t) => {
  const { create, update, addKey, admin, run } = start()
  const ci = addKey('ci', shop)
  t.throws(() => create(ci, 'shop_web', bind), /agent stack allow shop bind:\/srv$/)
  const [id, plain] = [create(ci, 'shop_web'), serviceSpec('shop_web')]
  t.throws(() => update(ci, id, serviceSpec('shop_web', bind)), forbidden)
  const grant = { stack: 'shop', grants: ['bind:/srv'] }
  t.match(admin({ type: 'stack.allow', ...grant }).warnings, [/take control of its nodes/])
  const lan = { ...grant, grants: ['network-option:macvlan'] }
  t.match(admin({ type: 'stack.allow', ...lan }).warnings, [/pose as any device/])
  update(ci, id, serviceSpec('shop_web', bind))
  update(ci, id, plain)
  t.match(admin({ type: 'stack.deny', ...grant }).warnings, [
    /service shop_web keeps working.* lacks the grant bind:\/srv/,
  ])
  t.throws(() => admin({ type: 'stack.deny', ...grant }), { code: 'not-found' })
  t.throws(() => update(ci, id, plain, { rollback: true }), /service shop_web needs bind:\/srv/)
  t.match(update(socket, id, serviceSpec('shop_web', bind)).warnings, [/lacks the grant/])
  t.throws(() => update(ci, id, serviceSpec('shop_web', bind)), forbidden)
  t.doesNotThrow(() => update(ci, id, plain), 'removing a privilege needs no grant')
  t.equal(run(ci, { type: 'service.remove', id }).id, id)
})

t.test('a deploy key cannot reach, adopt or probe objects outside its stack', async (t) => {
  const { create, update, addKey, run, admin } = start()
  const ci = addKey('ci', shop)
  const [own, foreign] = [create(ci, 'shop_web'), create(socket, 'blog_web', { ports: [81] })]
  const notFound = { code: 'not-found' }
  t.throws(() => update(ci, foreign, serviceSpec('shop_stolen')), notFound)
  t.throws(() => run(ci, { type: 'service.remove', id: foreign }), notFound)
  t.throws(() => update(ci, own, { ...serviceSpec('shop_web'), labels: {} }), forbidden)
  for (const name of ['', 'blog_web', 'shop-web']) {
    t.throws(() => create(ci, name, { labels: { [namespaceLabel]: 'shop' } }), forbidden)
  }
  t.throws(() => create(ci, 'shop_b', { ports: [81] }), { message: /^(?!.*blog).*needs port:81/ })
  t.throws(() => run(ci, { type: 'network.create', spec: networkSpec('proxy') }), forbidden)
  const id = admin({ type: 'secret.create', spec: secretSpec('blog_password') }).id
  const guess = { id: asId<never>(id), version: 0, spec: secretSpec('blog_password') }
  t.throws(() => run(ci, { type: 'secret.update', ...guess }), notFound)
})

t.test('a deploy key cannot replace or read a secret that others look up by name', async (t) => {
  const { create, addKey, run, admin } = start()
  const ci = addKey('ci', shop)
  const addSecret = (author: Author, name: string, labels = {}): string =>
    run(author, { type: 'secret.create', spec: secretSpec(name, labels) }).id
  admin({ type: 'secret.create', spec: { ...secretSpec('shop_cert'), labels: {} } })
  for (const name of ['wildcard', 'shop_cert']) {
    t.throws(() => addSecret(ci, 'shop_a', { 'skep.version-of': name }), forbidden)
  }
  t.throws(() => addSecret(ci, 'shop_a', { 'skep.alert': 'ntfy' }), /needs alerts:all/)
  t.ok(addSecret(ci, 'shop_a.1', { 'skep.version-of': 'shop_a' }))
  const data = new TextEncoder().encode('RESTIC_REPOSITORY=/backups\nRESTIC_PASSWORD=p')
  const secretId = asId<never>(
    admin({ type: 'secret.create', spec: { ...secretSpec('shop_target'), data } }).id,
  )
  const settings = {
    schedule: '@daily',
    targetName: 'shop_target',
    keep: '7d',
    key: new Uint8Array(32),
  }
  admin({ type: 'state-backup.set', settings })
  const file = { name: 'target', uid: '0', gid: '0', mode: 0o400 }
  const secrets = [{ secretId, secretName: 'shop_target', file }]
  t.throws(() => create(ci, 'shop_web', { container: { secrets } }), /needs secret:shop_target/)
})

t.test('a deploy key can join a granted network, but cannot remove it', async (t) => {
  const { create, addKey, run, admin, trail } = start()
  const ci = addKey('ci', shop)
  const id = asId<NetworkId>(admin({ type: 'network.create', spec: networkSpec('proxy') }).id)
  const parts = { task: { networks: [{ target: id }] } }
  t.throws(() => create(ci, 'shop_web', parts), /needs network:proxy/)
  admin({ type: 'stack.allow', stack: 'shop', grants: ['network:proxy'] })
  create(ci, 'shop_web', parts)
  t.equal(trail().at(-1), 'key ci, 198.51.100.4: created service shop_web: image good')
  t.throws(() => run(ci, { type: 'network.remove', id }), { code: 'not-found' })
})

t.test('a stored login does not follow an image to another registry', async (t) => {
  const { cluster, update, addKey, admin } = start()
  const ci = addKey('ci', shop)
  const from = (image: string): ServiceSpec => serviceSpec('shop_web', { container: { image } })
  const id = asId<ServiceId>(
    admin({ type: 'service.create', spec: from('a.example/web:1'), registryAuth: 'admin' }).id,
  )
  const logins = (): unknown => [
    service(cluster, id).registryAuth,
    service(cluster, id).previousRegistryAuth,
  ]
  update(ci, id, from('a.example/web:2'))
  t.strictSame(logins(), ['admin', 'admin'])
  update(ci, id, from('b.example/web:2'), { registryAuth: 'ci' })
  t.strictSame(logins(), ['ci', undefined])
  t.match(update(ci, id, from('c.example/web:2')).warnings, [/stored login was removed/])
  t.strictSame(logins(), [undefined, undefined])
})

t.test('each role may submit only its own commands', async (t) => {
  const { addKey, run, create } = start()
  const [ci, viewer] = [addKey('ci', shop), addKey('viewer', { role: 'read' })]
  const policy: Author = { type: 'image-policy', nodeId: asId('n1') }
  const allow: Command = { type: 'stack.allow', stack: 'shop', grants: ['bind:/'] }
  for (const author of [ci, viewer, policy]) {
    const unknown = { type: 'constructor' } as never
    for (const command of [
      allow,
      keyCommand('root', { role: 'admin' }),
      by(socket, allow),
      unknown,
    ]) {
      t.throws(() => run(author, command), forbidden)
    }
  }
  for (const author of [viewer, policy]) t.throws(() => create(author, 'shop_web'), forbidden)
  const source: Author = { type: 'source', nodeId: asId('n1'), stack: 'shop', attempt: 1 }
  t.throws(() => create(source, 'shop_web'), { code: 'unauthenticated' })
  t.equal(run(addKey('root', { role: 'admin' }), allow).id, 'shop')
})

t.test('a key stops working when it expires, is removed or the cluster key rotates', async (t) => {
  const { cluster, addKey, admin, create } = start()
  const brief = keyAuthor(admin({ ...keyCommand('brief', shop), lifetimeMs: 5_000 }).id)
  const [removed, revoked] = [addKey('removed', shop), addKey('revoked', shop)]
  create(brief, 'shop_a')
  cluster.advance(5_000)
  t.throws(() => create(brief, 'shop_b'), /access key brief has expired/)
  admin({ type: 'key.remove', id: removed.id })
  t.throws(() => create(removed, 'shop_b'), /access key removed was removed/)
  const { version, spec, key } = present(cluster.view.cluster(), 'the cluster')
  const unlock = { freshUnlockKey: new Uint8Array(32), isUnlockKeyRotated: false }
  admin({ type: 'cluster.update', version, spec, rotate: {}, ...unlock, nextKey: { key } })
  t.throws(() => create(revoked, 'shop_b'), /revoked by "agent ca --rotate"/)
})

t.test('keys and join tokens never stand in for each other', async (t) => {
  const { cluster, addKey, admin, create } = start()
  const key = addKey('same', { role: 'admin' })
  const spec = { name: 'same', role: 'manager', labels: {} } as const
  const token = keyAuthor(admin({ type: 'token.create', spec, secretHash: 'h' }).id)
  t.throws(() => create(token, 'web'), { code: 'unauthenticated' })
  const node = { id: asId<never>('w1'), keys: { worker: new Uint8Array(32) }, address: '10.0.0.2' }
  const join = { type: 'node.join', ...node, role: 'worker', availability: 'active' } as const
  t.throws(() => cluster.submit({ ...join, tokenId: key.id }), /join token/)
  t.throws(() => admin({ type: 'token.remove', id: key.id }), { code: 'not-found' })
  t.throws(() => admin({ type: 'key.remove', id: token.id }), { code: 'not-found' })
  t.strictSame(
    [listedKeys, listedTokens].map((list) => list(cluster.view).map(({ id }) => id)),
    [[key.id], [token.id]],
  )
})

t.test('invalid, duplicate and surplus keys are rejected', async (t) => {
  const { addKey, admin } = start()
  const invalid = { code: 'invalid-argument' }
  t.throws(() => addKey('a b', shop), invalid)
  t.throws(() => addKey('ci', { role: 'deploy', stack: '' }), invalid)
  t.throws(() => admin({ ...keyCommand('ci', shop), lifetimeMs: Number.NaN }), invalid)
  for (let at = 0; at < keysMax; at++) addKey(`k${at}`, shop)
  t.throws(() => addKey('k0', shop), { code: 'already-exists' })
  t.throws(() => addKey('more', shop), { code: 'resource-exhausted' })
})

t.test('a stack with a key cannot share a prefix with another stack', async (t) => {
  for (const [stack, other] of [
    ['shop', 'shop_eu'],
    ['shop_eu', 'shop'],
  ] as const) {
    const late = start()
    late.create(socket, `${other}_web`)
    t.throws(() => late.addKey('ci', { role: 'deploy', stack }), { code: 'conflict' })
    const early = start()
    const { id } = early.addKey('ci', { role: 'deploy', stack })
    t.throws(() => early.create(socket, `${other}_web`), { code: 'conflict' })
    t.throws(() => early.addKey('two', { role: 'deploy', stack: other }), { code: 'conflict' })
    early.create(socket, 'shop-eu_web')
    early.admin({ type: 'key.remove', id })
    early.create(socket, `${other}_web`)
  }
})

t.test(
  'the audit trail names changes without their values, and never raises the level',
  async (t) => {
    const { cluster, create, update, addKey, run, admin, trail } = start()
    const id = create(socket, 'shop_web')
    t.ok(levelInUse(cluster.view) < 4)
    const ci = addKey('ci', shop)
    const parts = { container: { image: 'well:1', env: ['PASSWORD=x'] }, labels: { hidden: 'x' } }
    update(ci, id, serviceSpec('shop_web', parts))
    run(ci, { type: 'secret.create', spec: secretSpec('shop_a') })
    t.throws(() => create(ci, 'blog_web'))
    run(ci, { type: 'service.remove', id })
    admin({ type: 'stack.allow', stack: 'shop', grants: ['port:80'] })
    admin({ type: 'login.set', registry: 'a.example', user: 'u', auth: 'x' })
    admin({ type: 'key.remove', id: ci.id })
    t.strictSame(trail(), [
      'local socket, n1: created key ci',
      'key ci, 198.51.100.4: updated service shop_web: image good -> well:1, env, labels',
      'key ci, 198.51.100.4: created secret shop_a',
      'key ci, 198.51.100.4: removed service shop_web',
      'local socket, n1: updated stack shop: grants',
      'local socket, n1: created login a.example',
      'local socket, n1: removed key ci',
    ])
  },
)

t.test('an author pushes out only its own records, and the trail is bounded', async (t) => {
  const { cluster, addKey, run } = start()
  const flood = (name: string, count: number): void => {
    const author = addKey(name, { role: 'admin' })
    for (let at = 0; at < count; at++)
      run(author, { type: 'stack.allow', stack: `s${at}`, grants: [`secret:${name}`] })
  }
  const recordsOf = (who: string) => cluster.view.all('audit').filter((each) => each.who === who)
  flood('quiet', 3)
  flood('loud', recordsPerAuthorMax + 5)
  t.equal(recordsOf('key loud').length, recordsPerAuthorMax)
  t.equal(recordsOf('key loud').toSorted(compareAudit)[0]?.name, 's5')
  for (let at = 0; at < recordsMax / recordsPerAuthorMax; at++) flood(`k${at}`, recordsPerAuthorMax)
  t.equal(cluster.view.count('audit'), recordsMax)
  t.equal(recordsOf('key quiet').length, 3)
})

t.test('a spec beyond the size limits is refused before its grants are computed', async (t) => {
  const { create, addKey } = start()
  const labels = Object.fromEntries(Array.from({ length: 1_001 }, (_, at) => [`label${at}`, '']))
  const key = addKey('ci', shop)
  t.throws(() => create(key, 'shop_web', { ...bind, labels }), { code: 'invalid-argument' })
})
