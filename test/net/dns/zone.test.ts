// Tests the answers that containers get for given network states and questions.

import t from 'tap'
import { formatIp, parseIp } from '../../../core/base/address.ts'
import { asId, type NetworkId, type NodeId, type ServiceId } from '../../../core/base/id.ts'
import { numberedRandom } from '../../../core/base/random.ts'
import type {
  NetworkState,
  OverlayEndpoint,
  OverlayService,
} from '../../../core/dispatch/overlay.ts'
import { decodeAddress, recordTypes } from '../../../net/dns/message.ts'
import { answerQuestion, type ZoneView } from '../../../net/dns/zone.ts'
import { Visits } from '../../support/visits.ts'
import { decodeName, reverseName } from './names.ts'

const node = asId<NodeId>('node1')

function network(
  name: string,
  octet: number,
  parts: {
    readonly services: readonly OverlayService[]
    readonly endpoints: readonly OverlayEndpoint[]
  },
): NetworkState {
  const id = asId<NetworkId>(name)
  const subnets = [
    { subnet: `10.0.${octet}.0/24`, gateway: `10.0.${octet}.1` },
    { subnet: `fd00:${octet}::/64`, gateway: `fd00:${octet}::1` },
  ]
  return {
    network: { id, name, vni: 4096 + octet, subnets, isInternal: false, isAttachable: true },
    endpoints: new Map(parts.endpoints.map((endpoint) => [endpoint.id, endpoint])),
    services: new Map(parts.services.map((service) => [service.id, service])),
  }
}

function service(name: string, parts: Partial<OverlayService> = {}): OverlayService {
  return { id: asId<ServiceId>(name), name, aliases: [], vips: [], ...parts }
}

function endpoint(
  name: string,
  addresses: readonly string[],
  parts: Partial<OverlayEndpoint> = {},
): OverlayEndpoint {
  const serviceId = asId<ServiceId>(name.split('.')[0] ?? '')
  const mac = '02:42:0a:00:01:05'
  return {
    id: `id-${name}`,
    nodeId: node,
    addresses,
    mac,
    serviceId,
    names: [name],
    isServing: true,
    ...parts,
  }
}

const front = network('Front', 1, {
  services: [
    service('web', { aliases: ['fe', 'Shop.example'], vips: ['10.0.1.2', 'fd00:1::2'] }),
    service('db', { aliases: ['fe-db'] }),
    service('empty', { vips: ['10.0.1.3'] }),
    service('none'),
    service('two', { vips: ['10.0.1.4', '10.0.1.5'] }),
    service('galera', { aliases: ['sql'], vips: ['10.0.1.6'], isNamingAll: true }),
  ],
  endpoints: [
    endpoint('web.1.aa', ['10.0.1.11', 'fd00:1::11']),
    endpoint('web.2.bb', ['10.0.1.12']),
    endpoint('web.3.cc', ['10.0.1.13'], { isServing: false }),
    endpoint('db.1.dd', ['10.0.1.21']),
    endpoint('tool', ['10.0.1.31'], { names: ['tool', 'Hammer'] }),
    endpoint('galera.1.gg', ['10.0.1.41'], { isServing: false }),
    endpoint('galera.2.hh', ['10.0.1.42']),
  ],
})
const back = network('back', 2, {
  services: [service('web', { vips: ['10.0.2.2'] }), service('hidden', { vips: ['10.0.2.3'] })],
  endpoints: [
    endpoint('web.1.aa', ['10.0.2.11']),
    endpoint('hidden.1.ee', ['10.0.2.12']),
    endpoint('web.back', ['10.0.2.99']),
  ],
})

const onFront: ZoneView = { askerId: '', networks: [front], hasVips: true }

/** Returns the answer as a string of sorted addresses or names, or as "unknown" or "foreign". */
function ask(view: ZoneView, name: string, type: keyof typeof recordTypes = 'a'): string {
  const question = { name, type: recordTypes[type], class: 1 }
  const answer = answerQuestion(view, question, { random: numberedRandom(1), recordsMax: 100 })
  if (answer.type !== 'known') return answer.type
  const texts = answer.records.map((record) => {
    t.equal(record.name, name, 'the record has the name as it was queried')
    t.equal(record.ttlS, 1)
    if (record.type === recordTypes.ptr) return decodeName(record.data)
    const ip = decodeAddress(record.data)
    return ip === undefined ? '?' : formatIp(ip)
  })
  return `${answer.isVip ? 'vip ' : ''}${texts.sort().join(' ')}`
}

