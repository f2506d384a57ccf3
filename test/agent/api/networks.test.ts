// Tests the /networks routes, which present cluster networks and engine networks as one list with
// Docker's messages.

import { mkdtempSync, rmSync } from 'node:fs'
import type { IncomingMessage, ServerResponse } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { swarmTexts } from '../../../agent/node/swarm-texts.ts'
import { CodedError } from '../../../core/base/error.ts'
import { noLeader } from '../../../core/base/no-leader.ts'
import { type Json, serviceBody, startApi, startCluster, type TestApi } from './api.ts'
import { startUpstream } from './upstream.ts'

const local = [
  { Name: 'bridge', Id: 'b'.repeat(64), Scope: 'local', Driver: 'bridge', Labels: {} },
  { Name: 'mine', Id: `c${'0'.repeat(63)}`, Scope: 'local', Driver: 'bridge', Labels: null },
]

interface Stage {
  readonly api: TestApi
  /**
   * The requests that reached the engine as "METHOD path body", excluding network lists and image
   * lookups.
   */
  readonly reached: string[]
  /** The networks that the fake engine lists. */
  readonly engine: Json[]
}

async function start(t: Test): Promise<Stage> {
  const directory = mkdtempSync(join(tmpdir(), 'skep-networks-'))
  const engineSocket = join(directory, 'engine.sock')
  const engine: Json[] = [...local]
  const reached: string[] = []
  const answer = (request: IncomingMessage, response: ServerResponse): void => {
    let body = ''
    request.on('data', (chunk) => {
      body += chunk
    })
    request.on('end', () => {
      const path = decodeURIComponent(request.url ?? '').replace(/^\/v[\d.]+/, '')
      if (request.method === 'GET' && /^\/networks(\?|$)/.test(path)) {
        response.end(JSON.stringify(engine))
        return
      }
      if (!path.startsWith('/images/')) reached.push(`${request.method} ${path} ${body}`.trim())
      const found = engine.find(({ Id }) => path === `/networks/${Id}`)
      if (found !== undefined) response.end(JSON.stringify(found))
      else response.end(path.startsWith('/networks/prune') ? '{"NetworksDeleted":["old"]}' : '{}')
    })
  }
  const upstream = await startUpstream(engineSocket, { answer })
  const api = await startCluster({ engineSocket })
  // Discard the requests that init sent.
  reached.length = 0
  t.teardown(async () => {
    await api.close()
    await upstream.close()
    rmSync(directory, { recursive: true, force: true })
  })
  return { api, reached, engine }
}

const overlay = (Name: string, more: object = {}) => ({ Name, Driver: 'overlay', ...more })

async function refusal(api: TestApi, method: string, path: string, body?: Json): Promise<Json> {
  const answer = await api.ask(method, path, body)
  return `${answer.status} ${JSON.parse(answer.body).message}`
}

