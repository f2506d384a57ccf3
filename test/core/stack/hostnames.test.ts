// Tests the default hostnames of replicas under Compose's rules.

import t from 'tap'
import { asId } from '../../../core/base/id.ts'
import { rulesLabel } from '../../../core/object/stack.ts'
import { withDefaultHostname } from '../../../core/spec/default-hostname.ts'
import { oneOffSpec } from '../../../core/spec/one-off.ts'
import { isChangingStep } from '../../../core/stack/plan.ts'
import { expandHostname } from '../../../core/template/expand.ts'
import { fc } from '../../support/fast-check.ts'
import { networkSpec } from '../command/access/support.ts'
import { running } from '../machine/support/one-service.ts'
import { everywhere } from './support/fleet.ts'
import { FollowedSite } from './support/followed-site.ts'
import { host } from './support/labelled-fleet.ts'
import { onEachNode, only, Shops, withLabels } from './support/shops.ts'
import { type Entry, type Services, Site, specOf } from './support/site.ts'

const [first, second] = ['shop-db-f6195110-1', 'shop-db-f6195110-2']

function project(entry: Entry = {}): { readonly db: Entry } {
  return { db: withLabels(entry, { [rulesLabel]: 'compose' }) }
}

function hostnames(site: Site): readonly string[] {
  return running(site.cluster, site.service('db').id)
    .map((task) => expandHostname(task, host))
    .sort()
}

function isChange(site: Site, services: Services): boolean {
  return site.propose(services).plan.steps.some(isChangingStep)
}

t.test('a replica keeps its hostname for as long as its name is the same', async (t) => {
  const site = new Site().settle(project())
  t.same(hostnames(site), [first])
  t.notOk(isChange(site, project()))
  site.settle(project({ image: 'good:2', rest: { mode: { type: 'replicated', replicas: 2 } } }))
  t.same(hostnames(site), [first, second])
  site.rollBack()
  t.same(hostnames(site.run(30)), [first])
  for (const node of ['n1', 'w1']) {
    site.settle(project({ task: { placement: { constraints: [`node.id==${node}`] } } }))
    t.same(hostnames(site), [first])
  }
  site.cluster.submit({ type: 'service.remove', id: site.service('db').id })
  t.same(hostnames(site.settle(project())), [first])
})

t.test('a service that was deployed without a hostname gets none', async (t) => {
  const site = new Site()
  site.cluster.submit({ type: 'service.create', spec: specOf('db', project().db) })
  t.notOk(isChange(site.run(30), project()))
  t.same(hostnames(site.settle(project({ image: 'good:2' }))), [''])
  site.rollBack()
  t.same(hostnames(site.run(30)), [''])
})

t.test('a client that sends the spec directly does not remove the hostname', async (t) => {
  const site = new Site().settle(project())
  const { id, version } = site.service('db')
  const spec = specOf('db', project().db)
  site.cluster.submit({ type: 'service.update', id, version, spec, rollback: false })
  t.same(hostnames(site.run(30)), [first])
  t.equal(site.cluster.view.tasksOfService(id).length, 1)
})

t.test('a commit with the same files deploys nothing', async (t) => {
  const site = new FollowedSite(project()).run(40)
  site.push(project())
  t.same([site.run(40).applied, hostnames(site)], [['c1'], [first]])
})

t.test('only a stack on each node has the same hostname on all nodes', async (t) => {
  const version = (image: string): Services => project(onEachNode(everywhere(image)))
  const fleet = new Shops('ab').settle(version('good:1')).settle(version('good:2'), { only })
  t.same(hostnames(fleet), [first, first])
  t.equal(new Set(hostnames(new Shops('ab').settle(project(everywhere('good:1'))))).size, 2)
})

t.test('the default hostname needs no grant on a shared network', async (t) => {
  const site = new Site()
  site.cluster.submit({ type: 'network.create', spec: { ...networkSpec('proxy'), labels: {} } })
  const author = site.createKey()
  site.allow('network:proxy')
  const task: Entry['task'] = { networks: [{ target: asId('proxy') }] }
  t.same(hostnames(site.settle(project({ task }), { author })), [first])
  const container = { hostname: 'bank' }
  t.throws(() => site.deploy(project({ task, container }), { author }), /alias:bank/)
})

const exceptions: Readonly<Record<string, Entry>> = {
  "the host's network": { task: { networks: [{ target: asId('host') }] } },
  "the host's UTS namespace": { labels: { 'skep.namespaces': 'pid:host,uts:host' } },
  "another service's network": { labels: { 'skep.network-of': 'shop_vpn' } },
  "Docker's socket": { data: ['/var/run/docker.sock'] },
  "the directory of Docker's socket": { data: ['/var/run/'] },
  DOCKER_HOST: { container: { env: ['DOCKER_HOST=tcp://proxy'] } },
  "Docker's port": { container: { args: ['--host=tcp://proxy:2375'] } },
  'its own hostname': { container: { hostname: 'rabbit' } },
  'the mode of a job': { rest: { mode: { type: 'global-job' } } },
}
for (const [name, entry] of Object.entries(exceptions)) {
  t.test(`a service with ${name} gets no default hostname`, async (t) => {
    const spec = specOf('db', project(entry).db)
    t.equal(withDefaultHostname(spec, undefined), spec)
  })
}

t.test('a deployment warns when it removes the hostname, which can return', async (t) => {
  const site = new Site().settle(project())
  t.same(hostnames(site.settle(project(exceptions['DOCKER_HOST']))), [first])
  t.match(site.deploy({ db: {} }).join(), 'Service shop_db loses its default hostname')
  t.same(hostnames(site.run(30)), [''])
  t.same(hostnames(site.settle(project())), [first])
})

t.test("a one-off job does not take a replica's hostname", async (t) => {
  const { id, spec } = new Site().settle(project()).service('db')
  const options = { serviceId: id, slot: 1, suffix: 'x', hasDependencies: false, container: {} }
  t.notOk(oneOffSpec(spec, options).task.container.hostname)
})

t.test('similar and long names get distinct DNS labels', async (t) => {
  const labelOf = (key: string): string => {
    const { hostname = '' } = withDefaultHostname(specOf(key, project().db), undefined).task
      .container
    return hostname.replace('{{.Task.Slot}}', 'n'.repeat(25))
  }
  const property = fc.property(fc.stringMatching(/^[\w-]{0,55}$/, { size: 'max' }), (key) => {
    const labels = ['a_b', 'a-b', 'A_b'].map((ending) => labelOf(key + ending))
    return (
      new Set(labels).size === 3 && labels.every((each) => /^[a-z\d][a-z\d-]{0,62}$/.test(each))
    )
  })
  t.doesNotThrow(() => fc.assert(property))
})
