// Tests that deployments and rollbacks carry every protection, and name each one that they end.

import t from 'tap'
import { asId } from '../../../core/base/id.ts'
import type { Labels } from '../../../core/object/meta.ts'
import { newFileId } from '../../../core/object/stack-revision.ts'
import { labelsWhere, labelTable } from '../../../core/spec/label-table.ts'
import { protectionWarnings } from '../../../core/spec/protections.ts'
import { OverviewTracker } from '../../../core/status/overview-tracker.ts'
import { currentSecret } from '../../../core/store/hosts.ts'
import { type Entry, type Options, Site, specOf } from './support/site.ts'

/** A value for each protection, and the end of the warning about its removal. */
const examples: Readonly<Record<string, readonly [string, string]>> = {
  'skep.ports': [
    '127.0.0.1:8001:80/tcp',
    'Port 80/tcp of service shop_web was published only on specific addresses, and is now open on all addresses. To restrict it, publish it with an address. Use "agent" for that, because "docker stack deploy" drops addresses.',
  ],
  'skep.volume.copies': [
    '2',
    'but its volumes keep their copies. To delete the copies, set the label to 1.',
  ],
  'skep.volume.interval': ['1m', '"1m", so the default applies.'],
  'skep.volume.failover': ['5m', 'so it no longer fails over to a copy.'],
  'skep.volume.pause': ['stop', '"stop", so the default applies.'],
  'skep.backup.schedule': [
    '@daily',
    'Service shop_web loses the label skep.backup.schedule="@daily", so its data is no longer backed up.',
  ],
  'skep.backup.target': ['usb', '"usb", so the default applies.'],
  'skep.backup.keep': ['7d', '"7d", so the default applies.'],
  'skep.backup.command': ['sync', 'so its backups no longer run that command.'],
  'skep.backup.verify': ['@weekly', 'so its backups are no longer verified on that schedule.'],
  'skep.host.auth': ['secret:shop_users', 'so its host names no longer ask for a password.'],
  'skep.host.allow': ['10.0.0.0/8', 'so its host names now accept clients from all addresses.'],
  'skep.host.forward-auth': [
    'https://auth.example/',
    'so its host names no longer ask the authentication service.',
  ],
  'skep.ingress.scope': ['node', 'and lead to the tasks of all nodes.'],
}
const all = Object.fromEntries(Object.entries(examples).map(([label, [value]]) => [label, value]))
const advice = `To run the earlier images with the newer access control, ports and passwords, put them all into the stack's files, and run "agent stack deploy".`
const options = { secret: 1, isGuarded: true }

function web(labels: Labels = {}, image = 'good:1'): Entry {
  return {
    image,
    data: ['shop_data'],
    ports: labels['skep.ports'] ? [] : [8001],
    labels: { 'skep.host': 'shop.lan:80', ...labels },
  }
}

const named = (warnings: readonly string[]): string[] =>
  Object.entries(examples).flatMap(([label, [, end]]) =>
    warnings.some((text) => text.endsWith(end)) ? label : [],
  )

t.test(
  'a file that removes the protections gets a warning for each one in the table',
  async (t) => {
    const warnings = new Site().settle({ web: web(all) }, options).deploy({ web: web() }, options)
    t.strictSame(
      named(warnings),
      labelsWhere(({ protection }) => protection !== undefined),
    )
  },
)

t.test('protections that were added by hand survive deployments and a rename', async (t) => {
  const site = new Site().settle({ web: { ...web(), ports: [] } }, options)
  site.change('web', { labels: all })
  for (const key of ['web', 'web', 'site', 'site']) {
    const kept = site
      .deploy({ [key]: web() }, options)
      .find((text) => text.includes('which its file does not mention'))
    t.has(site.service(key).spec.labels, all)
    t.strictSame(
      Object.keys(all).filter((label) => !kept?.split(/[ ,=]/).includes(label)),
      [],
    )
  }
})

for (const [verb, good, failed] of [
  ['added', {}, all],
  ['removed', all, {}],
] as const) {
  t.test(
    `after an automatic return, the protections that the revision ${verb} are in place`,
    async (t) => {
      const site = new Site().settle({ web: web(good) }, options)
      site.settle({ site: web(failed, 'crash:100') }, options).run(30)
      t.has(site.service('web').spec.labels, all)
    },
  )
}