t.test(
  "cluster networks can be created, listed with the engine's networks, and removed when unused",
  async (t) => {
    const { api, reached } = await start(t)
    const made = await api.ask('POST', '/networks/create', overlay('uber-net'))
    t.equal(made.status, 201)
    const { Id, Warning } = JSON.parse(made.body)
    t.match(Id, /^[0-9a-z]{25}$/)
    t.equal(Warning, '')
    t.equal(
      await refusal(api, 'POST', '/networks/create', overlay('uber-net')),
      '409 network with name uber-net already exists',
    )
    const list = await api.json('GET', '/networks')
    t.same(
      list.map(({ Name, Scope, Driver }: Json) => [Name, Scope, Driver]),
      [
        ['uber-net', 'swarm', 'overlay'],
        ['ingress', 'swarm', 'overlay'],
        ['bridge', 'local', 'bridge'],
        ['mine', 'local', 'bridge'],
      ],
    )
    const shown = await api.json('GET', '/networks/uber-net')
    t.same(shown, list[0])
    t.match(shown, {
      IPAM: {
        Driver: 'default',
        Options: null,
        Config: [{ Subnet: '10.56.1.0/24', Gateway: '10.56.1.1' }],
      },
      Containers: null,
      Options: { 'com.docker.network.driver.overlay.vxlanid_list': '4097' },
      Labels: null,
    })
    t.equal((await api.json('GET', `/networks/${Id.slice(0, 8)}`)).Id, Id)
    const body = serviceBody('web', 2)
    body.TaskTemplate.Networks = [{ Target: 'uber-net', Aliases: ['www'] }]
    const { ID } = await api.json('POST', '/services/create', body)
    const service = await api.json('GET', `/services/${ID}`)
    t.same(service.Endpoint.VirtualIPs, [{ NetworkID: Id, Addr: '10.56.1.2/24' }])
    const tasks = await api.json('GET', '/tasks')
    t.same(
      tasks.map(({ NetworksAttachments: [first] }: Json) => [
        first.Network.Spec.Name,
        first.Addresses.length,
      ]),
      [
        ['uber-net', 1],
        ['uber-net', 1],
      ],
    )
    t.equal(
      await refusal(api, 'DELETE', '/networks/uber-net'),
      `400 rpc error: code = FailedPrecondition desc = network ${Id} is in use by service ${ID}`,
    )
    await api.ask('DELETE', `/services/${ID}`)
    t.equal((await api.ask('DELETE', '/networks/uber-net')).status, 204)
    t.equal(await refusal(api, 'GET', '/networks/uber-net'), '404 network uber-net not found')
    t.same(reached, [], 'no request was forwarded to the engine')
  },
)

t.test(
  'a network that this node is attached to shows its containers, peers and services',
  async (t) => {
    const { api, engine } = await start(t)
    const { Id } = await api.json('POST', '/networks/create', overlay('uber-net'))
    const body = serviceBody('web')
    body.TaskTemplate.Networks = [{ Target: Id }]
    await api.json('POST', '/services/create', body)
    const container = { Name: 'web.1.x', IPv4Address: '10.56.1.3/24' }
    engine.push({
      Name: 'below',
      Id: 'd'.repeat(64),
      Scope: 'local',
      Driver: 'bridge',
      Labels: { 'skep.network': Id },
      Containers: { abc: container },
    })
    const names = (await api.json('GET', '/networks')).map(({ Name }: Json) => Name)
    t.same(names, ['uber-net', 'ingress', 'bridge', 'mine'], 'the underlying bridge is hidden')
    for (const term of ['below', 'd'.repeat(64)]) {
      t.match(await api.json('GET', `/networks/${term}`), { Id, Scope: 'swarm' }, term)
    }
    const shown = await api.json('GET', '/networks/uber-net?verbose=true')
    const { NodeID } = (await api.json('GET', '/info')).Swarm
    t.match(shown, {
      Containers: { abc: container },
      Labels: {},
      Peers: [{ Name: NodeID.slice(0, 12), IP: '127.0.0.1' }],
      Services: { web: { VIP: '10.56.1.2', Tasks: [{ EndpointIP: '10.56.1.3' }] } },
    })
    t.notOk('Services' in (await api.json('GET', '/networks/uber-net')))
  },
)

t.test(
  'a service without a virtual IP has an empty VIP field, which strict clients require',
  async (t) => {
    const { api } = await start(t)
    const { Id } = await api.json('POST', '/networks/create', overlay('uber-net'))
    const body = { ...serviceBody('web'), EndpointSpec: { Mode: 'dnsrr' } }
    body.TaskTemplate.Networks = [{ Target: Id }]
    await api.json('POST', '/services/create', body)
    t.equal((await api.json('GET', '/networks/uber-net?verbose=true')).Services.web.VIP, '')
  },
)

t.test("networks of the engine's own swarm are hidden and cause no name conflicts", async (t) => {
  const { api, engine } = await start(t)
  engine.push({ Name: 'shop_front', Id: 'e'.repeat(25), Scope: 'swarm', Driver: 'overlay' })
  const names = async (): Promise<Json> =>
    (await api.json('GET', '/networks')).map(({ Name }: Json) => Name)
  t.same(await names(), ['ingress', 'bridge', 'mine'])
  t.equal((await api.ask('POST', '/networks/create', overlay('shop_front'))).status, 201)
  t.same(await names(), ['shop_front', 'ingress', 'bridge', 'mine'])
  const body = serviceBody('web')
  body.TaskTemplate.Networks = [{ Target: 'shop_front' }]
  t.equal((await api.ask('POST', '/services/create', body)).status, 201)
})

