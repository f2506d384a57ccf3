// Tests what each role may request and see through the API that serves access keys.

import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import { join } from 'node:path'
import { PassThrough } from 'node:stream'
import t, { type Test } from 'tap'
import { imageRoutes } from '../../../../agent/api/access/image-lookup.ts'
import { routes } from '../../../../agent/api/routes.ts'
import { asId, type CredentialId } from '../../../../core/base/id.ts'
import type { Rights } from '../../../../core/object/access/author.ts'
import { formatRegistryAuth } from '../../../../core/spec/registry-login.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { request } from '../../../support/unix-http.ts'
import { waitFor } from '../../../support/wait.ts'
import { type Json, learnLevel, startCluster, type TestApi } from '../api.ts'
import { startUpstream, type Upstream } from '../upstream.ts'

const timeoutMs = 60_000

const imageId = `sha256:${'a'.repeat(64)}`
const deploy: Rights = { role: 'deploy', stack: 'shop' }
const base64 = (text: string): string => Buffer.from(text).toString('base64')
const inStack = (stack: string) => ({ 'com.docker.stack.namespace': stack })
const authOf = (password: string): string =>
  formatRegistryAuth({ user: 'bee', password, identityToken: '' }, 'reg.example')

function service(Name: string, container: Json = {}, more: Json = {}): Json {
  const ContainerSpec = { Image: 'reg.example/web:1', ...container }
  return {
    Name,
    Labels: inStack(Name.split('_')[0] ?? ''),
    TaskTemplate: { ContainerSpec },
    ...more,
  }
}

/** The fake engine has a network, a container and volumes that belong to no stack. */
function engineAnswer(url: string): unknown {
  if (url.includes('/events')) return { Type: 'container', Action: 'exec_start: hush' }
  if (url.includes('/networks'))
    return [{ Id: 'f'.repeat(64), Name: 'hush-bridge', Scope: 'local' }]
  if (url.includes('/images/')) return { Id: imageId, GraphDriver: { Data: '/var/lib/hush' } }
  if (url.includes('/distribution/')) return { Descriptor: { digest: imageId } }
  if (!url.includes('/volumes')) return {}
  const names = ['shop_data', 'bank_data', 'media']
  return { Volumes: names.map((Name) => ({ Name, Options: { o: 'password=hush' } })) }
}

interface Site {
  readonly api: TestApi
  readonly engine: Upstream
}

/** Starts a cluster with the stacks shop and bank. Every secret value contains "hush". */
async function openSite(t: Test): Promise<Site> {
  const engineSocket = join(scratchDirectory(t), 'engine.sock')
  const engine = await startUpstream(engineSocket, {
    answer: ({ url = '' }, response) => response.end(`${JSON.stringify(engineAnswer(url))}\n`),
    upgrade: (_request, socket) => {
      socket.on('error', () => {})
      socket.write('HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n')
    },
  })
  const api = await startCluster({ engineSocket })
  t.teardown(async () => {
    await api.close()
    await engine.close()
  })
  await learnLevel(api, 4)
  api.backend.isTalkative = true
  const create = async (kind: string, body: Json): Promise<void> => {
    const headers = { 'X-Registry-Auth': authOf('hush-service') }
    const answer = await api.ask('POST', `/${kind}/create`, body, headers)
    if (answer.status !== 201) throw new Error(answer.body)
  }
  for (const stack of ['shop', 'bank']) {
    const named = { Name: `${stack}_web`, Labels: inStack(stack) }
    await create('secrets', { ...named, Data: base64('hush') })
    await create('configs', { ...named, Data: base64('text') })
    await create('networks', { ...named, Driver: 'overlay' })
    const Labels = { ...named.Labels, 'skep.host': `${stack}.test` }
    await create('services', service(named.Name, {}, { Labels }))
  }
  const Data = base64('https://alerts.invalid/hush')
  await create('secrets', { Name: 'phone', Labels: { 'skep.alert': 'webhook' }, Data })
  const { Version, Spec } = await api.json('GET', '/swarm')
  const TaskDefaults = { LogDriver: { Name: 'splunk', Options: { 'splunk-token': 'hush' } } }
  await api.ask('POST', `/swarm/update?version=${Version.Index}`, { ...Spec, TaskDefaults })
  const auth = authOf('hush-cluster')
  await api.backend.submit({ type: 'login.set', registry: 'reg.example', user: 'bee', auth })
  return { api, engine }
}

