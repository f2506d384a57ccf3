// Tests where and when the tasks of macvlan networks may have their addresses, in virtual time.

import t from 'tap'
import { lanCandidates } from '../../../core/allocate/lan-addresses.ts'
import { networkNeeds } from '../../../core/command/access/needs.ts'
import { contestMark, mustYield } from '../../../core/machine/lan-contest.ts'
import { lanSideOf, macOption } from '../../../core/object/lan.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { lanRefusals } from '../../../core/stack/networks.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { notesOf } from '../../../core/status/notes.ts'
import { findServiceConditions } from '../../../core/status/service-conditions.ts'
import { waitOf } from '../../../core/status/task-messages.ts'
import {
  checkTold,
  living,
  makeNetwork,
  makeService,
  networkSpec,
  serviceSpec,
  subnets,
  update,
} from './support/network-story.ts'
import { plainNetwork, SmallCluster } from './support/small-cluster.ts'

const macvlan = (options: Record<string, string> = { parent: 'eth0' }) => ({
  driver: { name: 'macvlan', options },
})
const lan = { ...macvlan(), ...subnets('192.168.0.0/24') }
const fixed = { 'skep.address': '192.168.0.53' }
const boxes = { cloud: '172.31.0.0/20', a: '192.168.0.0/24', b: '192.168.0.0/24' }

function openSite() {
  const cluster = new SmallCluster()
  cluster.plugins = reportedFeatures('docker')
  for (const [box, destination] of Object.entries(boxes)) {
    const routes = [{ destination, interface: 'eth0' }]
    cluster.startWorker(box, { network: { ...plainNetwork, routes, interfaces: ['eth0'] } })
  }
  const holders = () =>
    Object.keys(boxes).filter((box) =>
      cluster
        .worker(box)
        .containers.values()
        .some(({ state }) => state === 'running'),
    )
  return { cluster, holders, net: makeNetwork(cluster, 'lan', lan) }
}

for (const [labels, isMoved] of [
  [fixed, false],
  [{}, false],
  [{ ...fixed, 'skep.on-disconnect': 'stop' }, true],
] as const) {
  t.test(`a partition never duplicates a replica with ${JSON.stringify(labels)}`, async (t) => {
    const { cluster, holders, net } = openSite()
    const id = makeService(cluster, serviceSpec('dns', [net], { labels }))
    cluster.advance(5_000)
    const [first = ''] = holders()
    let most = 0
    const run = (seconds: number): void => {
      for (let step = 0; step < 4 * seconds; step++) {
        cluster.advance(250)
        most = Math.max(most, holders().length)
      }
    }
    cluster.cut(first)
    run(200)
    const expected = isMoved ? ['a', 'b'].filter((box) => box !== first) : [first]
    t.same(holders(), expected)
    const status = JSON.stringify(conditionsOf(cluster.view, cluster.nowMs))
    t.equal(status.includes('may still have the LAN address'), !isMoved)
    cluster.repair(first)
    run(60)
    t.same([holders(), most, living(cluster, id).length], [expected, 1, 1])
    checkTold(t, cluster, Object.keys(boxes))
  })
}

t.test('a replica keeps its address and its traffic while only its engine is away', async (t) => {
  const { cluster, holders, net } = openSite()
  const id = makeService(cluster, serviceSpec('dns', [net]))
  cluster.advance(5_000)
  const taskIds = living(cluster, id).map((task) => task.id)
  cluster.reportEngine(holders()[0] ?? '', taskIds)
  cluster.advance(60_000)
  t.same(
    cluster.view.tasksOfService(id).map(({ status }) => status.state),
    ['running'],
  )
})

t.test("the wait for a lost node's address is a problem from its start", async (t) => {
  const { cluster, holders, net } = openSite()
  makeService(cluster, serviceSpec('dns', [net], { labels: fixed }))
  cluster.advance(120_000)
  cluster.cut(holders()[0] ?? '')
  const waits = () =>
    findServiceConditions(cluster.view, { nowMs: cluster.nowMs }).filter(({ message }) =>
      message.includes('may still have the LAN address'),
    )
  for (let second = 0; second < 120 && waits().length === 0; second++) cluster.advance(1_000)
  t.same(
    waits().map(({ expectedUntilMs }) => expectedUntilMs),
    [undefined],
  )
  const { conditions } = conditionsOf(cluster.view, { nowMs: cluster.nowMs })
  t.same(
    conditions.map(({ kind }) => kind),
    ['node'],
    'it is listed under that node',
  )
  t.match(JSON.stringify(conditions), 'may still have the LAN address')
})