t.test("requests for the engine's networks are forwarded with their bodies", async (t) => {
  const { api, reached, engine } = await start(t)
  await api.json('POST', '/networks/create', overlay('uber-net', { Attachable: true }))
  await api.ask('POST', '/networks/create', { Name: 'own', Driver: 'bridge' })
  await api.ask('GET', '/networks/mine')
  await api.ask('DELETE', '/networks/mine')
  await api.ask('POST', '/networks/mine/connect', { Container: 'c1' })
  await api.ask('POST', '/networks/mine/disconnect', { Container: 'c1' })
  t.same(reached, [
    'POST /networks/create {"Name":"own","Driver":"bridge","CheckDuplicate":true}',
    'GET /networks/mine',
    'DELETE /networks/mine',
    'POST /networks/mine/connect {"Container":"c1"}',
    'POST /networks/mine/disconnect {"Container":"c1"}',
  ])
  t.equal(
    await refusal(api, 'POST', '/networks/create', { Name: 'uber-net', Driver: 'bridge' }),
    '409 network with name uber-net already exists',
    'names are unique across cluster and engine networks',
  )
  t.equal(
    await refusal(api, 'POST', '/networks/create', overlay('mine')),
    '409 network with name mine already exists',
  )
  engine.push({ Name: 'uber-net', Id: 'e'.repeat(64), Scope: 'local', Driver: 'bridge' })
  t.equal(
    await refusal(api, 'GET', '/networks/uber-net'),
    '400 network uber-net is ambiguous (2 matches found based on name)',
  )
  t.equal((await api.json('GET', '/networks/uber-net?scope=swarm')).Scope, 'swarm')
})

t.test('pruning removes unused networks and keeps overlay bridges', async (t) => {
  const { api, reached } = await start(t)
  await api.json('POST', '/networks/create', overlay('used'))
  await api.json('POST', '/networks/create', overlay('idle'))
  await api.json('POST', '/networks/create', overlay('kept', { Labels: { keep: 'yes' } }))
  const body = serviceBody('web')
  body.TaskTemplate.Networks = [{ Target: 'used' }]
  await api.json('POST', '/services/create', body)
  const filters = encodeURIComponent('{"label!":{"keep":true}}')
  const pruned = await api.json('POST', `/networks/prune?filters=${filters}`)
  t.same(pruned, { NetworksDeleted: ['idle', 'old'] })
  t.same(reached, ['POST /networks/prune?filters={"label!":["keep","skep.network"]}'])
})

t.test('standalone containers can connect only to attachable networks', async (t) => {
  const { api } = await start(t)
  const { Id } = await api.json('POST', '/networks/create', overlay('open', { Attachable: true }))
  await api.json('POST', '/networks/create', overlay('closed'))
  t.equal(
    await refusal(api, 'POST', '/networks/closed/connect', { Container: 'c1' }),
    '403 Could not attach to network closed: rpc error: code = PermissionDenied desc = network closed not manually attachable',
  )
  t.equal((await api.ask('POST', '/networks/open/connect', { Container: 'c1' })).status, 200)
  t.same([...api.backend.connected], [`${Id} c1`])
  t.equal((await api.ask('POST', '/networks/open/disconnect', { Container: 'c1' })).status, 200)
  t.same([...api.backend.connected], [])
})