t.test('a manual rollback keeps backups and copies, and names the other protections', async (t) => {
  const site = new Site().settle({ web: web() }, options).settle({ web: web(all) }, options)
  const ended = Object.keys(all).filter((label) =>
    /access|ports|scope/.test(labelTable.get(label)?.protection ?? ''),
  )
  t.strictSame(named(site.rollBack()), ended)
  t.strictSame(
    Object.keys(all).filter((label) => !site.service('web').spec.labels[label]),
    ended,
  )
})

t.test('a return restores the node scope that the failed revision has widened', async (t) => {
  const scope = (value: string): Labels => ({ 'skep.ingress.scope': value })
  const site = new Site().settle({ web: web(scope('node')) }, options)
  site.settle({ web: web(scope('cluster'), 'crash:100') }, options).run(30)
  t.has(site.service('web').spec.labels, scope('node'))
})

t.test('a backup survives if all services that share its volume are renamed', async (t) => {
  const [entry, labels] = [{ data: ['shop_data'] }, { 'skep.backup.schedule': '@daily' }]
  const site = new Site().settle({ a: entry, b: entry })
  site.change('a', { labels })
  t.has(site.settle({ c: entry, d: entry }).service('c').spec.labels, labels)
})

t.test('a return keeps the protections of a successor that has rolled itself back', async (t) => {
  const rest = { update: { parallelism: 1, failureAction: 'rollback' } } as const
  const site = new Site().settle({ a: web(), b: { rest } }, options)
  site.settle({ a: {}, b: { ...web(all, 'broken'), rest } }, options).run(60)
  t.has(site.service('a').spec.labels, all)
})

t.test('a return keeps the address of a port, and restores its number', async (t) => {
  const site = new Site().settle({ a: { ports: [8001] }, b: { ports: [8002] } })
  site.settle(
    { a: { image: 'broken', labels: { 'skep.ports': '127.0.0.1:8002:80/tcp' } } },
    options,
  )
  t.equal(site.service('a').spec.labels['skep.ports'], '127.0.0.1:8001:80/tcp')
})

t.test(
  'only a manual rollback restores the passwords of a host name, and it says so',
  async (t) => {
    const labels = { 'skep.host.auth': 'secret:shop_users', 'skep.ports': '127.0.0.1:8001:80/tcp' }
    const site = new Site().settle({ web: web(labels) }, options)
    const used = (): string | undefined => currentSecret(site.cluster.view, 'shop_users')?.spec.name
    site.settle({ web: web(labels, 'crash:100') }, { ...options, secret: 2 })
    t.strictSame([site.history.current, used()], [1, 'shop_users.2'])
    site.settle({ web: web(labels) }, { secret: 3 })
    t.strictSame(site.rollBack(1), [
      'The passwords in secret shop_users return to those of this revision.',
      advice,
    ])
    t.equal(used(), 'shop_users.1')
    site.cluster.submit({ type: 'secret.remove', id: asId(site.upload(3).id) })
    t.strictSame(site.rollBack(3), [
      'The passwords in secret shop_users stay as they are, because their version shop_users.3 has been removed.',
      advice,
    ])
  },
)

t.test('a changed value is shown, unless it may contain password hashes', async (t) => {
  const foreign = 'traefik.http.middlewares.a.basicauth.users'
  const spec = (value: string) => specOf('web', web({ 'skep.host.allow': value, [foreign]: value }))
  t.strictSame(protectionWarnings(spec('10.0.0.0/8'), spec('0.0.0.0/0')), [
    'Service shop_web changes skep.host.allow from "10.0.0.0/8" to "0.0.0.0/0".',
    `Service shop_web changes the label ${foreign}, which may control who can reach it.`,
  ])
})

t.test('a rollback says that a secret goes back, and that stored data does not', async (t) => {
  const site = new Site()
  for (const [image, secret] of [
    ['good:1', 1],
    ['good:1', 2],
    ['good:2', 2],
  ] as const)
    site.settle({ db: { image, hasSecret: true } }, { secret })
  t.strictSame(site.rollBack(2), [])
  t.strictSame(site.run(30).rollBack(1), [
    'The content of secret shop_users goes back to an earlier value. Stored data is not rolled back, so a database keeps a password that you have changed since, and logins with the earlier password fail.',
    advice,
  ])
})