t.test('the name of a Compose service leads to its containers', async (t) => {
  const names = (...endpoints: readonly OverlayEndpoint[]): string => {
    const services = [service('db', { aliases: ['sql'], vips: ['10.0.1.2'], isNamingTasks: true })]
    return ask({ ...onFront, networks: [network('shop', 1, { services, endpoints })] }, 'sql')
  }
  const [one, two] = [endpoint('db.1.a', ['10.0.1.11']), endpoint('db.2.b', ['10.0.1.12'])]
  const starting = endpoint('db.3.c', ['10.0.1.13'], { isServing: false })
  t.equal(names(one, two, starting), '10.0.1.11 10.0.1.12')
  t.equal(names(starting), '10.0.1.13', 'a starting task is listed if none is serving')
  t.equal(names(), 'vip 10.0.1.2')
})

function reverse(address: string): string {
  const ip = parseIp(address)
  if (ip === undefined) throw new Error(`${address} is not an address`)
  return reverseName(ip)
}

t.test('names resolve only within the networks of the querying container', async (t) => {
  const onBoth: ZoneView = { askerId: '', networks: [front, back], hasVips: true }
  const withoutVips: ZoneView = { askerId: '', networks: [front], hasVips: false }
  const onNone: ZoneView = { askerId: '', networks: [], hasVips: true }
  const rows: readonly (readonly [what: string, got: string, want: string])[] = [
    ['a service', ask(onFront, 'web'), 'vip 10.0.1.2'],
    ['in IPv6', ask(onFront, 'web', 'aaaa'), 'vip fd00:1::2'],
    ['in both', ask(onFront, 'web', 'any'), 'vip 10.0.1.2 fd00:1::2'],
    ['in any case', ask(onFront, 'WEB'), 'vip 10.0.1.2'],
    ['an alias', ask(onFront, 'fe'), 'vip 10.0.1.2'],
    ['an alias with a dot', ask(onFront, 'shop.EXAMPLE'), 'vip 10.0.1.2'],
    ['an unsupported record type', ask(onFront, 'web', 'cname'), 'vip '],
    ['AAAA of an IPv4-only service', ask(onFront, 'empty', 'aaaa'), 'vip '],
    ['the serving tasks', ask(onFront, 'tasks.web'), '10.0.1.11 10.0.1.12'],
    ['in IPv6', ask(onFront, 'tasks.web', 'aaaa'), 'fd00:1::11'],
    [
      'all tasks, including starting ones',
      ask(onFront, 'all.web'),
      '10.0.1.11 10.0.1.12 10.0.1.13',
    ],
    ['skep.dns=all hides the VIP', ask(onFront, 'galera'), '10.0.1.41 10.0.1.42'],
    ['its alias too', ask(onFront, 'sql'), '10.0.1.41 10.0.1.42'],
    ['its tasks too', ask(onFront, 'tasks.galera'), '10.0.1.41 10.0.1.42'],
    ['its tasks by an alias', ask(onFront, 'Tasks.fe'), '10.0.1.11 10.0.1.12'],
    ['a task', ask(onFront, 'web.1.aa'), '10.0.1.11'],
    ['a task that does not serve yet', ask(onFront, 'web.3.cc'), '10.0.1.13'],
    ['a container by its name', ask(onFront, 'tool'), '10.0.1.31'],
    ['by its alias', ask(onFront, 'hammer'), '10.0.1.31'],
    ['a service without VIP', ask(onFront, 'db'), '10.0.1.21'],
    ['its alias', ask(onFront, 'fe-db'), '10.0.1.21'],
    ['a service without tasks keeps its VIP', ask(onFront, 'empty'), 'vip 10.0.1.3'],
    ['an empty task list', ask(onFront, 'tasks.empty'), ''],
    ['no tasks and no VIP', ask(onFront, 'none'), ''],
    ['a VIP for each subnet', ask(onFront, 'two'), 'vip 10.0.1.4 10.0.1.5'],
    ['with a network suffix', ask(onFront, 'web.front'), 'vip 10.0.1.2'],
    ['a task too', ask(onFront, 'web.2.bb.FRONT'), '10.0.1.12'],
    ['tasks too', ask(onFront, 'tasks.web.front'), '10.0.1.11 10.0.1.12'],
    ['a bare network name', ask(onFront, 'front'), 'foreign'],
    ['the wrong network', ask(onFront, 'hidden'), 'foreign'],
    ['the wrong network by its name', ask(onFront, 'web.back'), 'foreign'],
    ['on no network', ask(onNone, 'web'), 'foreign'],
    ['tasks of an unknown service', ask(onFront, 'tasks.example.org'), 'foreign'],
    ['an external name', ask(onFront, 'www.example.org'), 'foreign'],
    ['the root', ask(onFront, ''), 'foreign'],
    ['on two networks', ask(onBoth, 'web'), 'vip 10.0.1.2 10.0.2.2'],
    ['on one of two', ask(onBoth, 'web.front'), 'vip 10.0.1.2'],
    ['an exact name takes precedence', ask(onBoth, 'web.back'), '10.0.2.99'],
    ['the other', ask(onBoth, 'hidden.back'), 'vip 10.0.2.3'],
    ['without maps', ask(withoutVips, 'web'), '10.0.1.11 10.0.1.12'],
    ['without maps, empty', ask(withoutVips, 'empty'), ''],
    ['a reverse lookup', ask(onFront, reverse('10.0.1.12'), 'ptr'), 'web.2.bb.Front'],
    ['of IPv6', ask(onFront, reverse('fd00:1::11'), 'ptr'), 'web.1.aa.Front'],
    ['of a VIP', ask(onFront, reverse('10.0.1.2'), 'ptr'), 'web.Front'],
    ['in upper case', ask(onFront, reverse('10.0.1.2').toUpperCase(), 'ptr'), 'web.Front'],
    ['A of a reverse name', ask(onFront, reverse('10.0.1.2')), ''],
    ['an unused address', ask(onFront, reverse('10.0.1.200'), 'ptr'), 'unknown'],
    ['the gateway', ask(onFront, reverse('10.0.1.1'), 'ptr'), 'unknown'],
    ['of another network', ask(onFront, reverse('10.0.2.11'), 'ptr'), 'foreign'],
    ['an external address', ask(onFront, reverse('9.9.9.9'), 'ptr'), 'foreign'],
  ]
  for (const [what, got, want] of rows) t.equal(got, want, what)
})