t.test('an invalid network is rejected with the reason', async (t) => {
  const { api } = await start(t)
  await api.json('POST', '/networks/create', overlay('first'))
  const config = (Subnet: string, more: object = {}) => ({
    IPAM: { Config: [{ Subnet, ...more }] },
  })
  const invalid = '400 rpc error: code = InvalidArgument desc = '
  const rows: readonly (readonly [object, string])[] = [
    [overlay('bridge'), '403 operation is not permitted on predefined bridge network'],
    [overlay('host'), '403 operation is not permitted on predefined host network'],
    [overlay('a b'), `${invalid}name must be valid as a DNS name component`],
    [
      overlay('x', config('10.56.1.128/25')),
      `${invalid}Pool overlaps with other one on this address space: 10.56.1.128/25 of network x overlaps 10.56.1.0/24 of network first; choose another --subnet`,
    ],
    [
      overlay('x', config('172.17.1.0/24')),
      `${invalid}Pool overlaps with other one on this address space: 172.17.1.0/24 of network x overlaps route 172.17.0.0/16 on docker0 of node n1; choose another --subnet`,
    ],
    [
      overlay('x', config('10.9.0.0/24', { Gateway: '10.8.0.1' })),
      `${invalid}ipam configuration: subnet 10.9.0.0/24 does not contain gateway 10.8.0.1`,
    ],
    [
      overlay('x', config('10.9.0.0/24', { Gateway: '10.9.0.255' })),
      `${invalid}ipam configuration: gateway 10.9.0.255 is the broadcast address of subnet 10.9.0.0/24`,
    ],
    [
      overlay('x', config('10.9.0.0/24', { IPRange: '10.8.0.0/25' })),
      `${invalid}ipam configuration: subnet 10.9.0.0/24 does not contain range 10.8.0.0/25`,
    ],
    [
      overlay('x', { Options: { nope: '1' } }),
      '501 --opt nope: unknown option of driver overlay; the options are encrypted, com.docker.network.driver.overlay.vxlanid_list, com.docker.network.driver.mtu',
    ],
    [
      overlay('x', { Ingress: true }),
      '501 --ingress: the routing mesh does not need a network, because every node serves published ports directly; remove --ingress',
    ],
    [
      { Name: 'x', Driver: 'ipvlan', Scope: 'swarm' },
      '501 the driver ipvlan is not supported in a cluster: use macvlan for an address on the LAN, and otherwise overlay or bridge',
    ],
  ]
  for (const [body, want] of rows) {
    t.equal(await refusal(api, 'POST', '/networks/create', body), want)
  }
  const made = await api.ask(
    'POST',
    '/networks/create',
    overlay('s', { Options: { encrypted: '' } }),
  )
  t.equal(made.status, 201)
  t.equal(
    await refusal(api, 'POST', '/services/create', {
      ...serviceBody('w'),
      TaskTemplate: { ContainerSpec: { Image: 'a' }, Networks: [{ Target: 'nope' }] },
    }),
    '404 network nope not found',
  )
  t.equal(
    await refusal(api, 'POST', '/services/create', {
      ...serviceBody('w'),
      TaskTemplate: { ContainerSpec: { Image: 'a' }, Networks: [{ Target: 'mine' }] },
    }),
    '403 The network mine cannot be used with services. Only networks scoped to the swarm can be used, such as those created with the overlay driver.',
  )
})

t.test('the lookup of a local network for a service recommends an overlay', async (t) => {
  const { api } = await start(t)
  t.match(
    await refusal(api, 'GET', '/networks/mine?scope=swarm'),
    /^404 network mine not found in the cluster: .*"agent network create --driver overlay mine"$/,
  )
  t.equal(await refusal(api, 'GET', '/networks/nope?scope=swarm'), '404 network nope not found')
})

t.test('without a leader, changes are not rejected on the basis of stale state', async (t) => {
  const { api, reached } = await start(t)
  await api.json('POST', '/networks/create', overlay('made', { Attachable: true }))
  api.backend.failure = noLeader()
  const unknown = `503 rpc error: code = Unknown desc = ${noLeader().message}`
  for (const [method, path, body] of [
    ['POST', '/networks/create', overlay('made')],
    ['POST', '/networks/create', { Name: 'made', Driver: 'bridge' }],
    ['DELETE', '/networks/other', undefined],
    ['POST', '/networks/other/connect', { Container: 'c1' }],
    ['POST', '/networks/other/disconnect', { Container: 'c1' }],
  ] as const) {
    t.equal(await refusal(api, method, path, body), unknown, `${method} ${path}`)
  }
  t.equal(await refusal(api, 'GET', '/networks/other'), '404 network other not found')
  await api.ask('POST', '/networks/create', { Name: 'own', Driver: 'bridge' })
  await api.ask('DELETE', '/networks/mine')
  t.same(
    reached,
    [
      'POST /networks/create {"Name":"own","Driver":"bridge","CheckDuplicate":true}',
      'DELETE /networks/mine',
    ],
    "this node's own networks need no leader",
  )
})

