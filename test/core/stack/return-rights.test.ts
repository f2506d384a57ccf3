// Tests that no rollback gives the author of a revision more than its grants.

import t from 'tap'
import { asId } from '../../../core/base/id.ts'
import { formatRegistryAuth } from '../../../core/spec/registry-login.ts'
import { withContainer } from '../../../core/spec/same-service.ts'
import { isStopped, withStop } from '../../../core/spec/stopped.ts'
import { by, keyAuthor, keyCommand, networkSpec, socket } from '../command/access/support.ts'
import { create, running, update } from '../machine/support/one-service.ts'
import { count, historyJson, many, outcomeOf } from './support/outcome.ts'
import { labelledNetwork, privileged, SharedSite } from './support/shared-site.ts'
import { type Options, Site, specOf } from './support/site.ts'

const subnet = '192.168.50.0/24'
const guarded = ({ author }: SharedSite): Options => ({ author, isGuarded: true })
const network = ({ cluster }: SharedSite, name: string) => cluster.view.named('network', name)
const hasPrivilege = ({ cluster }: SharedSite): boolean =>
  cluster.view.all('service').some(({ spec }) => spec.labels['skep.privileged'])

const waysBack: Readonly<Record<string, (site: SharedSite) => readonly string[]>> = {
  "the key's return": (site) =>
    historyJson(site.settle({ web: 'crash:100' }, guarded(site))).Rollout.Warnings,
  "an administrator's return": (site) =>
    historyJson(site.settle({ web: 'crash:100' }, { isGuarded: true })).Rollout.Warnings,
  "an administrator's rollback": (site) => site.settle({ web: 'good:2' }).rollBack(),
}

for (const [way, goBack] of Object.entries(waysBack)) {
  t.test(`${way} leaves out what Skep 0.3.0 has stored unchecked`, async (t) => {
    const site = new SharedSite()
    site.settle({ web: 'good:1' }, { author: site.author }).storeUnchecked({
      networks: [labelledNetwork('wiki_default'), networkSpec('shop_lan', subnet)],
      files: [site.file('config', 'bank_file')],
    })
    site.relabel('bank_file', { tier: 'gold' })
    t.equal(goBack(site).filter((each) => each.includes('is not restored')).length, 3)
    t.equal(site.service('web').spec.task.container.image, 'good:1')
    t.notOk(network(site, 'wiki_default') ?? network(site, 'shop_lan'))
    t.has(site.file('config', 'bank_file').labels, { tier: 'gold' })
  })
}

t.test("a rollback restores all of an admin key's revision", async (t) => {
  const site = new SharedSite()
  const author = keyAuthor(site.cluster.submit(keyCommand('boss', { role: 'admin' })).id)
  site.settle({ web: {} }, { author, networks: [labelledNetwork('lan', subnet)] })
  site.cluster.submit({ type: 'network.remove', id: asId(network(site, 'lan')?.id ?? '') })
  site.rollBack(1)
  t.ok(network(site, 'lan'))
})

t.test(
  "a key's return keeps a service that has the stack's label but not its prefix",
  async (t) => {
    const site = new SharedSite()
    const id = create(site.cluster, specOf('', { rest: { name: 'monitor' } }))
    site.settle({ web: 'good:1' }, guarded(site)).settle({ web: 'crash:100' }, guarded(site))
    t.match(outcomeOf(site), /^return to 1 finished/)
    t.ok(site.cluster.view.get('service', id))
  },
)

for (const isRemoved of [false, true]) {
  t.test(
    `a key's return restores a subnet only if it existed (removed: ${isRemoved})`,
    async (t) => {
      const site = new SharedSite().settle(
        { web: {} },
        { networks: [networkSpec('shop_lan', subnet)] },
      )
      const id = asId<never>(network(site, 'shop_lan')?.id ?? '')
      if (isRemoved) site.cluster.submit({ type: 'network.remove', id })
      const networks = [{ ...networkSpec('shop_lan'), internal: true }]
      site.settle({ web: 'crash:100' }, { ...guarded(site), networks })
      t.equal(network(site, 'shop_lan')?.ipam[0]?.subnet === subnet, !isRemoved)
    },
  )
}

t.test("a key's return does not start a privileged service that was stopped", async (t) => {
  const site = new SharedSite().settle({ web: 'good:1', vpn: privileged })
  update(site.cluster, site.service('vpn').id, withStop(site.service('vpn').spec))
  site.settle({ web: 'crash:100' }, { ...guarded(site), isPruning: false })
  t.match(outcomeOf(site), /^return to 1 finished/)
  t.ok(isStopped(site.service('vpn').spec))
  t.notOk(hasPrivilege(site.settle({ web: 'crash:100' }, guarded(site))))
})

t.test('a privilege that is removed during a rollout does not return', async (t) => {
  const site = new SharedSite().settle({ web: 'good:1', vpn: privileged })
  site.deploy({ web: 'crash:3000', vpn: privileged }, guarded(site))
  site.change('vpn', { labels: { 'skep.privileged': '' } })
  t.notOk(hasPrivilege(site.run(60)))
  t.match(historyJson(site).Rollout.ReturnProblem, /needs security:privileged/)
})