t.test('a standalone container never takes over the name of a service or task', async (t) => {
  const names = ['web', 'fe', 'tasks.web', 'web.1.aa', 'web.front', 'web.1.aa.front', 'mine']
  const { serviceId: _, ...plain } = endpoint('x', ['10.0.3.66'], { names })
  const open = network('open', 3, { services: [], endpoints: [plain] })
  for (const networks of [
    [front, open],
    [open, front],
    [{ ...front, endpoints: new Map([...front.endpoints, [plain.id, plain]]) }],
  ]) {
    const view = { networks, hasVips: true }
    for (const name of names.slice(0, -1)) t.equal(ask(view, name), ask(onFront, name), name)
    t.equal(ask(view, 'mine'), '10.0.3.66')
  }
})

t.test('a question with a class other than IN is treated as external', async (t) => {
  const question = { name: 'web', type: recordTypes.a, class: 3 }
  const how = { random: numberedRandom(1), recordsMax: 9 }
  t.same(answerQuestion(onFront, question, how), { type: 'foreign' })
})

t.test(
  'each task comes first about equally often, and the record limit is respected',
  async (t) => {
    const random = numberedRandom(7)
    const question = { name: 'tasks.web', type: recordTypes.a, class: 1 }
    const firsts = new Map<string, number>()
    for (let round = 0; round < 200; round++) {
      const answer = answerQuestion(onFront, question, { random, recordsMax: 1 })
      const records = answer.type === 'known' ? answer.records : []
      t.equal(records.length, 1)
      const first = records.map(({ data }) => data.join('.')).join()
      firsts.set(first, (firsts.get(first) ?? 0) + 1)
    }
    t.same([...firsts.keys()].sort(), ['10.0.1.11', '10.0.1.12'])
    t.ok(
      [...firsts.values()].every((count) => count > 60),
      'both',
    )
  },
)