t.test('a manual rollback names what it reopens or restores, and the safe way', async (t) => {
  const env = (variable: string): Entry => ({ container: { env: [variable] } })
  const cases: readonly (readonly [Entry, Entry, RegExp?])[] = [
    [{ hasSecret: true }, { hasSecret: true }, /secret shop_users\S* goes back/],
    [env('DB_PASSWORD=a'), env('DB_PASSWORD=b'), /variable DB_PASSWORD of shop_web goes back/],
    [env('DB=pg://u:a@db'), env('DB=pg://u:b@db'), /variable DB of shop_web goes back/],
    [{ ports: [8001] }, {}, /publishes its container port 80.tcp on all addresses again/],
    [web(), web({ 'skep.host.allow': '10.0.0.0/8' }), /accept clients from all addresses/],
    [{}, { labels: { 'caddy.@out.not': 'remote_ip 10.0.0.0/8' } }, /loses the label caddy/],
    [{}, { labels: { 'traefik.frontend.auth.basic': 'a:b' } }, /loses the label traefik/],
    [env('COLOR=a'), { ...env('COLOR=b'), ports: [8001] }],
  ]
  for (const [earlier, later, warning] of cases) {
    const open = (): Site =>
      new Site().settle({ web: earlier }, { secret: 1 }).settle({ web: later }, { secret: 2 })
    const found = [...open().rollBack(), ...open().rollBackService('web')]
    if (warning === undefined) t.strictSame(found, [])
    else t.match(found, [warning, advice, warning, /A second rollback undoes this one/])
  }
})

t.test('an update warns if its automatic rollback would remove a Traefik guard', async (t) => {
  const labels = { 'traefik.http.routers.a.middlewares': 'sso' }
  const open = (failureAction: 'rollback' | 'pause'): Site => {
    const update = { parallelism: 1, failureAction, maxFailureRatio: 0 }
    return new Site().settle({ web: { rest: { update } } })
  }
  t.match(open('rollback').change('web', { image: 'good:2', labels }), [/undoes the label traefik/])
  t.strictSame(open('pause').change('web', { image: 'good:2', labels }), [])
  const rest = { update: open('rollback').service('web').spec.update }
  const networked = new Site().settle({ web: { rest } }, { isInternal: false })
  t.strictSame(networked.deploy({ web: { rest, labels } }, { isInternal: false }), [], 'a stack')
  const site = open('rollback')
  t.strictSame(site.change('web', { labels }), [], 'the advised first step')
  t.strictSame(site.run(30).change('web', { image: 'crash:100' }), [], 'the second step')
  t.has(site.run(60).service('web'), {
    spec: { labels },
    updateStatus: { state: 'rollback_completed' },
  })
})

t.test("a proxy's guards among the container labels cause the same warnings", async (t) => {
  const container = { labels: { 'caddy.basicauth.me': 'hash' } }
  const rest = {
    update: { parallelism: 1, failureAction: 'rollback', maxFailureRatio: 0 },
  } as const
  const site = new Site().settle({ web: { rest } })
  const preview = (web: Entry): readonly string[] => site.propose({ web }).plan.warnings
  t.match(preview({ rest, container }), [/undoes the label caddy.basicauth.me.*"pause"/])
  const pausing = { update: { ...rest.update, failureAction: 'pause' } } as const
  t.strictSame(site.deploy({ web: { rest: pausing, container } }), [], 'the advice')
  t.match(site.run(30).rollBackService('web').join(), 'loses the label caddy.basicauth.me')
})

t.test(
  "status notes that a service's automatic rollback has removed a Traefik guard",
  async (t) => {
    const update = { parallelism: 1, failureAction: 'rollback', maxFailureRatio: 0 } as const
    const labels = { 'traefik.http.routers.a.middlewares': 'sso' }
    for (const guard of [{ labels }, { container: { labels } }]) {
      const site = new Site().settle({ web: { rest: { update } } })
      site.deploy({ web: { rest: { update }, image: 'crash:100', ...guard } })
      const { view, nowMs } = site.run(60).cluster
      const tracker = new OverviewTracker()
      tracker.look({ view, nowMs, ownName: '' }, 0)
      t.match(JSON.stringify(tracker.whole()), '"Notes":["Service shop_web loses the label traefik')
    }
  },
)

t.test('a preview reports a missing backup target, unless the deployment uploads it', async (t) => {
  const labels = { 'skep.backup.schedule': '@daily', 'skep.backup.target': 'shop_target' }
  const preview = (options: Options): string =>
    new Site().propose({ db: { labels, data: ['data'] } }, options).plan.warnings.join()
  const file = { kind: 'secret', id: newFileId, name: 'shop_target', labels: {} } as const
  t.match(preview({}), /shop_db cannot be backed up, because the secret shop_target does not exist/)
  t.match(preview({}), 'set skep.backup.target to secret:NAME')
  t.notMatch(preview({ files: [file] }), /cannot be backed up/)
})