t.test('status notes a used network whose subnet is on no node', async (t) => {
  const { cluster, net } = openSite()
  const notes = () => notesOf(cluster.view, {}).filter((note) => note.includes('the LAN'))
  const typo = makeNetwork(cluster, 'typo', { ...macvlan(), ...subnets('192.168.9.0/24') })
  makeService(cluster, serviceSpec('right', [net]))
  cluster.advance(5_000)
  t.same(notes(), [])
  makeService(cluster, serviceSpec('wrong', [typo]))
  cluster.advance(5_000)
  t.match(notes(), [/^Network typo may not reach the LAN, because its subnet is 192.168.9.0\/24/])
})

t.test('only a subnet without room for a virtual IP and a task causes a warning', async (t) => {
  const { cluster } = openSite()
  const warningsOf = (name: string, subnet: string) =>
    cluster.submit({ type: 'network.create', spec: networkSpec(name, subnets(subnet)) }).warnings
  t.match(warningsOf('tiny', '10.7.0.0/30'), [/10.7.0.0\/30 of network tiny is too small/])
  t.same(warningsOf('small', '10.8.0.0/29'), [])
})

t.test('a lost node keeps the address of a removed service until it is removed too', async (t) => {
  const { cluster, holders, net } = openSite()
  const id = makeService(cluster, serviceSpec('old', [net], { labels: fixed }))
  cluster.advance(5_000)
  const [first = ''] = holders()
  cluster.cut(first)
  cluster.submit({ type: 'service.remove', id })
  makeService(cluster, serviceSpec('new', [net], { labels: fixed }))
  cluster.advance(300_000)
  t.same(holders(), [first])
  cluster.submit({ type: 'node.remove', id: cluster.worker(first).id, force: true })
  cluster.advance(30_000)
  t.ok(holders().some((box) => box !== first))
})

t.test('a drain that a partition interrupts starts no second task', async (t) => {
  const { cluster, holders, net } = openSite()
  makeService(cluster, serviceSpec('dns', [net], { labels: fixed }))
  cluster.advance(5_000)
  const [first = ''] = holders()
  const { id, version, spec } = cluster.view.get('node', cluster.worker(first).id)
  cluster.cut(first)
  cluster.submit({ type: 'node.update', id, version, spec: { ...spec, availability: 'drain' } })
  cluster.advance(200_000)
  t.same(holders(), [first])
  cluster.repair(first)
  cluster.advance(30_000)
  t.same(holders(), [first === 'a' ? 'b' : 'a'])
})

t.test('an address passes to another service only after its task has stopped', async (t) => {
  const { cluster, holders, net } = openSite()
  const id = makeService(cluster, serviceSpec('old', [net], { labels: fixed }))
  cluster.advance(5_000)
  const [first = ''] = holders()
  cluster.cut(first)
  update(cluster, id, serviceSpec('old', [net]))
  const heir = makeService(cluster, serviceSpec('new', [net], { labels: fixed }))
  cluster.advance(200_000)
  t.same(holders(), [first])
  cluster.repair(first)
  cluster.advance(30_000)
  t.equal(living(cluster, heir)[0]?.status.state, 'running')
})

t.test(
  'a task that its node never received keeps no address after that node returns',
  async (t) => {
    const { cluster, holders, net } = openSite()
    const id = makeService(cluster, serviceSpec('old', [net], { labels: fixed }))
    cluster.advance(15_000)
    const [first = ''] = holders()
    cluster.cut(first)
    update(cluster, id, serviceSpec('old', [net], { labels: fixed, image: 'good2' }))
    cluster.advance(400_000)
    cluster.repair(first)
    cluster.advance(60_000)
    update(cluster, id, serviceSpec('old', [net]))
    const heir = makeService(cluster, serviceSpec('new', [net], { labels: fixed }))
    cluster.advance(60_000)
    t.equal(living(cluster, heir)[0]?.status.state, 'running')
  },
)

t.test('two services can swap their addresses', async (t) => {
  const { cluster, net } = openSite()
  const second = { 'skep.address': '192.168.0.54' }
  const one = makeService(cluster, serviceSpec('one', [net], { labels: fixed }))
  const two = makeService(cluster, serviceSpec('two', [net], { labels: second }))
  cluster.advance(5_000)
  update(cluster, one, serviceSpec('one', [net]))
  update(cluster, two, serviceSpec('two', [net], { labels: fixed }))
  update(cluster, one, serviceSpec('one', [net], { labels: second }))
  cluster.advance(30_000)
  t.match(
    [one, two].flatMap((id) => living(cluster, id)),
    [second, fixed].map((serviceLabels) => ({ serviceLabels, status: { state: 'running' } })),
  )
})