t.test('a change of tasks does not rebuild the index of services', async (t) => {
  const visits = new Visits()
  const services = new Map([...front.services].map(([id, each]) => [id, visits.watch(each, id)]))
  const [first, second] = [0, 1].map(() => ({
    hasVips: true,
    networks: [{ ...front, services, endpoints: new Map(front.endpoints) }],
  }))
  ask(first ?? onFront, 'web')
  visits.take()
  t.equal(ask(second ?? onFront, 'web'), 'vip 10.0.1.2')
  t.same(visits.take(), ['web'])
})

t.test('slots, hostnames and stacks give tasks their names', async (t) => {
  const task = (name: string, host: number, parts: Partial<OverlayEndpoint> = {}) =>
    endpoint(name, [`10.0.3.${host}`], { slot: name.split('.')[1] ?? '', ...parts })
  const shared = network('shared', 3, {
    services: [
      service('live_db', { aliases: ['db'], vips: ['10.0.3.2'], stack: 'live' }),
      service('test_db', { aliases: ['db'], vips: ['10.0.3.3'], stack: 'test' }),
      service('live_app', { aliases: ['app'], vips: ['10.0.3.4'], stack: 'live' }),
      service('peers'),
      service('odd'),
    ],
    endpoints: [
      task('live_db.1.a', 11, { hostname: 'Member1' }),
      task('live_db.1.b', 12, { hostname: 'Member1', isServing: false }),
      task('live_db.2.c', 13, { hostname: 'member2.example', isServing: false }),
      task('test_db.1.d', 21, { hostname: 'member1' }),
      task('live_app.1.e', 31),
      task('peers.1.f', 41, { hostname: 'peer', isServing: false }),
      task('peers.2.g', 42, { hostname: 'peer' }),
      task('peers.3.h', 43, { hostname: 'peer' }),
      task('odd.1.i', 51, { hostname: 'app' }),
      task('odd.2.j', 52, { hostname: 'tasks.app' }),
      task('odd.3.k', 53, { hostname: 'peer', isNamedByNode: true }),
      task('odd.4.l', 54, { hostname: 'n4', isNamedByNode: true }),
    ],
  })
  const from = (name: string): ZoneView => ({
    askerId: `id-${name}`,
    networks: [shared],
    hasVips: true,
  })
  const [app, other] = [from('live_app.1.e'), from('odd.1.i')]
  const rows: readonly (readonly [what: string, got: string, want: string])[] = [
    ['the hostname of a starting task', ask(app, 'MEMBER2.example'), '10.0.3.13'],
    ['with the network', ask(app, 'member2.example.shared'), '10.0.3.13'],
    ['other records of a dotted hostname', ask(app, 'member2.example', 'cname'), 'foreign'],
    ['the serving task during an overlap', ask(app, 'member1'), '10.0.3.11'],
    ['a starting task finds itself', ask(from('live_db.1.b'), 'member1'), '10.0.3.12'],
    ['a shared hostname', ask(app, 'peer'), '10.0.3.42 10.0.3.43'],
    ["a node's name", ask(app, 'n4'), '10.0.3.54'],
    ['a service outranks a hostname', ask(from('peers.2.g'), 'app'), 'vip 10.0.3.4'],
    ['its tasks too', ask(other, 'tasks.app'), '10.0.3.31'],
    ['the reverse name', ask(app, reverse('10.0.3.13'), 'ptr'), 'live_db.2.c.shared'],
    ['a slot', ask(other, 'live_db.2'), '10.0.3.13'],
    ['a slot by its short name', ask(app, 'db.1'), '10.0.3.11'],
    ['a slot without a task', ask(app, 'live_db.3'), 'foreign'],
    ['the own stack', ask(app, 'db'), 'vip 10.0.3.2'],
    ['its tasks', ask(app, 'tasks.db'), '10.0.3.11'],
    ['with the network', ask(app, 'db.shared'), 'vip 10.0.3.2'],
    ['another stack by its full name', ask(app, 'test_db'), 'vip 10.0.3.3'],
    ['a caller outside both stacks', ask(other, 'db'), 'vip 10.0.3.2 10.0.3.3'],
    ['the own service while starting', ask(from('live_db.2.c'), 'db'), '10.0.3.13'],
    ['by its full name', ask(from('live_db.2.c'), 'live_db'), '10.0.3.13'],
    ['the own service while serving', ask(from('live_db.1.a'), 'db'), 'vip 10.0.3.2'],
    ['the own service of the only replica', ask(app, 'app'), '10.0.3.31'],
    ['dnsrr while starting', ask(from('peers.1.f'), 'peers'), '10.0.3.41 10.0.3.42 10.0.3.43'],
  ]
  for (const [what, got, want] of rows) t.equal(got, want, what)
  for (let seed = 0; seed < 10; seed++) {
    const question = { name: 'peers', type: recordTypes.a, class: 1 }
    const how = { random: numberedRandom(seed), recordsMax: 1 }
    const answer = answerQuestion(from('peers.1.f'), question, how)
    const records = answer.type === 'known' ? answer.records : []
    t.same(
      records.map(({ data }) => [...data]),
      [[10, 0, 3, 41]],
      'the own address is first',
    )
  }
})

