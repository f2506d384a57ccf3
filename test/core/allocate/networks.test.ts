// Tests which subnets new networks get, with tables and with generated clusters.

import { equal, ok } from 'node:assert/strict'
import t from 'tap'
import { allocateNetwork } from '../../../core/allocate/networks.ts'
import { type Cidr, overlaps, parseCidr } from '../../../core/base/address.ts'
import { present } from '../../../core/base/assert.ts'
import type { Cluster } from '../../../core/object/cluster.ts'
import type { Network } from '../../../core/object/network.ts'
import type { Node } from '../../../core/object/node.ts'
import { findCollisions } from '../../../core/store/collisions.ts'
import { fc } from '../../support/fast-check.ts'
import { network, nodeWith, routes } from '../status/network-objects.ts'
import { cluster, viewOf } from '../status/objects.ts'

const cidr = (text = ''): Cidr => present(parseCidr(text), text)

interface Plan {
  readonly nodes?: readonly Node[]
  readonly existing?: readonly Network[]
  readonly settings?: Partial<Cluster>
  readonly ipv6?: boolean
}

/** Creates networks one after another, and returns the last subnet of each. */
function allocate(count: number, { nodes = [], existing = [], settings, ipv6 = false }: Plan) {
  const networks = [...existing]
  return Array.from({ length: count }, (_, index) => {
    const empty = network(`new${index}`, [])
    const view = viewOf([cluster(settings), ...nodes, ...networks])
    const allocated = allocateNetwork(view, { ...empty.spec, ipv6 })
    networks.push({ ...empty, ...allocated })
    return allocated.ipam.at(-1)?.subnet ?? ''
  })
}

const routed = (...destinations: readonly string[]): Plan => ({
  nodes: [nodeWith('m', 'manager', { routes: routes(...destinations) })],
})
const withWorker = (facts: Parameters<typeof nodeWith>[2]): Plan => ({
  nodes: [nodeWith('w', 'worker', facts)],
})

t.test('a new network gets the first subnet that is away from what the nodes use', async (t) => {
  const pool = (...defaultAddressPool: string[]) => ({ settings: { defaultAddressPool } })
  const table: readonly (readonly [string, Plan, string])[] = [
    ['a new cluster', {}, '10.56.1.0/24'],
    ['a released cluster', { existing: [network('old', ['10.0.1.0/24'])] }, '10.56.1.0/24'],
    ['an address', withWorker({ addresses: ['10.56.200.4'] }), '10.57.0.0/24'],
    ['a ninth address', withWorker({ moreAddresses: ['10.56.200.4'] }), '10.57.0.0/24'],
    ['a session', withWorker({ observed: '10.56.200.4' }), '10.57.0.0/24'],
    ['a gateway', withWorker({ gateways: ['10.56.200.1'] }), '10.57.0.0/24'],
    ['a resolver', withWorker({ resolvers: ['10.56.200.53'] }), '10.57.0.0/24'],
    ['a narrow route', routed('10.56.200.0/24'), '10.57.0.0/24'],
    ['a policy route', withWorker({ policyRoutes: routes('10.56.0.0/13') }), '10.92.1.0/24'],
    ["a manager's VPN", routed('10.0.0.0/8'), '172.16.129.0/24'],
    ["a worker's VPN", withWorker({ routes: routes('10.0.0.0/8') }), '172.16.129.0/24'],
    ['a VPN and a LAN', routed('10.0.0.0/8', '172.16.0.0/24'), '172.24.1.0/24'],
    ['two wide routes', routed('10.0.0.0/8', '172.16.0.0/12'), '192.168.129.0/24'],
    [
      'only room near a LAN',
      routed('10.0.0.0/8', '172.16.0.0/12', '192.168.1.0/24'),
      '192.168.129.0/24',
    ],
    ['an explicit pool', pool('10.0.0.0/8'), '10.0.1.0/24'],
    [
      'an explicit pool near a node',
      { ...pool('10.0.0.0/16'), ...withWorker({ resolvers: ['10.0.1.2'] }) },
      '10.0.2.0/24',
    ],
    ['an explicit IPv6 pool', pool('fd00:1::/48'), '10.56.1.0/24'],
    ['a subnet larger than the first ranges', { settings: { subnetSize: 12 } }, '10.208.0.0/12'],
  ]
  for (const [name, plan, subnet] of table) t.same(allocate(1, plan), [subnet], name)
})

t.test(
  'an explicit pool has no fallback, and the error names the route and the remedy',
  async (t) => {
    const plan = { ...routed('10.0.0.0/8'), settings: { defaultAddressPool: ['10.20.0.0/16'] } }
    t.throws(() => allocate(1, plan), {
      code: 'resource-exhausted',
      message:
        /no \/24 of 10.20.0.0\/16 is free.*route 10.0.0.0\/8 on tun0 of node m.*swarm update/,
    })
  },
)