t.test('a lost task that was never on the LAN delays no replica', async (t) => {
  const { cluster, holders, net } = openSite()
  const spec = serviceSpec('dns', [makeNetwork(cluster, 'back')])
  const placement = { constraints: ['node.hostname==cloud'] }
  const id = makeService(cluster, { ...spec, task: { ...spec.task, placement } })
  cluster.advance(5_000)
  cluster.cut('cloud')
  cluster.advance(200_000)
  update(cluster, id, serviceSpec('dns', [net], { labels: fixed }))
  cluster.advance(30_000)
  t.equal(holders().length, 2)
})

t.test('a global service has its address on every node of the subnet', async (t) => {
  const { cluster, holders, net } = openSite()
  const id = makeService(
    cluster,
    serviceSpec('dns', [net], { labels: fixed, mode: { type: 'global' } }),
  )
  cluster.advance(5_000)
  t.same(holders(), ['a', 'b'])
  t.match(
    living(cluster, id)
      .map(({ status }) => status.error)
      .join(),
    /eth0 of node cloud is in 172.31.0.0/,
  )
  const other = makeNetwork(cluster, 'iot', { ...lan, ...macvlan({ parent: 'eth0.20' }) })
  const lost = makeService(cluster, serviceSpec('hub', [other]))
  t.match(living(cluster, lost)[0]?.status.error, /needs the wired interface eth0.20/)
})

t.test('the status treats a wait for an address as a wait, and not as a slow start', async (t) => {
  const error = 'waits for the address 192.168.0.53 on eth0, which another task uses'
  t.equal(waitOf({ status: { state: 'starting', error } }), error)
})

t.test('invalid networks and services are refused', async (t) => {
  const { cluster, net } = openSite()
  for (const [more, message] of [
    [{ driver: { name: 'ipvlan', options: {} } }, /ipvlan .*use macvlan/],
    [macvlan({}), /needs the driver option parent/],
    [macvlan({ parent: 'eth0', macvlan_mode: 'vepa' }), /"vepa" is not supported/],
    [macvlan({ parent: '../eth0' }), /name of an interface/],
    [subnets(), /needs the IPv4 subnet/],
    [{ internal: true }, /cannot be internal/],
    [{ ipv6: true }, /needs the IPv6 subnet/],
    [{ configFrom: 'site' }, /takes all its settings from site/],
  ] as const)
    t.throws(() => makeNetwork(cluster, 'bad', { ...lan, ...more }), { message })
  const withMac = (mac: string) => ({
    task: {
      ...serviceSpec('', []).task,
      networks: [{ target: net, driverOptions: { [macOption]: mac } }],
    },
  })
  makeService(
    cluster,
    serviceSpec('dns', [net], { labels: fixed, ...withMac('02:00:00:00:00:0a') }),
  )
  for (const [more, message] of [
    [{ replicas: 2 }, /one replica or one task on each node/],
    [{ labels: fixed }, /in use by service dns/],
    [{ labels: { 'skep.address': '192.168.0.1' } }, /in use by the gateway/],
    [{ labels: { 'skep.address': '192.168.9.9' } }, /use an address in 192.168.0.0\/24/],
    [withMac('02:00:00:00:00:0A'), /in use by service dns/],
    [withMac('03:00:00:00:00:01'), /not a unicast MAC/],
  ] as const)
    t.throws(() => makeService(cluster, serviceSpec('bad', [net], more)), { message })
})

t.test('a deploy key needs grants for the driver, the parent and the subnet', async (t) => {
  t.same(networkNeeds(networkSpec('lan', lan)), [
    'network-option:macvlan',
    'network-option:parent=eth0',
    'subnet:192.168.0.0/24',
  ])
})

t.test('a service prefers its last address, and avoids those of others', async (t) => {
  const networkId = 'n'.repeat(25)
  const task = (serviceId: string, addresses: string[], serviceLabels = {}) => ({
    serviceId,
    serviceLabels,
    status: { endpoints: [{ networkId: lanSideOf(networkId), addresses }] },
  })
  const pool = {
    subnet: '10.0.0.0/24',
    range: '10.0.0.0/29',
    gateway: '10.0.0.1',
    reserved: { nas: '10.0.0.3' },
  }
  const local = [
    task('own', ['10.0.0.6']),
    task('other', ['10.0.0.2']),
    task('dns', [], { 'skep.address': '10.0.0.4' }),
  ]
  t.same(lanCandidates(task('own', []), { networkId, pool, services: [] }, local), [
    '10.0.0.6',
    '10.0.0.5',
    '10.0.0.7',
    '10.0.0.2',
  ])
})

