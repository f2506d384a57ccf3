// Tests how collisions between networks and nodes are reported, and which nodes they exclude.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import type { Node } from '../../../core/object/node.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import { hasLostNetwork, networkFault } from '../../../core/schedule/networks.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { network, nodeWith, routes } from './network-objects.ts'
import { cluster, linesOf, nowMs, service, task, viewOf } from './objects.ts'

const back = network('back', ['10.0.1.0/24'])
const web = service('web', { networks: [{ target: back.id }] })
const m = nodeWith('m', 'manager')

function conditions(...objects: readonly ClusterObject[]) {
  return conditionsOf(viewOf([cluster(), ...objects]), { nowMs }).conditions
}

t.test('a collision names both sides and the remedy', async (t) => {
  const w = nodeWith('w', 'worker', { addresses: ['10.0.1.4'], routes: routes('10.0.1.0/24') })
  t.has(conditions(m, w, back), [
    {
      id: 'network:back',
      kind: 'network',
      message:
        'back uses the subnet 10.0.1.0/24, which collides with the address 10.0.1.4 of node w. A node cannot both run this network and reach other machines in its subnet.',
    },
  ])
  t.match(conditions(m, w, back)[0]?.help, '--network-add NEW --network-rm back SERVICE')
  const ofStack = network('shop_back', ['10.0.1.0/24'], { 'com.docker.stack.namespace': 'shop' })
  t.match(conditions(m, w, ofStack)[0]?.help, /"ipam" in the Compose file.*stack shop/)
})

t.test('everything that a node uses can collide, but its neighbourhood cannot', async (t) => {
  for (const [facts, side] of [
    [{ observed: '10.0.1.4' }, 'address 10.0.1.4'],
    [{ moreAddresses: ['10.0.1.4'] }, 'address 10.0.1.4'],
    [{ gateways: ['10.0.1.1'] }, 'gateway 10.0.1.1'],
    [{ resolvers: ['10.0.1.2'] }, 'resolver 10.0.1.2'],
    [{ routes: routes('10.0.0.0/8') }, 'route 10.0.0.0/8 on tun0'],
    [{ policyRoutes: routes('10.0.1.128/25') }, 'policy route 10.0.1.128/25 on tun0'],
  ] as const) {
    t.match(
      conditions(m, nodeWith('w', 'worker', facts), back)[0]?.message,
      `the ${side} of node w.`,
    )
  }
  const near = { addresses: ['10.0.0.4'], routes: routes('10.0.0.0/24', '0.0.0.0/1') }
  t.same(conditions(m, nodeWith('w', 'worker', near), back), [])
})

t.test('a resolver that is the fixed address of a service is not a collision', async (t) => {
  const w = nodeWith('w', 'worker', { resolvers: ['10.0.1.53'] })
  const dns = { ...web, spec: { ...web.spec, labels: { 'skep.address': '10.0.1.53' } } }
  t.same(conditions(m, w, back, dns, task(dns, {}, { nodeId: w.id })), [])
})

t.test('one route is one problem, with the other networks and the pending tasks', async (t) => {
  const vpn = nodeWith('m', 'manager', { routes: routes('10.0.0.0/8') })
  const pending = task(web, { state: 'pending', error: 'no suitable node' })
  const objects = [cluster(), vpn, back, network('front', ['10.0.2.0/24']), web, pending]
  const lines = linesOf(viewOf(objects), { nowMs })
  t.equal(lines.length, 3)
  t.match(lines, [/^! back uses /, /^ {2}web\.1 is pending/, /^ {2}front uses .* of node m\.$/])
  const withRoom = conditions(...objects.slice(1), nodeWith('w', 'worker'))
  t.same(
    withRoom.map(({ kind }) => kind),
    ['task-waits', 'network'],
    'the task has another cause',
  )
})

t.test('a node gets no new task on a network that would cut it off', async (t) => {
  const inside = { observed: '10.0.1.4' }
  const [w, lost] = [nodeWith('w', 'worker'), nodeWith('x', 'worker', inside)]
  const other = nodeWith('x', 'manager', inside)
  const outsideAddresses = [{ id: m.id, address: '10.0.1.4:2377' }]
  const description = { ...present(w.description, 'the description'), outsideAddresses }
  const behindNat = { status: w.status, description }
  const table: readonly (readonly [string, readonly Node[], string])[] = [
    ['a reported address', [m, w, nodeWith('x', 'worker', { addresses: ['10.0.1.4'] })], 'x'],
    ['a gateway', [m, nodeWith('x', 'worker', { gateways: ['10.0.1.1'] })], 'x'],
    ['a resolver', [m, nodeWith('x', 'worker', { resolvers: ['10.0.1.2'] })], ''],
    ["a worker's advertised address", [m, w, lost], 'x'],
    ['a manager that is down', [m, { ...other, status: { ...other.status, state: 'down' } }], 'x'],
    ['a manager behind NAT', [m, w, { ...lost, ...behindNat }], 'x'],
    ['the only manager', [{ ...m, managerAddress: '10.0.1.4:2377' }, w], 'm w'],
    ['one of two managers', [m, other, w], 'm x'],
  ]
  for (const [name, nodes, excluded] of table) {
    const view = viewOf([cluster(), back, ...nodes])
    const user = { spec: web.spec.task }
    const found = nodes.filter((node) => networkFault(view, node, user) !== undefined)
    t.equal(found.map(({ id }) => id).join(' '), excluded, name)
    t.notOk(
      nodes.some((node) => hasLostNetwork(view, node, user)),
      'running tasks stay',
    )
  }
})