t.test('the default pool uses all of 10.0.0.0/8 before another range', async (t) => {
  const subnets = allocate(257, { settings: { subnetSize: 16 } })
  t.equal(new Set(subnets.slice(0, 256).filter((each) => each.startsWith('10.'))).size, 256)
  t.equal(subnets[256], '172.25.0.0/16')
})

t.test('IPv6 subnets fall back if a route covers fd00::/8', async (t) => {
  t.match(allocate(1, { ipv6: true })[0], /^fd/)
  t.match(allocate(1, { ipv6: true, ...routed('fd00::/8') })[0], /^fc/)
})

/** Generates addresses that are concentrated where the allocator looks first. */
const address = fc
  .tuple(
    fc.constantFrom('10.56', '10.57', '10.58', '10.59', '10.92', '10.0', '172.16', '172.24'),
    fc.constantFrom(0, 1, 2, 128, 129, 255),
    fc.integer({ min: 1, max: 254 }),
  )
  .map((parts) => parts.join('.'))
const addresses = fc.array(address, { maxLength: 2 })
const destinations = fc
  .array(fc.tuple(address, fc.constantFrom(8, 12, 14, 16, 24, 32)), { maxLength: 2 })
  .map((pairs) => routes(...pairs.map((pair) => pair.join('/'))))
const facts = fc.record({
  observed: address,
  addresses,
  moreAddresses: addresses,
  gateways: addresses,
  resolvers: addresses,
  routes: destinations,
  policyRoutes: destinations,
})

type Facts = typeof facts extends fc.Arbitrary<infer Value> ? Value : never

function avoidedBy(each: Facts): readonly Cidr[] {
  const { observed, routes: main, policyRoutes, ...lists } = each
  return [
    ...[observed, ...Object.values(lists).flat()].map((ip) => cidr(`${ip}/16`)),
    ...[...main, ...policyRoutes].map(({ destination }) => cidr(destination)),
  ]
}

const privateRanges = ['10.0.0.0/8', '172.16.0.0/12', '192.168.0.0/16'].map(cidr)

t.test('new networks are private, distinct, and outside the /16 of any known address', async () => {
  const role = fc.constantFrom('manager' as const, 'worker' as const)
  const nodePlans = fc.array(fc.tuple(role, facts), { minLength: 1, maxLength: 4 })
  fc.assert(
    fc.property(nodePlans, fc.integer({ min: 20, max: 29 }), (plans, subnetSize) => {
      const nodes = plans.map(([each, known], index) => nodeWith(`n${index}`, each, known))
      const texts = allocate(5, { nodes, settings: { subnetSize } })
      const avoided = plans.flatMap(([, known]) => avoidedBy(known))
      for (const text of texts) {
        const subnet = cidr(text)
        equal(subnet.prefix, subnetSize)
        ok(
          privateRanges.some((range) => overlaps(range, subnet)),
          text,
        )
        ok(!avoided.some((range) => overlaps(range, subnet)), text)
        avoided.push(subnet)
      }
      const networks = texts.map((text) => network(text, [text]))
      equal(findCollisions(viewOf(nodes), networks).length, 0)
    }),
    { numRuns: 300 },
  )
})

t.test('a worker that claims every range cannot move a network close to a manager', async () => {
  const all = routes('10.0.0.0/8', '172.16.0.0/12', '192.168.0.0/16')
  fc.assert(
    fc.property(facts, (known) => {
      const nodes = [nodeWith('m', 'manager', known), nodeWith('w', 'worker', { routes: all })]
      const subnet = cidr(allocate(1, { nodes })[0])
      ok(!avoidedBy(known).some((range) => overlaps(range, subnet)))
    }),
  )
})

t.test('the search for collisions finds exactly the networks that a route overlaps', async () => {
  const subnets = fc.uniqueArray(address.map((ip) => ip.replace(/\d+$/, '0/24')))
  fc.assert(
    fc.property(subnets, destinations, (texts, known) => {
      const networks = texts.map((text) =>
        network(text, [text, `fd00:${texts.indexOf(text)}::/64`]),
      )
      const found = findCollisions(viewOf([nodeWith('w', 'worker', { routes: known })]), networks)
      const expected = texts.filter((text) =>
        known.some(({ destination }) => overlaps(cidr(destination), cidr(text))),
      )
      equal(
        found
          .map((each) => each.network.spec.name)
          .sort()
          .join(),
        expected.sort().join(),
      )
    }),
  )
})