type Client = Pick<TestApi, 'ask' | 'json' | 'socket'> & { readonly id: CredentialId }
let keyCount = 0

/** Creates a key, and a socket on which the API is served with that key's rights. */
async function openKey(t: Test, api: TestApi, rights: Rights): Promise<Client> {
  const name = `key${++keyCount}`
  const secretHash = String(keyCount).padStart(64, '0')
  const created = await api.backend.submit({ type: 'key.create', name, rights, secretHash })
  const id = asId<CredentialId>(created.id ?? '')
  const socket = join(api.directory, `${name}.sock`)
  const server = createServer({ allowHalfOpen: true }, (connection) => {
    t.teardown(() => connection.destroy())
    void api.server.serveScoped(connection, { type: 'key', id, address: '192.0.2.1' })
  })
  await once(server.listen(socket), 'listening')
  t.teardown(() => void server.close())
  const ask: Client['ask'] = (method, path, body, headers = {}) =>
    request({ socket, method, path, body, headers })
  return { id, socket, ask, json: async (...args) => JSON.parse((await ask(...args)).body) }
}

function allow(api: TestApi, ...grants: readonly string[]): Promise<unknown> {
  return api.backend.submit({ type: 'stack.allow', stack: 'shop', grants })
}

/** Sends raw bytes, and returns the response so far. */
function dial(t: Test, path: string, text: string) {
  const socket = connect({ path })
  let received = ''
  socket.on('data', (bytes) => {
    received += bytes
  })
  socket.on('error', () => {})
  socket.write(text)
  t.teardown(() => socket.destroy())
  const until = (pattern: RegExp) =>
    waitFor(
      { what: `${pattern}`, timeoutMs, describe: () => received },
      async () => pattern.test(received) && received,
    )
  return { socket, until }
}

// A route that is opened to a role below admin must be added to one of these lists.
const forBoth = [
  ...['HEAD /_ping', 'GET /_ping', 'GET /version', 'GET /info', 'GET /nodes', 'GET /nodes/{id}'],
  ...['services', 'tasks', 'secrets', 'configs', 'networks'].flatMap((kind) => [
    `GET /${kind}`,
    `GET /${kind}/{id}`,
  ]),
  ...['GET /services/{id}/logs', 'GET /tasks/{id}/logs', 'GET /skep/services/{id}/access-log'],
  ...['GET /skep/volumes', 'GET /skep/hosts', 'GET /skep/stacks/{name}/recipient'],
  'GET /skep/stacks/{name}/rules',
  ...['GET /skep/sources', 'GET /skep/stacks/{name}/grants'],
  'GET /skep/services/{id}/requests',
  'GET /skep/stacks/{name}/nodes',
  ...['GET /skep/stacks/{name}/history', 'POST /skep/stacks/{name}/plan'],
  ...['GET /events', 'GET /skep/usage', 'GET /skep/figures', 'GET /skep/overview'],
  ...['GET /skep/rights', 'GET /skep/ui', 'POST /skep/paths/find'],
]
const forRead = [
  ...['GET /skep/metrics', 'GET /skep/upgrade', 'GET /skep/addresses'],
  ...['GET /skep/hosts/{name}', 'GET /skep/host-ca'],
]
const forDeploy = [
  ...['services', 'secrets', 'configs'].flatMap((kind) => [
    `POST /${kind}/create`,
    `POST /${kind}/{id}/update`,
    `DELETE /${kind}/{id}`,
  ]),
  ...['POST /networks/create', 'DELETE /networks/{id}', 'POST /skep/services/{id}/rebalance'],
  'POST /skep/services/{id}/restart',
  ...['POST /skep/services/check', 'GET /skep/services/{id}/preview'],
  ...['POST /skep/stacks/{name}/deploy', 'POST /skep/stacks/{name}/rollback'],
  'POST /skep/stacks/{name}/promote',
  'POST /skep/sources/{stack}/sync',
  ...['GET /distribution/{name*}/json', 'GET /images/{name*}/json'],
]
const allRoutes = [
  ...new Set([...routes, ...imageRoutes].map(({ method, path }) => `${method} ${path}`)),
  ...['GET /containers/{id}/archive', 'POST /images/create', 'GET /images/{name}/get', 'GET /new'],
]