t.test('no task takes the fixed address of a service that is not on its node', async (t) => {
  const { cluster, holders, net } = openSite()
  const labels = { 'skep.address': '192.168.0.2' }
  makeService(cluster, serviceSpec('dns', [net], { labels, replicas: 0 }))
  const id = makeService(cluster, serviceSpec('hub', [net]))
  cluster.advance(5_000)
  const { network, services } = cluster.worker(holders()[0]).overlay.networks.get(net)
  const place = { networkId: net, pool: network.lan.pools[0], services: [...services.values()] }
  const [task] = living(cluster, id)
  t.equal(lanCandidates(task, place, [task])[0], '192.168.0.3')
  const endpoints = [{ networkId: lanSideOf(net), addresses: ['192.168.0.2'] }]
  t.same(
    lanCandidates(task, place, [{ ...task, status: { ...task.status, endpoints } }]),
    ['192.168.0.2'],
    'a restart probes the address that the container already has',
  )
})

t.test('of two contenders exactly one yields, and never the one that is further on', async (t) => {
  const marks = (['probing', 'starting', 'running'] as const).flatMap((stage) =>
    [Uint8Array.of(0, 9, 9, 9), Uint8Array.of(1, 0, 0, 0)].map((rank) => contestMark(stage, rank)),
  )
  for (const [at, own] of marks.entries()) {
    t.same(
      marks.map((other) => mustYield(own, other)),
      marks.map((_, other) => other > at),
    )
    t.notOk(mustYield(own, new Uint8Array(6).fill(255)), "another program's probe is no mark")
  }
})

t.test('a network that fits no node causes a warning, and replaces no working one', async (t) => {
  const { cluster, net: id } = openSite()
  for (const [name, more, warning, refusalCount] of [
    ['right', {}, /^$/, 0],
    ['subnet', subnets('192.168.9.0/24'), /its subnet is 192.168.9.0.24, but/, 1],
    ['parent', macvlan({ parent: 'eth9' }), /no node has the wired interface eth9/, 1],
  ] as const) {
    const spec = networkSpec(name, { ...lan, ...more })
    t.match(cluster.submit({ type: 'network.create', spec }).warnings.join(), warning)
    t.equal(
      lanRefusals(cluster.view, { steps: [{ type: 'network', action: 'replace', id, spec }] })
        .length,
      refusalCount,
    )
  }
})

t.test('a lease that the running task does not have causes a warning', async (t) => {
  const { cluster, net } = openSite()
  const id = makeService(cluster, serviceSpec('dns', [net], { labels: fixed }))
  const leased = serviceSpec('dns', [net], { labels: { ...fixed, 'skep.on-disconnect': 'stop' } })
  const warningsOf = (forceUpdate: number) => {
    cluster.advance(5_000)
    const { version } = cluster.view.get('service', id)
    const spec = { ...leased, task: { ...leased.task, forceUpdate } }
    return cluster.submit({ type: 'service.update', id, version, spec, rollback: false }).warnings
  }
  t.match(warningsOf(0), [/needs a leader/, /applies only to new tasks/])
  t.same(warningsOf(1), [])
})

t.test('a node that returns from a power cut during an update causes no second task', async (t) => {
  const { cluster, holders, net } = openSite()
  const spec = (image: string) => serviceSpec('dns', [net], { labels: fixed, image })
  const id = makeService(cluster, spec('good:0_1'))
  cluster.advance(30_000)
  const [first = ''] = holders()
  cluster.cut(first)
  cluster.advance(100_000)
  const { version } = cluster.view.get('service', id)
  cluster.submit({ type: 'service.update', id, version, spec: spec('good:0_2'), rollback: false })
  cluster.advance(10_000)
  t.same(
    living(cluster, id).map(({ desiredState }) => desiredState),
    ['ready'],
    'the successor may not start as soon as it has a node',
  )
  cluster.restart(first, { isReboot: true, cause: 'machine' })
  cluster.repair(first)
  let most = 0
  for (let step = 0; step < 2_000; step++) {
    cluster.advance(10)
    most = Math.max(
      most,
      living(cluster, id).filter(({ desiredState }) => desiredState === 'running').length,
    )
  }
  t.same([most, holders().length, living(cluster, id)[0]?.spec.container.image], [1, 1, 'good:0_2'])
})

t.test("under Compose's rules, a service that is only on the LAN publishes no port", async (t) => {
  for (const [rules, count] of Object.entries({ compose: 0, 'compose:1': 0, swarm: 1 })) {
    const { cluster, net } = openSite()
    const ports = [{ protocol: 'tcp', targetPort: 53, publishedPort: 53, publishMode: 'ingress' }]
    const more = { labels: { 'io.skep.stack.rules': rules }, endpoint: { mode: 'vip', ports } }
    const id = makeService(cluster, serviceSpec('dns', [net], more))
    t.equal(cluster.view.get('service', id).endpoint.ports.length, count, rules)
  }
})
