// Tests which of a node's routes the managers store.

import t from 'tap'
import { condensedRoutes } from '../../../core/object/node-routes.ts'
import { plainNetwork } from '../machine/support/small-cluster.ts'

function condensed(...routes: readonly string[]): readonly string[] {
  const network = {
    ...plainNetwork,
    routes: routes.map((text) => {
      const [destination = '', name = 'eth0'] = text.split(' ')
      return { destination, interface: name }
    }),
  }
  return condensedRoutes(network).routes.map(
    ({ destination, interface: name }) => `${destination} ${name}`,
  )
}

t.test('only routes that can conflict with a network are stored', async (t) => {
  t.same(
    condensed('10.0.0.0/8', '10.0.0.0/12', '10.1.2.0/24', '10.1.2.0/24 eth1', '10.1.2.3/32'),
    ['10.0.0.0/8 eth0', '10.1.2.0/24 eth0'],
    'a wide route, a repeated route and a route to one host are dropped inside another route',
  )
  const nested = ['10.1.0.0/16 a', '10.1.0.0/20 b', '10.1.2.0/24 c', '10.1.2.64/26 d']
  t.same(condensed(...nested), nested, "each of these could take a network's traffic")
  t.same(
    condensed('0.0.0.0/0', '0.0.0.0/1 tun0', '128.0.0.0/1 tun0', '2000::/3'),
    [],
    'default routes are dropped',
  )
  t.same(condensed('fe80::/64', '169.254.0.0/16', '127.0.0.0/8 lo', 'ff00::/8'), [], 'links')
  t.same(
    condensed('10.0.1.0/24 sk-abc', '10.0.2.0/24 st-abc'),
    [],
    "routes of Skep's own bridges are dropped",
  )
  t.same(condensed('nonsense', '10.0.0.0/8 a b'), ['10.0.0.0/8 a'])
  t.same(condensed('172.17.0.0/16 docker0', 'fd00::/64 eth0'), [
    '172.17.0.0/16 docker0',
    'fd00::/64 eth0',
  ])
})

t.test('a full internet routing table is reduced to its widest routes', async (t) => {
  const many = Array.from({ length: 20_000 }, (_, at) => `${11 + (at >> 8)}.${at & 255}.0.0/24`)
  const kept = condensed(...many, '10.0.0.0/8 lan0')
  t.equal(kept.length, 500)
  t.equal(kept[0], '10.0.0.0/8 lan0')
})