/** Calls every route with this name for each placeholder. Returns the responses that were not refused. */
async function callAll(client: Client, name: string): Promise<ReadonlyMap<string, string>> {
  const served = new Map<string, string>()
  for (const route of allRoutes) {
    const [method = '', pattern = ''] = route.split(' ')
    const path = pattern.replace(/\{.*?\}/g, name)
    // The query ends the streams, and keeps the profiler from starting.
    const query = '?since=1&until=2&stdout=1&verbose=1&seconds=none'
    const { status, body } = await client.ask(method, path + query)
    if (status !== 403 || !/may not use|^$/.test(body)) served.set(route, body)
  }
  return served
}

const secretTexts = new RegExp(
  ['hush', base64('hush').slice(0, 5), authOf('hush-service'), authOf('hush-cluster')]
    .concat('w'.repeat(25), 'm'.repeat(25), 'PRIVATE KEY')
    .join('|'),
)

t.test('each role may call exactly its own routes, and learns no secret', async (t) => {
  const { api } = await openSite(t)
  const roles = [
    [{ role: 'read' }, forRead],
    [deploy, forDeploy],
  ] as const
  for (const [rights, own] of roles) {
    const served = await callAll(await openKey(t, api, rights), 'shop_web')
    t.same([...served.keys()].sort(), [...forBoth, ...own].sort(), rights.role)
    const hidden = rights.role === 'deploy' ? /bank|phone/ : secretTexts
    const leaks = [...served].filter(([, body]) => secretTexts.test(body) || hidden.test(body))
    t.same(leaks, [])
  }
  t.match(
    api.logged.find(({ event }) => event === 'access.refused'),
    { key: /^key\d/, address: '192.0.2.1', request: /^GET \//, reason: /role read may not use/ },
  )
})

t.test("the role deploy sees its own stack's problems, events and usage", async (t) => {
  const { api } = await openSite(t)
  for (const name of ['shop_stuck', 'bank_stuck']) {
    const spec = service(name)
    spec.TaskTemplate.Placement = { Constraints: ['node.labels.none==1'] }
    await api.ask('POST', '/services/create', spec)
  }
  const ids = api.backend
    .stale()
    .view.all('service')
    .map(({ id, spec }) => [id.slice(0, 12), spec.name])
  const Services = ids.map(([ID, Name]) => ({ ID, Name }))
  const Tasks = ids.map(([ServiceID, ID]) => ({ ServiceID, ID, NodeID: 'n' }))
  const usage = async () => ({
    Nodes: [{ ID: 'n', Tasks: Tasks.length }],
    Services,
    Tasks,
    Missed: [],
  })
  api.backend.usage = async () => ({ now: usage, trends: usage })
  const shop = await openKey(t, api, deploy)
  const paths = ['/skep/overview', '/skep/usage?tasks=true', '/skep/usage?history=true']
  await waitFor({ what: 'the problem', timeoutMs }, async () =>
    /"Message":"bank_stuck/.test((await api.ask('GET', '/skep/overview')).body),
  )
  for (const path of paths) {
    const { body } = await shop.ask('GET', path)
    t.match(body, 'shop_stuck', path)
    t.notMatch(
      JSON.stringify({ ...JSON.parse(body), ...(/history/.test(path) && { Tasks: [] }) }),
      'bank',
      path,
    )
  }
  t.match((await shop.ask('GET', '/skep/overview')).body, /"Stack":"shop".*"Message":"shop_stuck/)
  const own = ids.filter(([, name]) => name.startsWith('shop_'))
  t.same(JSON.parse((await shop.ask('GET', '/skep/usage')).body).Nodes, [
    { ID: 'n', Tasks: own.length },
  ])
  const events = dial(t, shop.socket, 'GET /events?tasks=true&since=1 HTTP/1.1\r\nHost: a\r\n\r\n')
  await events.until(/shop_stuck/)
  for (const name of ['bank_late', 'shop_late'])
    await api.ask('POST', '/services/create', service(name))
  t.notMatch(await events.until(/shop_late/), /bank|phone/)
  t.equal((await shop.ask('GET', '/skep/usage?history=true&service=bank_web')).status, 404)
  t.equal((await shop.ask('GET', '/skep/usage?history=true&node=self')).status, 403)
})

t.test('the role deploy can preview only the changes of its own services', async (t) => {
  const client = await openKey(t, (await openSite(t)).api, deploy)
  const preview = (name: string) =>
    client.ask('GET', `/skep/services/${name}/preview?action=scale&replicas=2`)
  t.match(await preview('shop_web'), { status: 200, body: /shop_web\.2 starts on/ })
  t.equal((await preview('bank_web')).status, 404)
})

t.test('a preview and a deployment refuse the same content, without the leader', async (t) => {
  const { api } = await openSite(t)
  const shop = await openKey(t, api, deploy)
  const submitted = t.capture(api.backend, 'submit', api.backend.submit)
  const { ID } = await api.json('GET', '/configs/bank_web')
  const Mounts = [{ Type: 'volume', Source: 'bank_data', Target: '/data' }]
  for (const body of [
    { Networks: [{ Name: 'wiki_default', Driver: 'overlay', Labels: inStack('shop') }] },
    { Files: [{ Kind: 'config', ID, Name: 'bank_web', Labels: inStack('bank') }] },
    { Services: [{ Spec: service('shop_db', { Mounts }) }] },
  ]) {
    const { Refusals } = await shop.json('POST', '/skep/stacks/shop/plan', body)
    const answer = await shop.ask('POST', '/skep/stacks/shop/deploy', body)
    t.strictSame([answer.status, JSON.parse(answer.body).message], [403, Refusals[0]?.Message])
  }
  t.equal((await api.ask('POST', '/skep/stacks/shop/plan', { Files: [{}] })).status, 400)
  t.strictSame(submitted(), [])
})

t.test('the removal of a key has a body only if the client asks for one', async (t) => {
  const { api } = await openSite(t)
  const [one, other] = [await openKey(t, api, deploy), await openKey(t, api, deploy)]
  t.equal((await api.ask('DELETE', `/skep/keys/${one.id}`)).status, 204)
  t.has(await api.json('DELETE', `/skep/keys/${other.id}?remains=1`), {
    Stack: 'shop',
    Remains: [{ Kind: 'service', Name: 'shop_web' }],
  })
})

t.test('the role admin may call every route', async (t) => {
  const { api } = await openSite(t)
  // The cluster must survive POST /swarm/leave, because the key is part of it.
  Object.assign(api.backend, { leave: async () => {} })
  const served = await callAll(await openKey(t, api, { role: 'admin' }), 'nothing')
  t.same([...served.keys()], allRoutes)
  t.match(served.get('GET /swarm'), 'SWMTKN')
  t.match(served.get('GET /info'), 'hush')
})

t.test('the role deploy finds no object of another stack, by name or by ID', async (t) => {
  const { api } = await openSite(t)
  const shop = await openKey(t, api, deploy)
  const { view } = api.backend.stale()
  for (const kind of ['service', 'secret', 'config', 'network'] as const) {
    const id = view.named(kind, 'bank_web')?.id
    for (const method of ['GET', 'DELETE']) {
      t.equal((await shop.ask(method, `/${kind}s/${id}`)).status, 404, `${method} ${kind}`)
    }
    t.match(await shop.json('GET', `/${kind}s/shop_web`), {
      [kind === 'network' ? 'Id' : 'ID']: String,
    })
  }
  const task = view.all('task').find(({ serviceName }) => serviceName === 'bank_web')
  for (const path of [`/tasks/${task?.id}`, '/services/bank_web']) {
    t.equal((await shop.ask('GET', `${path}/logs?stdout=1`)).status, 404, path)
  }
  t.match((await shop.ask('GET', '/services/shop_web/logs?stdout=1')).body, 'started')
  const { Hosts } = await shop.json('GET', '/skep/hosts')
  t.same(
    Hosts.map(({ Name }: Json) => Name),
    ['shop.test'],
  )
  t.equal((await api.json('GET', '/skep/hosts')).Hosts.length, 2)
  t.equal((await shop.ask('GET', '/skep/stacks/bank/recipient')).status, 403)
  t.equal((await shop.ask('GET', '/skep/stacks/bank/nodes')).status, 403)
  t.equal((await shop.ask('GET', '/skep/stacks/bank/history')).status, 403)
  for (const path of [
    'stacks/bank/plan',
    'stacks/bank/deploy',
    'stacks/bank/rollback',
    'stacks/bank/promote',
    'sources/bank/sync',
  ])
    t.equal((await shop.ask('POST', `/skep/${path}`, {})).status, 403, path)
})

t.test('a grant makes its object visible and usable, but not removable', async (t) => {
  const { api } = await openSite(t)
  const shop = await openKey(t, api, deploy)
  const volumes = async () =>
    (await shop.json('GET', '/skep/volumes')).Volumes.map(({ Name }: Json) => Name)
  for (const name of ['bank_web', 'absent']) {
    const { message } = await shop.json('GET', `/networks/${name}`)
    t.match(message, `agent stack allow shop network:${name}`)
  }
  t.same(await volumes(), ['shop_data'])
  await allow(api, 'network:bank_web', 'secret:bank_web', 'config:bank_web', 'volume-ro:media')
  for (const kind of ['networks', 'secrets', 'configs']) {
    t.equal((await shop.ask('GET', `/${kind}/bank_web`)).status, 200, kind)
    t.equal((await shop.ask('DELETE', `/${kind}/bank_web`)).status, 404, kind)
  }
  t.same(await volumes(), ['shop_data', 'media'])
  const guest = service('shop_guest')
  guest.TaskTemplate.Networks = [{ Target: 'bank_web' }]
  t.match(await shop.json('POST', '/services/create', guest), { ID: String })
})

t.test('errors and nodes do not name the services of another stack', async (t) => {
  const { api } = await openSite(t)
  const shop = await openKey(t, api, deploy)
  const EndpointSpec = { Ports: [{ TargetPort: 80, PublishedPort: 8080 }] }
  const { ID } = await api.json(
    'POST',
    '/services/create',
    service('bank_api', {}, { EndpointSpec }),
  )
  const create = () =>
    shop.json('POST', '/services/create', service('shop_api', {}, { EndpointSpec }))
  t.match((await create()).message, 'agent stack allow shop port:8080/tcp')
  t.match(api.logged.at(-1), { event: 'access.refused', request: 'service.create' })
  await allow(api, 'port:8080/tcp')
  const { message } = await create()
  t.match(message, /port '8080' is already in use by service '<hidden>'/)
  t.notMatch(message, ID)

  const [node] = api.backend.stale().view.all('node')
  if (node?.description === undefined) throw new Error('the node has no description')
  const Ports = [{ TargetPort: 80, PublishedPort: 8081 }]
  await api.ask('POST', '/services/create', service('shop_api', {}, { EndpointSpec: { Ports } }))
  const taken = { protocol: 'tcp', reason: 'the port is in use' } as const
  const deafPorts = [
    { ...taken, port: 8080, service: 'bank_api' },
    { ...taken, port: 8081, service: 'shop_api' },
  ]
  const description = { ...node.description, deafPorts }
  await api.backend.submit({
    type: 'node.describe',
    id: node.id,
    address: '127.0.0.1',
    description,
  })
  const { body } = await shop.ask('GET', '/nodes')
  t.match(body, 'shop_api')
  t.notMatch(body, 'bank_api')
})

t.test('nodes are asked only about the paths that the stack was granted', async (t) => {
  const { api } = await openSite(t)
  const shop = await openKey(t, api, deploy)
  const [node] = api.backend.stale().view.all('node')
  if (node?.description === undefined) throw new Error('the node has no description')
  const description = { ...node.description, paths: { found: [] } }
  await api.backend.submit({
    type: 'node.describe',
    id: node.id,
    address: '127.0.0.1',
    description,
  })
  const asked = new Set<string>()
  Object.assign(api.backend, {
    checkPaths: async (paths: readonly string[]) =>
      paths.map((path) => asked.add(path) && { path, kind: 'missing' }),
  })
  await allow(api, 'bind:/srv/media')
  const Paths = ['/srv/other', '/srv/media', '/srv/media/link', '/srv/media/../other']
  const Mounts = Paths.slice(0, 3).map((Source, at) => ({
    Type: 'bind',
    Source,
    Target: `/m${at}`,
  }))
  const spec = service('shop_files', { Mounts })
  const { Nodes } = await shop.json('POST', '/skep/paths/find', { Paths, Services: [spec] })
  t.same(Nodes[0].Paths, [{ Path: '/srv/media', Kind: 'missing' }])
  const { Problems } = await shop.json('POST', '/skep/services/check', { Services: [spec] })
  t.match(Problems, [{ Message: '/srv/media' }])
  t.notMatch(Problems, [{ Message: '/srv/other' }])
  t.equal((await shop.ask('POST', '/services/create', spec)).status, 403)
  const reader = await openKey(t, api, { role: 'read' })
  const seen = await reader.json('POST', '/skep/paths/find', { Paths, Services: [spec] })
  t.same(seen.Nodes[0].Paths, [])
  t.same([...asked], ['/srv/media'])
})

t.test("a key finds a task by its container's ID, but only within its role", async (t) => {
  const { api } = await openSite(t)
  const [shop, reader] = [await openKey(t, api, deploy), await openKey(t, api, { role: 'read' })]
  for (const { id, serviceName, status } of api.backend.stale().view.all('task')) {
    for (const name of [status.container?.id, status.container?.id.slice(0, 12)]) {
      t.has(await reader.json('GET', `/tasks/${name}`), { ID: id })
      const want = serviceName === 'shop_web' ? { ID: id } : { message: `task ${name} not found` }
      t.has(await shop.json('GET', `/tasks/${name}`), want)
    }
  }
})

t.test('a deploy key cannot name an object like the ID of another', async (t) => {
  const { api } = await openSite(t)
  const shop = await openKey(t, api, deploy)
  for (const kind of ['services', 'networks', 'secrets', 'configs']) {
    const { ID, Id = ID } = await api.json('GET', `/${kind}/bank_web`)
    const more = {
      Labels: inStack('shop'),
      Data: base64('x'),
      ...(kind === 'networks' && { Driver: 'overlay' }),
    }
    for (const name of [Id, Id.slice(0, 12)]) {
      t.equal(
        (await shop.ask('POST', `/${kind}/create`, service(name, {}, more))).status,
        403,
        kind,
      )
    }
  }
})

t.test('a stored login is sent only to its own registry', async (t) => {
  const { api, engine } = await openSite(t)
  const shop = await openKey(t, api, deploy)
  const lookups = async (method: string, path: string, body?: Json): Promise<readonly string[]> => {
    const from = engine.seen.length
    await shop.ask(method, path, body)
    return engine.seen
      .slice(from)
      .filter(({ line }) => line.includes('/distribution/'))
      .map(({ rawHeaders }) => (rawHeaders.includes('X-Registry-Auth') ? 'login' : 'anonymous'))
  }
  const lookUp = (image: string) => lookups('GET', `/distribution/${image}/json`)
  t.same(await lookUp('reg.example/web:1'), ['login'])
  t.same(await lookUp('other.example/web:1'), ['anonymous'])
  for (const image of ['reg.example/../other.example/web', 'reg.example/web%3Fx', '..%2Finfo']) {
    t.same(await lookUp(image), [], image)
  }
  t.same(await shop.json('GET', '/images/web:1/json'), { Id: imageId })

  // The agent itself looks up the image for a client of an API version before 1.30.
  for (const [Image, expected] of [
    ['reg.example/web:2', 'login'],
    ['other.example/web:2', 'anonymous'],
  ] as const) {
    const { Version } = await shop.json('GET', '/services/shop_web')
    const path = `/v1.29/services/shop_web/update?version=${Version.Index}`
    t.same(await lookups('POST', path, service('shop_web', { Image })), [expected], Image)
  }
})

t.test('the role deploy cannot create a network in the engine', async (t) => {
  const { api, engine } = await openSite(t)
  const shop = await openKey(t, api, deploy)
  const body = { Name: 'shop_lan', Labels: inStack('shop'), Driver: 'macvlan' }
  t.equal((await shop.ask('POST', '/networks/create', body)).status, 403)
  t.notOk(engine.seen.some(({ line }) => line.startsWith('POST')))
})

t.test(
  'the role read receives the events of the cluster, but not those of the engine',
  async (t) => {
    const { api } = await openSite(t)
    const reader = await openKey(t, api, { role: 'read' })
    const path = `/events?since=1&until=${(Date.now() / 1000).toFixed(3)}`
    t.match((await api.ask('GET', path)).body, 'exec_start')
    const { body } = await reader.ask('GET', path)
    t.match(body, 'bank_web')
    t.notMatch(body, 'exec_start')
  },
)

t.test(
  'only the role admin may attach to a container, and only until its key is removed',
  async (t) => {
    const { api } = await openSite(t)
    const attach =
      'POST /containers/web/attach HTTP/1.1\r\nHost: skep\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n'
    const refused = dial(t, (await openKey(t, api, deploy)).socket, attach)
    t.match(await refused.until(/}/), /^HTTP\/1.1 403/)
    const forward = attach.replace('/containers/web/attach', '/skep/containers/web/dial?port=80')
    for (const rights of [deploy, { role: 'read' }] as const) {
      const { until } = dial(t, (await openKey(t, api, rights)).socket, forward)
      t.match(await until(/}/), /^HTTP\/1.1 403/)
    }
    const admin = await openKey(t, api, { role: 'admin' })
    const attached = dial(t, admin.socket, attach)
    await attached.until(/^HTTP\/1.1 101/)
    await api.backend.submit({ type: 'key.remove', id: admin.id })
    await waitFor({ what: 'end of the connection', timeoutMs }, async () => attached.socket.closed)
    t.match(await dial(t, admin.socket, attach).until(/}/), /^HTTP\/1.1 401/)
  },
)

