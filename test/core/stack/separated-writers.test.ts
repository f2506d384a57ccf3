// Tests the advice for two services that need the same data, but are constrained to different nodes.

import t from 'tap'
import { type Entry, Site } from './support/site.ts'

function on(node: string, source: string): Entry {
  const placement = { constraints: [`node.hostname==${node}`] }
  return { data: [source], labels: { 'skep.volume.pin': 'true' }, task: { placement } }
}

function waitOf(site: Site, key: string): string | undefined {
  return site.cluster.view.tasksOfService(site.service(key).id).at(-1)?.status.error
}

t.test('the advice offers no move of data that another service must keep', async (t) => {
  const site = new Site().settle({ a: on('n1', 'shop_data') })
  site.settle({ a: on('n1', 'shop_data'), b: on('w1', 'shop_data') })
  t.match(waitOf(site, 'b'), /Service shop_a uses that data.*mount another volume\.$/)
  site.settle({ a: on('n1', 'shop_data'), b: on('w1', 'shop_own') })
  t.equal(waitOf(site, 'b'), undefined, 'the advice works')
})

t.test('the advice offers a move if both services can follow it', async (t) => {
  const both = (node: string) => ({ a: on(node, 'shop_data'), b: on(node, 'shop_data') })
  t.match(waitOf(new Site().settle(both('n1')).settle(both('w1')), 'b'), 'agent volume mv')
})

t.test('no stored message keeps the command that abandons data', async (t) => {
  const site = new Site().settle({ a: on('n1', 'shop_data') })
  site.settle({ a: on('w1', 'shop_data') }).run(60)
  t.match(waitOf(site, 'a'), 'agent volume rm -f')
  const stored = [site.service('a').updateStatus?.message, site.history.rollout.failure]
  t.match(stored, [/agent volume mv/, /agent volume mv/])
  t.notMatch(stored.join(), /volume rm/)
  site.rollBack()
  const errors = site
    .run(60)
    .cluster.view.all('task')
    .map(({ status }) => status.error)
  t.match(errors.join(), /agent volume mv/)
  t.notMatch(errors.join(), /volume rm/, 'the stopped task')
})
