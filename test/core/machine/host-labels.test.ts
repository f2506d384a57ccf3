// Tests Traefik labels in a cluster. The labels are read only when that is enabled, which is
// impossible while a service publishes port 80 or 443.

import t from 'tap'
import { agentCapabilities } from '../../../core/object/agent-capability.ts'
import type { HostLabels } from '../../../core/object/cluster.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { findExposureNotes } from '../../../core/status/exposure-notes.ts'
import { foreignTroubles } from '../../../core/store/foreign-hosts.ts'
import { hash, labelsOf } from '../proxy-labels/reading.ts'
import { backendsOn, named, siteOn } from './support/host-story.ts'
import { create, open, service, spec, update } from './support/one-service.ts'
import type { SmallCluster } from './support/small-cluster.ts'

const shop = 'R.r.rule=Host(`shop.lan`)\nS.s.loadbalancer.server.port=81'
const labelled = (name: string, text: string) => spec('good', {}, { name, labels: labelsOf(text) })

function set(cluster: SmallCluster, proxy: HostLabels | 'none'): void {
  cluster.submit({ type: 'host-labels.set', proxy })
  cluster.advance(1_000)
}

function publishing(publishedPort: number, publishMode: 'ingress' | 'host'): ServiceSpec {
  const ports = [{ protocol: 'tcp', targetPort: 80, publishedPort, publishMode }] as const
  return spec('good', {}, { name: 'proxy', endpoint: { mode: 'vip', ports } })
}

t.test('host names are added and removed when the setting changes', async (t) => {
  const cluster = open('n2')
  create(cluster, labelled('shop', shop))
  cluster.advance(5_000)
  t.equal(siteOn(cluster, 'n2', 'shop.lan'), undefined)
  t.same(cluster.view.all('certificate'), [])
  set(cluster, 'caddy')
  t.equal(siteOn(cluster, 'n2', 'shop.lan'), undefined)
  set(cluster, 'traefik')
  t.same(backendsOn(cluster, 'n2', 'shop.lan'), ['n1:81'])
  t.match(cluster.view.all('certificate'), [{ name: 'shop.lan' }])
  t.equal(cluster.view.cluster()?.stateLevel, 3)
  set(cluster, 'none')
  t.same(cluster.worker('n2').hosts.sites, [])
  t.same(cluster.worker('n1').hosts.upstreams, [])
})

t.test('a route is served only while another service defines its middleware', async (t) => {
  const cluster = open('n2')
  set(cluster, 'traefik')
  const id = create(cluster, labelled('shop', `${shop}\nR.r.middlewares=m`))
  cluster.advance(5_000)
  t.match(foreignTroubles(cluster.view, { id }), [/m is not defined in the labels of any service/])
  const other = create(cluster, labelled('guard', 'M.m.basicauth.users=ali:HASH'))
  cluster.advance(1_000)
  t.same(backendsOn(cluster, 'n2', 'shop.lan'), ['n1:81'])
  t.same(siteOn(cluster, 'n2', 'shop.lan')?.routes[0]?.basicAuth?.users, [`ali:${hash}`])
  t.same(foreignTroubles(cluster.view, { id }), [])
  cluster.submit({ type: 'service.remove', id: other })
  cluster.advance(1_000)
  t.equal(siteOn(cluster, 'n2', 'shop.lan'), undefined)
  t.same(cluster.worker('n1').hosts.upstreams, [])
})

t.test('the tasks of services that share a Traefik service form one upstream', async (t) => {
  // The agent of n2 is older, so n2 uses only the tasks of the first service.
  const cluster = open()
  cluster.stateLevel = agentCapabilities.middleware.level - 1
  cluster.startWorker('n2')
  set(cluster, 'traefik')
  const member = (name: string) => labelled(name, `${shop}\ncom.docker.stack.namespace=es`)
  create(cluster, member('first'))
  cluster.advance(5_000)
  const id = create(cluster, member('second'))
  cluster.advance(5_000)
  const counts = () => ['n2', 'n1'].map((node) => backendsOn(cluster, node, 'shop.lan').length)
  t.same(counts(), [1, 2])
  update(cluster, id, { ...member('second'), mode: { type: 'replicated', replicas: 3 } })
  cluster.advance(5_000)
  t.same(counts(), [1, 4])
  cluster.submit({ type: 'service.remove', id })
  cluster.advance(5_000)
  t.same(counts(), [1, 1])
})