t.test('an open connection is refused and closed when its key is removed', async (t) => {
  const { api } = await openSite(t)
  const reader = await openKey(t, api, { role: 'read' })
  const get = (path: string) => `GET ${path} HTTP/1.1\r\nHost: skep\r\n\r\n`
  const events = dial(t, reader.socket, get('/events'))
  const idle = dial(t, reader.socket, get('/nodes'))
  await Promise.all([events.until(/200 OK/), idle.until(/200 OK/)])
  await api.backend.submit({ type: 'key.remove', id: reader.id })
  idle.socket.write(get('/nodes'))
  t.match(await idle.until(/HTTP\/1.1 401.*}/s), 'was removed')
  await waitFor({ what: 'end of the stream', timeoutMs }, async () => events.socket.closed)
})

t.test('commands from the socket are audited only after the state level has risen', async (t) => {
  const api = await startCluster()
  t.teardown(() => api.close())
  await learnLevel(api, 4)
  const { view } = api.backend.stale()
  await api.ask('POST', '/services/create', service('shop_web'))
  t.equal(view.count('audit'), 0)
  t.not(view.cluster()?.stateLevel, 4)
  const shop = await openKey(t, api, deploy)
  await api.ask('POST', '/services/create', service('shop_db'))
  await shop.ask('DELETE', '/services/shop_web')
  t.equal(view.count('audit'), 2)
})