t.test("Compose's container names resolve, and a link resolves only for its service", async (t) => {
  const shop = network('shop', 3, {
    services: [
      service('db', { aliases: ['db'], stack: 'shop' }),
      service('app', { links: [{ name: 'db', alias: 'Store' }] }),
    ],
    endpoints: [
      endpoint('db.1.a', ['10.0.3.11'], { slot: '1' }),
      endpoint('db.2.b', ['10.0.3.12'], { slot: '2' }),
      endpoint('app.1.c', ['10.0.3.21']),
    ],
  })
  const view: ZoneView = { askerId: 'id-app.1.c', networks: [shop], hasVips: true }
  t.equal(ask(view, 'shop-db-2'), '10.0.3.12')
  t.equal(ask(view, 'store'), '10.0.3.11 10.0.3.12')
  t.notMatch(ask(view, 'shop-db-3'), '10.0')
  t.notMatch(ask({ ...view, askerId: 'id-db.1.a' }, 'store'), '10.0')
})

t.test('the names of a service on a local network do not lead to a shared network', async (t) => {
  const shared = network('shared', 4, {
    services: [
      service('db', { vips: ['10.0.4.2'] }),
      service('central', { aliases: ['db'], vips: ['10.0.4.3'] }),
    ],
    endpoints: [endpoint('db.far.a', ['10.0.4.11'], { slot: 'far', hostname: 'store' })],
  })
  const viewWith = (...endpoints: readonly OverlayEndpoint[]): ZoneView => {
    const shop = network('shop', 3, {
      services: [service('db', { vips: ['10.0.3.2'] })],
      endpoints,
    })
    const local: NetworkState = { ...shop, network: { ...shop.network, isLocal: true } }
    return { askerId: 'pos', networks: [shared, local], hasVips: true }
  }
  const running = viewWith(
    endpoint('db.near.b', ['10.0.3.11'], { slot: 'near', hostname: 'store' }),
  )
  t.equal(ask(running, 'db'), 'vip 10.0.3.2')
  for (const name of ['tasks.db', 'all.db', 'db.near', 'store'])
    t.equal(ask(running, name), '10.0.3.11', name)
  for (const name of ['db', 'tasks.db', 'all.db', 'db.far', 'store'])
    t.notMatch(ask(viewWith(), name), '10.0.4', `${name} without a local task`)
  t.equal(ask(running, 'central'), 'vip 10.0.4.3')
  t.equal(ask(running, 'db.far.shared'), '10.0.4.11')
})