t.test('a host name conflict rejects a skep.host label but not a Traefik label', async (t) => {
  const cluster = open('n2')
  set(cluster, 'traefik')
  const first = create(cluster, labelled('shop', shop))
  cluster.advance(1_000)
  const id = create(cluster, labelled('twin', shop))
  t.match(foreignTroubles(cluster.view, { id }), [/belongs to router r of service shop/])
  t.throws(() => create(cluster, named('shop.lan')), { message: /is already used by service shop/ })
  update(cluster, first, labelled('shop', `${shop}\nskep.host=shop.lan:82`))
  cluster.advance(5_000)
  t.same(backendsOn(cluster, 'n2', 'shop.lan'), ['n1:82'])
})

t.test('the setting and a service on port 80 or 443 exclude each other', async (t) => {
  for (const proxy of [publishing(80, 'ingress'), publishing(443, 'host')]) {
    const cluster = open()
    const id = create(cluster, proxy)
    t.throws(() => set(cluster, 'traefik'), { message: /^service proxy publishes port (80|443), / })
    update(cluster, id, publishing(8080, 'ingress'))
    set(cluster, 'traefik')
    t.throws(() => update(cluster, id, proxy), { message: /cannot publish .* --host-labels none/ })
    set(cluster, 'none')
    update(cluster, id, proxy)
  }
})

t.test('a locked manager knows that a site without HTTPS lacks its passwords', async (t) => {
  const cluster = open()
  cluster.locked.add('n2')
  cluster.startWorker('n2')
  create(cluster, named('plain.lan:80', { name: 'plain', options: { https: 'off' } }))
  set(cluster, 'traefik')
  const { machine } = cluster.worker('n2')
  t.notOk(machine.lacksSiteSecrets)
  create(
    cluster,
    labelled(
      'shop',
      `${shop}\nR.r.entrypoints=web\nR.r.middlewares=m\nM.m.basicauth.users=ali:HASH`,
    ),
  )
  cluster.advance(5_000)
  t.same([machine.namesWithoutKey, machine.lacksSiteSecrets], [[], true])
  cluster.locked.clear()
  cluster.repair('n2')
  t.notOk(machine.lacksSiteSecrets)
})

t.test("a service is told that its container's proxy labels are ignored", async (t) => {
  const [ignored, unguarded, quiet] = [
    /^Service web: Skep ignores [^,]*\. Set/,
    /access control/,
    /^$/,
  ]
  const guard = labelsOf('R.r.middlewares=m')
  const cases = [
    ['traefik', labelsOf(shop), {}, ignored],
    ['caddy', { caddy: 'shop.lan' }, {}, ignored],
    ['traefik', guard, labelsOf(shop), unguarded],
    ['traefik', guard, { 'skep.host': 'shop.lan' }, unguarded],
    ['none', labelsOf(shop), {}, quiet],
    ['caddy', labelsOf(shop), {}, quiet],
    ['traefik', { 'traefik.enable': 'false' }, {}, quiet],
    ['traefik', labelsOf(shop), labelsOf(shop), quiet],
    ['traefik', labelsOf(shop), { 'skep.host': 'shop.lan' }, quiet],
  ] as const
  for (const [index, [proxy, ofContainer, labels, expected]] of cases.entries()) {
    const cluster = open()
    set(cluster, proxy)
    const wanted = spec('good', { container: { image: 'good', labels: ofContainer } }, { labels })
    const { id, warnings } = cluster.submit({ type: 'service.create', spec: wanted })
    t.match(warnings.join(), expected, `case ${index}`)
    const lasting = expected === unguarded ? unguarded : quiet
    const { version } = service(cluster, id)
    const next = cluster.submit({
      type: 'service.update',
      id,
      version,
      spec: wanted,
      rollback: false,
    })
    t.match(next.warnings.join(), lasting, 'the next update')
    const notes = findExposureNotes(cluster.view, { nowMs: 0 })
    t.match(notes.map(({ message }) => message).join(), lasting, 'the status')
  }
})

t.test("the advice to unpublish a proxy's ports leads to its stack", async (t) => {
  const proxy = publishing(80, 'ingress')
  for (const [labels, message] of [
    [{}, /run "agent service update --publish-rm \d+ proxy"$/],
    [
      { 'com.docker.stack.namespace': 'edge' },
      /Compose file of proxy and run "agent stack deploy"$/,
    ],
  ] as const) {
    const cluster = open()
    create(cluster, { ...proxy, labels })
    t.throws(() => set(cluster, 'traefik'), { message })
  }
})
