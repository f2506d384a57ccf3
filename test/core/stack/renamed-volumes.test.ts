// Tests the warning for a stack that is deployed under a new name.

import t from 'tap'
import { namespaceLabel } from '../../../core/object/name-scope.ts'
import { create } from '../machine/support/one-service.ts'
import { type Options, type Services, Site, specOf } from './support/site.ts'

t.test(
  'a new volume causes a warning only if a removed stack has left its counterpart',
  async (t) => {
    const site = new Site()
    const warningsOf = (services: Services, options?: Options): readonly string[] =>
      site.propose(services, options).plan.warnings.filter((each) => each.includes('starts empty'))
    const db = { data: ['shop_pg_data'] }
    const rest = { name: 'my_old_db', labels: { [namespaceLabel]: 'my_old' } }
    create(site.cluster, specOf('db', { data: ['my_old_pg_data'], rest }))
    site.run(30)
    t.same(warningsOf({ db }), [], 'the other stack still runs')
    site.cluster.submit({
      type: 'service.remove',
      id: site.cluster.view.named('service', rest.name).id,
    })
    t.match(warningsOf({ db }), [/"name: my_old_pg_data".*--from my_old_pg_data shop_pg_data/])
    t.same(warningsOf({ cache: db }), [], 'another service')
    t.same(warningsOf({ db: { data: ['shop_data'] } }), [], 'another volume')
    t.same(warningsOf({ db }, { author: site.createKey() }), [], 'a deploy key')
    site.settle({ db: { data: ['shop_data'] } })
    t.same(warningsOf({ db }), [], 'the service already runs')
    site.settle({ db }).settle({ web: {} })
    t.same(warningsOf({ db }), [], 'the volume exists')
  },
)

t.test('a deploy key is warned if a renamed service leaves its replica volume', async (t) => {
  const mounts = [{ type: 'volume', source: 'shop_db.data.{{.Task.Slot}}', target: '/data' }]
  const db = { container: { mounts } }
  const site = new Site().settle({ db })
  const author = site.createKey()
  const warningsOf = (services: Services): readonly string[] =>
    site.propose(services, { author }).plan.warnings.filter((each) => each.includes('does not get'))
  t.match(warningsOf({ pg: {} }), [/shop_pg .* shop_db has in \/data.*"name: shop_db.data.1"/])
  t.same(warningsOf({ db, pg: {} }), [], 'the service stays')
  t.same(warningsOf({ pg: { image: 'other:1' } }), [], 'another program')
})