t.test('a grant that is denied during a rollout does not return', async (t) => {
  const site = new SharedSite()
  site.allow('security:privileged')
  site.settle({ vpn: privileged }, guarded(site)).deploy({ web: 'crash:3000' }, guarded(site))
  site.deny('security:privileged')
  t.notOk(hasPrivilege(site.run(60)))
})

t.test("an administrator's harmless changes do not prevent a return", async (t) => {
  const site = new SharedSite().settle({ db: {}, vpn: privileged })
  site.deploy({ db: {}, web: 'crash:3000' }, guarded(site))
  site.change('db', { labels: { tier: 'gold' } })
  site.cluster.submit(by(socket, { type: 'stack.allow', stack: 'shop', grants: ['port:81'] }))
  t.ok(hasPrivilege(site.run(60)))
})

t.test('the half-applied revision of a removed key is undone', async (t) => {
  const site = new SharedSite().settle(many('good:1'))
  site.deploy(many('good:2'), { author: site.author })
  site.removeKey()
  t.equal(count(site.run(10), 'good:1'), 110)
})

const selfRollback = { update: { parallelism: 1, failureAction: 'rollback' } } as const

t.test("a service's own rollback does not restore a privilege from two versions ago", async (t) => {
  const site = new SharedSite().settle({ web: privileged })
  const web = {
    image: 'good:2',
    task: { restart: { condition: 'none' } },
    rest: selfRollback,
  } as const
  const crash = (): void => {
    for (const { id } of running(site.cluster, site.service('web').id)) site.cluster.kill(id, 1)
  }
  site.settle({ web })
  crash()
  site.run(30).deploy({ web }, { author: site.author })
  site.run(2)
  crash()
  t.notOk(hasPrivilege(site.run(30)))
})

for (const [registry, isKept] of [
  ['private.example', false],
  ['public.example', true],
] as const) {
  t.test(`a service's own rollback sends the login for ${registry} only there`, async (t) => {
    const site = new SharedSite()
    site.settle(
      { web: { image: 'public.example/good', rest: selfRollback } },
      { author: site.author },
    )
    const login = { user: 'ann', password: 'hush', identityToken: '', registryToken: '' }
    const registryAuth = formatRegistryAuth(login, registry)
    const { id, version, spec: old } = site.service('web')
    const spec = withContainer(old, { image: 'private.example/good' })
    site.cluster.submit({
      type: 'service.update',
      id,
      version,
      spec,
      registryAuth,
      rollback: false,
    })
    for (const task of running(site.run(2).cluster, id)) site.cluster.kill(task.id, 1)
    t.strictSame(
      running(site.run(30).cluster, id).map((task) => [
        task.spec.container.image,
        task.registryAuth,
      ]),
      [['public.example/good', isKept ? registryAuth : undefined]],
    )
  })
}

t.test("an administrator's return restores a service that lacks the stack's prefix", async (t) => {
  const site = new SharedSite()
  const boss = keyAuthor(site.cluster.submit(keyCommand('boss', { role: 'admin' })).id)
  const monitor = (image: string) => ({ monitor: { image, rest: { name: 'monitor' } } })
  for (const author of [socket, boss]) {
    site
      .settle(monitor('good:1'))
      .apply(site.propose(monitor('crash:100'), { isGuarded: true }), author)
    t.equal(count(site.run(30), 'good:1'), 1, author.type)
  }
})

t.test('a return needs grants only if it could bring back something that has gone', async (t) => {
  const site = new SharedSite()
  const services = { web: { image: 'good:1', imageId: 'sha256:1' }, vpn: privileged }
  const needsGrants = (author = site.author): boolean => {
    site.deploy({ web: 'good:2' }, { author, isPruning: false })
    return site.history.rollout.hadDrifted === true
  }
  const { id, version, spec } = site.settle(services).service('web')
  const imageId = 'sha256:2'
  site.cluster.submit({ type: 'service.update', id, version, spec, imageId, rollback: false })
  t.ok(site.settle(services).history.rollout.hadDrifted, 'a rebuilt image')
  t.notOk(needsGrants(), 'the next deployment')
  site.settle(services, { networks: [labelledNetwork('lan', subnet)] })
  t.notOk(needsGrants(), 'a network that the key does not own')
  const file = site.file('config', 'shop_file')
  site.settle(services, { files: [file] }).cluster.submit({ type: 'config.remove', id: file.id })
  t.notOk(needsGrants(), 'a removed config')
  update(site.cluster, site.service('vpn').id, withStop(site.settle(services).service('vpn').spec))
  t.notOk(needsGrants(socket), 'a stopped service that the author may start')
})

t.test('a deploy key can rename and remove a database, which its volume records', async (t) => {
  const site = new Site()
  const author = site.createKey()
  const mounts = [
    { type: 'volume', source: 'shop_db', target: '/var/lib/postgresql/data' },
  ] as const
  const db = { image: 'postgres:16', container: { mounts } }
  site.settle({ db }, { author }).settle({ store: db }, { author })
  t.same(site.images(), { store: 'postgres:16' })
  site.settle({ web: 'good' }, { author })
  t.match(site.cluster.view.get('volume', 'shop_db')?.database, { version: '16' })
})