t.test('filters apply to cluster networks by the same rules as to engine networks', async (t) => {
  const { api } = await start(t)
  await api.json('POST', '/networks/create', overlay('uber-net', { Labels: { a: '1' } }))
  await api.json('POST', '/networks/create', overlay('other'))
  const rows: readonly (readonly [object, readonly string[]])[] = [
    [{ name: ['ber'] }, ['uber-net']],
    [{ label: ['a=1'] }, ['uber-net']],
    [{ label: ['a=2'] }, []],
    [{ driver: ['bridge'] }, []],
    [{ scope: ['local'] }, []],
    [{ dangling: ['true'] }, ['other', 'uber-net']],
    [{ type: ['builtin'] }, []],
  ]
  for (const [filters, want] of rows) {
    const path = `/networks?filters=${encodeURIComponent(JSON.stringify(filters))}`
    const ours = (await api.json('GET', path)).filter(({ Scope }: Json) => Scope === 'swarm')
    t.same(ours.map(({ Name }: Json) => Name).sort(), want, JSON.stringify(filters))
  }
  const bad = encodeURIComponent('{"dangling":["maybe"]}')
  t.match(await refusal(api, 'GET', `/networks?filters=${bad}`), /^400 invalid value for filter/)
})

t.test('cluster networks are available while the engine is unreachable', async (t) => {
  const api = await startCluster({ engineSocket: '/nonexistent/engine.sock' })
  t.teardown(api.close)
  t.equal((await api.ask('POST', '/networks/create', overlay('uber-net'))).status, 201)
  t.equal((await api.json('GET', '/networks')).length, 2)
  t.equal((await api.json('GET', '/networks/uber-net')).Name, 'uber-net')
  t.match(await refusal(api, 'GET', '/networks/bridge'), /^503 Cannot reach the container engine/)
  t.equal((await api.ask('DELETE', '/networks/uber-net')).status, 204)
  t.match(await refusal(api, 'GET', '/networks'), /^503 Cannot reach the container engine/)
})

t.test('outside a cluster, no cluster networks are listed or created', async (t) => {
  const api = await startApi()
  t.teardown(api.close)
  t.same(await api.json('GET', '/networks'), [])
  t.match(
    await refusal(api, 'POST', '/networks/create', overlay('a')),
    /^503 This node is not a swarm/,
  )
})

t.test('a worker shows the ingress network as managers do', async (t) => {
  const { api } = await start(t)
  const shown = await api.json('GET', '/networks/ingress')
  api.backend.failure = new CodedError('not-a-manager', swarmTexts.isWorker)
  const names = (await api.json('GET', '/networks')).map(({ Name }: Json) => Name)
  t.same(names, ['ingress', 'bridge', 'mine'])
  t.match(await api.json('GET', '/networks/ingress'), { Id: shown.Id, Ingress: true })
})

t.test('a worker refuses to create a cluster network and refers to a manager', async (t) => {
  const { api } = await start(t)
  api.backend.failure = new CodedError('not-a-manager', swarmTexts.isWorker)
  t.equal(
    await refusal(api, 'POST', '/networks/create', overlay('wnet')),
    '403 Cannot create a multi-host network from a worker node. Please create the network from a manager node.',
  )
})

t.test('a disconnect treats a null body like an empty object', async (t) => {
  const { api } = await start(t)
  await api.json('POST', '/networks/create', overlay('uber-net', { Attachable: true }))
  const disconnect = (body: string) => api.ask('POST', '/networks/uber-net/disconnect', body)
  t.equal((await disconnect('null')).body, (await disconnect('{}')).body)
})
