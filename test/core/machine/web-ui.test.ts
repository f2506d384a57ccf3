// Tests the permanent address of the web UI: who serves it, who may claim it, and the links in alerts.

import t from 'tap'
import { requestOf } from '../../../core/alert/request.ts'
import { present } from '../../../core/base/assert.ts'
import { asId, type CredentialId, type NodeId } from '../../../core/base/id.ts'
import { recordsPerAuthorMax } from '../../../core/command/access/audit.ts'
import { compareAudit, describeAudit } from '../../../core/object/access/audit.ts'
import { webUiId } from '../../../core/object/domains/web-ui.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { labelsOf } from '../proxy-labels/reading.ts'
import { backendsOn, keysOf, makeSecret, named, signAll, siteOn } from './support/host-story.ts'
import { Inbox, targetOf } from './support/inbox.ts'
import { create, open as openOld, spec, update } from './support/one-service.ts'
import type { SmallCluster } from './support/small-cluster.ts'

const domain = 'ui.example.lan'

function open(): SmallCluster {
  const cluster = openOld('n2')
  cluster.plugins = reportedFeatures('docker')
  for (const name of ['n1', 'n2']) cluster.startWorker(name)
  cluster.advance(1_000)
  return cluster
}

function enable(cluster: SmallCluster, more: { domain?: string; https?: string } = {}) {
  const answer = cluster.submit({ type: 'web-ui.enable', domain, ...more })
  cluster.advance(1_000)
  signAll(cluster)
  cluster.advance(1_000)
  return answer
}

function problemsOf({ view, nowMs }: SmallCluster): readonly string[] {
  const { conditions } = conditionsOf(view, { nowMs })
  return conditions.filter(({ kind }) => kind === 'host').map(({ message }) => message)
}

t.test('only managers get the site and its key, until the address is disabled', async (t) => {
  const cluster = open()
  t.same(cluster.worker('n1').hosts, { sites: [], upstreams: [] })
  enable(cluster, { domain: 'UI.Example.lan.' })
  t.match(siteOn(cluster, 'n1', domain), { certificate: keysOf(domain) })
  t.same(backendsOn(cluster, 'n1', domain), [`${webUiId}:443`])
  t.same(cluster.worker('n2').hosts, { sites: [], upstreams: [] })
  t.same(problemsOf(cluster), [])
  cluster.submit({ type: 'web-ui.disable' })
  cluster.advance(1_000)
  t.same(cluster.worker('n1').hosts, { sites: [], upstreams: [] })
})

t.test('an invalid setting or an old manager leaves the address disabled', async (t) => {
  t.throws(
    () => enable(openOld()),
    /not all managers can serve the web UI: upgrade the agent of n1/,
  )
  const cluster = open()
  for (const domain of [
    '',
    '*',
    '*.example.lan',
    'https://a.lan',
    'a.lan:8443',
    'a.lan/ui',
    'a.lan,b.lan',
  ])
    t.throws(() => enable(cluster, { domain }), /invalid domain/, domain)
  for (const https of ['off', '', 'yes'])
    t.throws(() => enable(cluster, { https }), /invalid HTTPS setting/, https)
  for (const https of ['secret:none', 'dns:none'])
    t.throws(() => enable(cluster, { https }), /--https: secret not found: none/, https)
  t.equal(cluster.view.cluster()?.webUi, undefined)
})

for (const host of [domain, `${domain}/login`, '*.example.lan']) {
  t.test(`${host} belongs either to a service or to the web UI`, async (t) => {
    const cluster = open()
    const id = create(cluster, named(host))
    t.throws(() => enable(cluster), { code: 'already-exists', message: /service web/ })
    update(cluster, id, named('shop.example.lan'))
    enable(cluster)
    t.throws(() => update(cluster, id, named(host)), /the address of the web UI/)
    t.throws(() => create(cluster, named(host, { name: 'b' })), /the address of the web UI/)
  })
}

t.test(
  'a reserved name that a rollback or a Traefik label brings back is not served',
  async (t) => {
    const cluster = open()
    const id = create(cluster, named('*.example.lan'))
    update(cluster, id, named('shop.example.lan'))
    enable(cluster)
    const { version, spec: now } = present(cluster.view.get('service', id), 'the service')
    try {
      cluster.submit({ type: 'service.update', id, version, spec: now, rollback: true })
    } catch (error) {
      t.match(error, { code: 'already-exists' })
    }
    cluster.submit({ type: 'host-labels.set', proxy: 'traefik' })
    const labels = labelsOf(`R.r.rule=Host(\`${domain}\`) && PathPrefix(\`/login\`)`)
    create(cluster, spec('good', {}, { name: 'thief', labels }))
    cluster.advance(5_000)
    t.equal(siteOn(cluster, 'n1', domain)?.routes.length, 1)
    t.same(
      [domain, '*.example.lan'].flatMap((name) => siteOn(cluster, 'n2', name) ?? []),
      [],
    )
    t.ok(problemsOf(cluster).some((text) => text.startsWith(`thief is not served at ${domain}`)))
  },
)

