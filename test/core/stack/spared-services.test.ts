// Tests the revisions of deployments that leave some services of their files out.

import t from 'tap'
import { networkSpec } from '../command/access/support.ts'
import { everywhere, Fleet } from './support/fleet.ts'
import { Site } from './support/site.ts'

const spared = ['shop_db']
const both = (version: number) => ({ web: `good:0_${version}`, db: `good:0_${version}` })

t.test(
  'a rollback to a partial revision restores the networks of the other services',
  async (t) => {
    const site = new Site().settle(both(1), { isInternal: true })
    site.settle({ web: 'good:0_2' }, { spared }).settle(both(3), { isInternal: false }).rollBack()
    t.equal(site.run(30).cluster.view.named('network', 'shop_net')?.spec.internal, true)
  },
)

t.test('a part of an undone revision does not overwrite that revision', async (t) => {
  const site = new Site().settle(both(1)).settle(both(2))
  site.rollBack()
  site.run(30).settle({ web: 'good:0_2' }, { spared }).rollBack(2)
  t.equal(site.service('db').spec.task.container.image, 'good:0_2')
})

t.test('an address that stays reserved for another service replaces no network', async (t) => {
  const reserving = (...hosts: number[]) => {
    const spec = networkSpec('shop_lan')
    const reserved = Object.fromEntries(hosts.map((at) => [`skep.address.s${at}`, `10.9.0.${at}`]))
    return {
      networks: [
        { ...spec, ipam: { ...spec.ipam, configs: [{ subnet: '10.9.0.0/24', reserved }] } },
      ],
    }
  }
  const site = new Site().settle(both(1), reserving(5, 6))
  const isReplaced = (...hosts: number[]): boolean =>
    site.propose(both(1), reserving(...hosts)).plan.steps.some(({ type }) => type === 'network')
  t.same([isReplaced(5), isReplaced(5, 7)], [false, true])
})

t.test('a pilot, its promotion and a failed deployment leave a spared service alone', async (t) => {
  const fleet = new Fleet('a', 'b').settle({
    web: everywhere('good:0_1'),
    db: everywhere('good:0_1'),
  })
  const { specVersion } = fleet.service('db')
  fleet.settle({ web: everywhere('good:0_2') }, { spared, only: ['node.id==a'] })
  t.same(fleet.actual(), ['good:0_2', 'good:0_1'])
  fleet
    .promote()
    .run(30)
    .settle({ web: everywhere('crash:1000_3') }, { spared, isGuarded: true })
  t.same(fleet.actual(), ['good:0_2', 'good:0_2'])
  t.equal(fleet.service('db').specVersion, specVersion)
})
