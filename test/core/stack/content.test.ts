// Tests that the leader stores only what the author of a revision could apply.

import t from 'tap'
import { checkContent } from '../../../core/command/access/revision.ts'
import type { View } from '../../../core/store/view.ts'
import { by, networkSpec } from '../command/access/support.ts'
import { FollowedSite } from './support/followed-site.ts'
import { many, outcomeOf } from './support/outcome.ts'
import { labelledNetwork, ownLabels, privileged, SharedSite } from './support/shared-site.ts'
import { type Options, specOf, stack } from './support/site.ts'

const foreign = labelledNetwork('wiki_default', '192.168.50.0/24')

t.test('a revision is refused for an object for which its plan has no step', async (t) => {
  const site = new SharedSite()
  const [own, other] = [site.file('config', 'shop_file'), site.file('config', 'bank_file')]
  const cases: readonly (readonly [Options, RegExp])[] = [
    [{ networks: [foreign] }, /network wiki_default is outside stack shop/],
    [{ networks: [networkSpec('shop_shared', '192.168.50.0/24')] }, /needs subnet:192.168.50/],
    [{ networks: [networkSpec('shop_shared', 'nonsense')] }, /shop_shared: .*invalid subnet/],
    [{ files: [other] }, /config bank_file is outside stack shop/],
    [{ files: [{ ...own, name: 'shop_other' }] }, /no config of this name has the ID/],
    [{ files: [{ ...own, id: site.file('secret', 'shop_file').id }] }, /no config of this name/],
    [{ files: [{ ...other, name: 'shop_file', labels: ownLabels }] }, /no config of this name/],
  ]
  for (const [options, message] of cases)
    t.throws(() => site.deploy({ web: {} }, { ...options, author: site.author }), message)
  t.throws(() => site.history, { code: 'not-found' })
})

t.test("an administrator's revision must be valid, but needs no grants", async (t) => {
  const site = new SharedSite()
  t.throws(() => site.deploy({}, { networks: [networkSpec('shop_shared', 'nonsense')] }), {
    code: 'invalid-argument',
  })
  t.doesNotThrow(() => site.deploy({ web: privileged }, { networks: [foreign] }))
})

t.test('uploaded parts, reused parts and later batches are checked too', async (t) => {
  const site = new SharedSite().settle({ web: {} }, { networks: [foreign] })
  const { author, cluster } = site
  const part = { id: 'shop/a.0', content: { services: [], networks: [foreign], files: [] } }
  for (const attempt of [
    () => cluster.submit(by(author, { type: 'stack.upload', stack, prefix: 'shop/a.', part })),
    () => site.deploy({ web: 'good:2' }, { author, networks: [foreign] }),
    () => site.deploy({ ...many('good:1'), web: privileged }, { author }),
  ])
    t.throws(attempt, { code: 'forbidden' })
})

t.test('a commit is checked like the revision of a deploy key', async (t) => {
  const site = new FollowedSite({ web: 'good:1' }).run(70)
  site.push({ web: 'good:2' }, { networks: [foreign] })
  t.match(site.run(10).describe(), /c2 failed: .*wiki_default is outside stack shop/)
})

t.test('a deploy key may record what an administrator has deployed', async (t) => {
  const networks = [networkSpec('shop_lan', '192.168.50.0/24')]
  const site = new SharedSite().settle({ vpn: privileged, probe: privileged }, { networks })
  site.change('probe', { image: 'good:2' })
  site.settle({ vpn: privileged, web: {} }, { author: site.author, networks, isPruning: false })
  t.match(outcomeOf(site), /^deploy to 3 finished/)
})

t.test('a renamed service keeps a backup for which the stack has no grant', async (t) => {
  const [db, labels] = [{ data: ['shop_data'] }, { 'skep.backup.schedule': '@daily' }]
  const site = new SharedSite().settle({ db })
  site.change('db', { labels })
  site.deploy({ postgres: db }, { author: site.author })
  t.has(site.service('postgres').spec.labels, labels)
})

t.test('the check passes over the cluster equally often for any number of services', async (t) => {
  const site = new SharedSite()
  const files = [site.file('secret', 'shop_file')]
  const passesFor = (length: number): number => {
    let passes = 0
    const all: View['all'] = (kind) => {
      passes++
      return site.cluster.view.all(kind)
    }
    const services = Array.from({ length }, (_, at) => ({
      spec: specOf(`s${at}`, { hasSecret: true, container: { hostname: 'box' } }, { files }),
    }))
    const view = { ...site.cluster.view, all }
    checkContent({ services, networks: [], files }, { view, stack, isConfined: true })
    return passes
  }
  t.equal(passesFor(100), passesFor(1))
})