t.test('the web UI does not inherit a certificate that workers have had', async (t) => {
  const cluster = open()
  const id = create(cluster, named(domain))
  cluster.advance(1_000)
  signAll(cluster)
  cluster.submitAtOnce([
    { type: 'service.remove', id },
    { type: 'web-ui.enable', domain },
  ])
  cluster.advance(1_000)
  t.match(cluster.view.get('certificate', domain), { signing: Object, signed: undefined })
})

t.test("the secret of the web UI's certificate cannot be removed", async (t) => {
  const cluster = open()
  const id = makeSecret(cluster, 'pem')
  enable(cluster, { https: 'secret:pem' })
  enable(cluster)
  t.equal(cluster.view.cluster()?.webUi?.https, 'secret:pem', 'a repetition keeps the setting')
  t.throws(() => cluster.submit({ type: 'secret.remove', id }), /in use.*web UI/)
})

t.test('logins do not push the changes of their key out of the audit trail', async (t) => {
  const cluster = open()
  const key = { name: 'ada', rights: { role: 'admin' }, secretHash: '1'.repeat(64) } as const
  const id = asId<CredentialId>(cluster.submit({ type: 'key.create', ...key }).id)
  const author = { type: 'key', id, address: '192.0.2.1' } as const
  cluster.submit({ type: 'authored', author, command: { type: 'web-ui.enable', domain } })
  for (let count = 0; count <= recordsPerAuthorMax; count++)
    cluster.submit({ type: 'web-ui.login', id, address: '192.0.2.2' })
  const records = Object.groupBy(cluster.view.all('audit'), ({ command }) => command)
  t.match(records['web-ui.enable'], [{ who: 'key ada' }])
  t.match(records['web-ui.login'], {
    length: recordsPerAuthorMax,
    0: { who: 'key ada', from: '192.0.2.2' },
  })
})

t.test(
  'jobs on backups are recorded, and do not push changes out of the audit trail',
  async (t) => {
    const cluster = open()
    const key = { name: 'ada', rights: { role: 'admin' }, secretHash: '1'.repeat(64) } as const
    const id = asId<CredentialId>(cluster.submit({ type: 'key.create', ...key }).id)
    const author = { type: 'key', id, address: '192.0.2.1' } as const
    cluster.submit({ type: 'authored', author, command: { type: 'web-ui.enable', domain } })
    const command = { type: 'job.requested', job: 'verify', volume: 'db', backup: 'ef96' } as const
    for (let count = 0; count <= recordsPerAuthorMax; count++)
      cluster.submit({ type: 'authored', author, command })
    const records = Object.groupBy(cluster.view.all('audit'), ({ command }) => command)
    t.match(records['web-ui.enable'], [{ who: 'key ada' }])
    t.same(
      records['job.requested']?.map((record) => `${record.who} ${describeAudit(record)}`),
      Array(recordsPerAuthorMax).fill(
        'key ada requested verification of a backup of volume db: ef96',
      ),
    )
  },
)

t.test('the audit trail distinguishes enabling, moving and disabling', async (t) => {
  const cluster = open()
  const author = { type: 'socket', nodeId: asId<NodeId>('n1') } as const
  for (const command of [
    { type: 'web-ui.enable', domain: 'a.example.com' },
    { type: 'web-ui.enable', domain: 'b.example.com' },
    { type: 'web-ui.disable' },
  ] as const)
    cluster.submit({ type: 'authored', author, command })
  t.same(cluster.view.all('audit').toSorted(compareAudit).map(describeAudit), [
    'created web UI a.example.com',
    'updated web UI b.example.com: domain',
    'removed web UI b.example.com',
  ])
})

t.test("an alert links to its object's screen in every format", async (t) => {
  const [cluster, inbox] = [open(), new Inbox()]
  cluster.sendAlertsTo(inbox)
  cluster.submit(targetOf('phone'))
  cluster.cut('n2')
  cluster.advance(180_000)
  t.match(inbox.messages(), [{ state: /^begun$/, url: undefined }])
  enable(cluster)
  cluster.repair('n2')
  cluster.advance(600_000)
  const [url, message] = [`https://${domain}/#/node/n2`, inbox.messages().at(-1)]
  t.equal(requestOf('ntfy', message).headers['X-Click'], url)
  t.equal(JSON.parse(requestOf('webhook', message).body ?? '').url, url)
  t.ok(JSON.parse(requestOf('slack', message).body ?? '').text.endsWith(`\n${url}`))
  t.equal(requestOf('{{.URL}}', message).body, url)
})