t.test('the large requests of one key take turns, and delay nothing else', async (t) => {
  const { api } = await openSite(t)
  const [key, other] = [await openKey(t, api, { role: 'read' }), await openKey(t, api, deploy)]
  const [path, large] = ['/skep/stacks/shop/plan', { Unknown: 'a'.repeat(100_000) }]
  const head =
    'Host: a\r\nContent-Type: application/json\r\nContent-Length: 100000\r\nExpect: 100-continue'
  const first = dial(t, key.socket, `POST ${path} HTTP/1.1\r\n${head}\r\n\r\n`)
  await first.until(/100 Continue/)
  const second = key.ask('POST', path, large)
  t.equal((await other.ask('POST', path, large)).status, 200)
  t.equal((await key.ask('POST', path, {})).status, 200)
  t.equal(await Promise.race([second, 'waiting']), 'waiting')
  first.socket.destroy()
  t.equal((await second).status, 200)
})

t.test('a bug in the periodic check of a key fails only its connection', async (t) => {
  const { api } = await openSite(t)
  const { id } = await openKey(t, api, deploy)
  const connection = new PassThrough()
  const served = api.server.serveScoped(connection, { type: 'key', id, address: '192.0.2.1' })
  await once(connection, 'resume')
  api.backend.leaderTime = () => {
    throw new TypeError('injected')
  }
  await t.rejects(served, /injected/)
  t.ok(connection.destroyed)
})
