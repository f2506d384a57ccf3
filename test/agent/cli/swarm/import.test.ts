// Runs `agent swarm import` between two fake API servers. test/e2e/cluster/swarm-migration.test.ts
// runs it against a real Swarm.

import t, { type Test } from 'tap'
import { encodeFrame } from '../../../../agent/base/log-frames.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { type Routes, startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

type Json = Record<string, unknown>
type Lists = Partial<
  Record<'nodes' | 'services' | 'tasks' | 'networks' | 'secrets' | 'configs', Json[]>
>

interface Site {
  readonly swarm?: Lists
  readonly skep?: Lists
  /** Each volume is written as "NAME@NODE". */
  readonly volumes?: readonly string[]
  readonly volumeOptions?: Json
  readonly swarmRoutes?: Routes
  readonly skepRoutes?: Routes
}

const inStack = (stack: string): Json => ({ 'com.docker.stack.namespace': stack })

function node(
  ID: string,
  more: { Spec?: Json; State?: string; Engine?: string; Agent?: string } = {},
): Json {
  const isSkep = ID.startsWith('new')
  return {
    ID,
    Spec: { Role: 'manager', Availability: 'active', ...more.Spec },
    Description: { Hostname: `n${ID.at(-1)}`, Engine: { EngineVersion: more.Engine ?? '28.0.0' } },
    Status: { State: more.State ?? 'ready' },
    ...(isSkep && { Agent: { Version: more.Agent ?? '0.5.0' } }),
  }
}

function service(Name: string, container: Json = {}, task: Json = {}, spec: Json = {}): Json {
  const Labels = Name.includes('_') ? inStack(Name.split('_')[0] ?? '') : {}
  const TaskTemplate = { ContainerSpec: { Image: 'app:1', ...container }, ...task }
  return { ID: Name, Spec: { Name, Labels, TaskTemplate, ...spec } }
}

function task(ServiceID: string, NodeID: string, State = 'running', more: Json = {}): Json {
  const Status = { State, ContainerStatus: { ContainerID: `c${NodeID}` } }
  return { ServiceID, NodeID, Slot: 1, CreatedAt: '2026-01-01T00:00:00Z', Status, ...more }
}

function network(Name: string, Subnet = '10.0.1.0/24', more: Json = {}): Json {
  const Options = { 'com.docker.network.driver.overlay.vxlanid_list': '4097' }
  const IPAM = { Driver: 'default', Config: [{ Subnet }] }
  return {
    Id: `id-${Name}`,
    Name,
    Scope: 'swarm',
    Driver: 'overlay',
    ConfigFrom: { Network: '' },
    IPAM,
    Options,
    ...more,
  }
}

const volume = (Source: string, more: Json = {}): Json => ({
  Mounts: [{ Type: 'volume', Source, Target: '/data', ...more }],
})
const bind = (Source: string, more: Json = {}): Json => volume(Source, { Type: 'bind', ...more })
const on = (...names: string[]): Json => ({
  Networks: names.map((name) => ({ Target: `id-${name}` })),
})
const replicas = (Replicas: number): Json => ({ Mode: { Replicated: { Replicas } } })
const port = (more: Json): Json => ({
  EndpointSpec: { Ports: [{ TargetPort: 80, Protocol: 'tcp', PublishMode: 'ingress', ...more }] },
})
const where = (...Constraints: string[]): Json => ({ Placement: { Constraints } })
const db = service('shop_db', volume('data'))
const file = { Name: "it's", UID: '70', GID: '0', Mode: 0o400 }
const withKey = { Secrets: [{ SecretID: 'old-key', SecretName: 'key', File: file }] }
const keyOn = (NodeID: string, Spec: Json = {}): Lists => ({
  services: [service('shop_web', withKey)],
  tasks: [task('shop_web', NodeID, 'running', { Spec: { ContainerSpec: withKey } })],
  secrets: [{ ID: 'old-key', Spec: { Name: 'key', ...Spec } }],
})

/** Starts both servers. The fake Skep stores what it receives, so that a second run finds it. */
async function open(t: Test, site: Site) {
  const lists = (all: Lists): Routes =>
    Object.fromEntries(
      Object.entries(all).map(([kind, body]) => [`GET /${kind}`, () => ({ body })]),
    )
  const empty = () => ({ services: [], tasks: [], networks: [], secrets: [], configs: [] })
  const first = (own: Routes = {}, others: Routes): Routes => ({ ...own, ...others, ...own })
  const swarm = await startApiServer(
    first(site.swarmRoutes, {
      'GET /info': () => ({
        body: {
          DockerRootDir: '/docker',
          Swarm: { NodeID: 'old1', ControlAvailable: true, Cluster: { ID: 'swarm1' } },
        },
      }),
      'GET /images/': () => ({ body: {} }),
      'POST /containers/cold1/exec': () => ({ body: { Id: 'e' } }),
      'POST /exec/e/start': () => ({ body: encodeFrame('stdout', Buffer.from([0, 255, 10])) }),
      'GET /exec/e/json': () => ({ body: { ExitCode: 0, Running: false } }),
      ...lists({ nodes: [node('old1'), node('old2')], ...empty(), ...site.swarm }),
    }),
  )
  const stored: Required<Lists> = {
    nodes: [node('new1'), node('new2')],
    ...empty(),
    ...structuredClone(site.skep),
  }
  const creating = (['services', 'networks', 'secrets', 'configs'] as const).map(
    (kind): Routes => ({
      [`POST /${kind}/create`]: ({ body }) => {
        const ID = `new-${(body as Json)['Name']}`
        const { 'skep.await-swarm': hold, ...Labels } = ((body as Json)['Labels'] ?? {}) as Json
        stored[kind].push(
          kind === 'networks'
            ? { ...(body as Json), Id: ID }
            : { ID, hold, Spec: { ...(body as Json), Labels } },
        )
        return { body: { ID } }
      },
    }),
  )
  const Volumes = (site.volumes ?? []).map((each) => {
    const [Name, host] = each.split('@n')
    return {
      Name,
      Node: { ID: `new${host}` },
      Driver: 'local',
      State: 'used',
      Options: site.volumeOptions,
    }
  })
  const skep = await startApiServer(
    first(site.skepRoutes, {
      'GET /info': () => ({ body: { Agent: {} } }),
      'GET /skep/volumes': () => ({ body: { Volumes } }),
      'POST /skep/services/check': () => ({ body: { Problems: [] } }),
      'GET /nodes/new2': () => ({ body: stored.nodes[1] }),
      'POST /nodes/new2/update': ({ body }) => ({
        body: Object.assign(stored.nodes[1] ?? {}, { Spec: body }),
      }),
      ...Object.assign({}, ...creating),
      'POST /services/': () => ({ body: {} }),
      ...lists(stored),
    }),
  )
  t.teardown(() => Promise.all([swarm.close(), skep.close()]))
  const changes = (server: typeof skep) =>
    server.requests.filter(
      ({ method, path }) => method !== 'GET' && path !== '/skep/services/check',
    )
  return {
    stored,
    requests: skep.requests,
    writes: () => changes(skep),
    swarmWrites: () => changes(swarm),
    run: async (...args: string[]) => {
      const result = await run(['-H', skep.host, 'swarm', 'import', '--from', swarm.host, ...args])
      return { ...result, out: result.out.replaceAll(` -H ${swarm.host}`, '') }
    },
  }
}

const replicated = service('a', volume('data'), {}, replicas(2))
const twoReplicas: Site = {
  swarm: {
    services: [replicated],
    tasks: [task('a', 'old2'), task('a', 'old1', 'running', { Slot: 2 })],
  },
  volumes: ['data@n1', 'data@n2'],
}

const refusals: readonly (readonly [string, Site, string, string[]?])[] = [
  [
    'a stack that the Swarm lacks',
    { swarm: { services: [db] } },
    'named shp. It has shop.',
    ['shp'],
  ],
  [
    'an unknown --include',
    { swarm: { services: [db] } },
    '--include db is not among',
    ['--include', 'db'],
  ],
  [
    'a part of a chain of stacks',
    {
      swarm: {
        services: [
          service('a_x', {}, on('proxy')),
          service('b_x', volume('data'), on('proxy')),
          service('loose', volume('data')),
          service('c_x'),
        ],
        networks: [network('proxy')],
      },
    },
    'separate a from b and loose. Import all of them: a b loose\n',
    ['a'],
  ],
  [
    'a node that has not joined',
    { skep: { nodes: [node('new1')] } },
    'node n2 is not a ready node',
  ],
  [
    'duplicate host names',
    { swarm: { nodes: [node('old1'), node('twin1')] } },
    'Several nodes have the host name n1',
  ],
  ['an older agent', { skep: { nodes: [node('new1', { Agent: '0.2.0' })] } }, 'n1 runs Skep 0.2.0'],
  [
    'Docker in place of Skep',
    { skepRoutes: { 'GET /info': () => ({ body: {} }) } },
    'is not a Skep agent',
  ],
  [
    'an engine outside a Swarm',
    { swarmRoutes: { 'GET /info': () => ({ body: {} }) } },
    'is not an active node of a Swarm',
  ],
  [
    'another value of a node label',
    {
      swarm: { nodes: [node('old1', { Spec: { Labels: { a: 'b c' } } })] },
      skep: { nodes: [node('new1', { Spec: { Labels: { a: '' } } })] },
    },
    "--label-add 'a=b c' n1",
  ],
  [
    'another service of the same name',
    { swarm: { services: [db] }, skep: { services: [service('shop_db')] } },
    'service shop_db has other settings in Skep',
  ],
  [
    'another config of the same name',
    {
      swarm: {
        services: [service('a', { Configs: [{ ConfigID: 'c', ConfigName: 'c', File: file }] })],
        configs: [{ Spec: { Name: 'c', Data: 'YQ==' } }],
      },
      skep: { configs: [{ Spec: { Name: 'c', Data: 'Yg==' } }] },
    },
    'different config named c',
  ],
  [
    'another network of the same name',
    {
      swarm: { services: [service('a', {}, on('back'))], networks: [network('back')] },
      skep: { networks: [network('back', '10.0.1.0/24', { Id: 'own', Internal: true })] },
    },
    'different network named back',
  ],
  [
    'a chosen subnet that is taken',
    {
      swarm: {
        services: [service('a', {}, on('back'))],
        networks: [network('back', '10.0.0.0/16')],
      },
      skep: { networks: [network('own')] },
    },
    "overlaps Skep's network own",
  ],
  [
    'an ipvlan network',
    {
      swarm: {
        services: [service('a', {}, on('lan'))],
        networks: [network('lan', '192.0.2.0/24', { Driver: 'ipvlan' })],
      },
    },
    'cannot accept the network lan: the driver ipvlan',
  ],
  [
    'a bridge network whose settings differ between the nodes',
    {
      swarm: {
        services: [service('a', {}, on('lan'))],
        networks: [
          network('lan', '', { Driver: 'bridge', IPAM: {}, ConfigFrom: { Network: 'own' } }),
        ],
      },
    },
    '--config-from own: only a macvlan',
  ],
  [
    'an unsupported mount',
    { swarm: { services: [service('a', volume('v', { Type: 'cluster' }))] } },
    'cannot accept the service a: --mount type=cluster',
  ],
  [
    'a spec that cannot be read',
    { swarm: { services: [service('a', {}, { Runtime: 'x' })] } },
    'cannot read the service a',
  ],
  [
    'a feature that no node has',
    {
      swarm: { services: [db] },
      skepRoutes: {
        'POST /skep/services/check': () => ({
          body: { Problems: [{ Unsupported: true, Message: 'no loki' }] },
        }),
      },
    },
    'no loki.',
  ],
  [
    'a port that is taken',
    {
      swarm: { services: [service('a', {}, {}, port({ PublishedPort: 80 }))] },
      skep: { services: [service('b', {}, {}, port({ PublishedPort: 80 }))] },
    },
    "port 80/tcp, which Skep's service b already uses",
  ],
  [
    'a secret on another node',
    { swarm: keyOn('old2') },
    String.raw`Run: ssh n2 docker exec -u 70:0 cold2 cat ''\''/run/secrets/it'\''\'\'''\''s'\''' | agent secret create key -`,
  ],
  [
    'a secret in an image without cat',
    {
      swarm: keyOn('old1'),
      swarmRoutes: { 'GET /exec/e/json': () => ({ body: { ExitCode: 126, Running: false } }) },
    },
    'agent secret create key /docker/containers/cold1/mounts/secrets/old-key',
  ],
  ['a secret without a task', { swarm: { ...keyOn('old1'), tasks: [] } }, 'no running task has it'],
  [
    'a secret that is a template',
    { swarm: keyOn('old1', { Templating: { Name: 'golang' } }) },
    'create --template-driver golang key FILE',
  ],
  [
    'a volume on several nodes that no task has used',
    { ...twoReplicas, swarm: { ...twoReplicas.swarm, tasks: [] } },
    'data of a exists on n1 and n2, and Skep cannot determine',
  ],
  [
    "replicas whose volumes a single replica's service mounts too",
    {
      ...twoReplicas,
      swarm: { ...twoReplicas.swarm, services: [replicated, service('b', volume('data'))] },
    },
    'data of a exists on n1 and n2, and Skep cannot determine',
  ],
  [
    'replicas with a volume on each node, and a manager that cannot place them',
    { ...twoReplicas, skep: { nodes: [node('new1'), node('new2', { Agent: '0.4.0' })] } },
    'needs Skep 0.5.0 on all managers',
  ],
  [
    'a volume on a node with the built-in runtime',
    {
      swarm: { services: [db], tasks: [task('shop_db', 'old2')] },
      skep: { nodes: [node('new1'), node('new2', { Engine: '0.5.0' })] },
      volumes: ['data@n2'],
    },
    'same Docker engine as Swarm on n2',
  ],
  [
    'a volume that Skep does not find',
    { swarm: { services: [db], tasks: [task('shop_db', 'old2')] }, volumes: ['data@n1'] },
    'does not find that volume',
  ],
  [
    'a volume on a machine that is down',
    {
      swarm: {
        nodes: [node('old1'), node('old3', { State: 'down' })],
        services: [db],
        tasks: [task('shop_db', 'old3', 'orphaned')],
      },
    },
    'volume data on n3, which is not a ready node',
  ],
  [
    'a role that would separate a task from its volume',
    {
      swarm: {
        services: [service('a', volume('data'), where('node.role==manager'))],
        tasks: [task('a', 'old2')],
      },
      skep: { nodes: [node('new1'), node('new2', { Spec: { Role: 'worker' } })] },
      volumes: ['data@n2'],
    },
    'on n2, where Skep cannot run it',
  ],
  [
    'constraints that no node satisfies',
    {
      swarm: {
        services: [service('a', {}, where('node.role==worker'))],
        tasks: [task('a', 'old2')],
      },
    },
    'No active node of Skep satisfies',
  ],
  [
    'a Swarm whose managers are workers of Skep',
    {
      swarm: { services: [db], nodes: [node('old1'), node('old2', { Spec: { Role: 'worker' } })] },
      skep: { nodes: [node('new1', { Spec: { Role: 'worker' } }), node('new2')] },
    },
    'agent node promote n1',
  ],
  [
    'a writer that Skep already runs',
    { swarm: { services: [db] }, skep: { services: [service('mine', volume('data'))] } },
    'second writer on the volume data',
  ],
  [
    'a volume that is named after an ID',
    { swarm: { services: [service('a', volume('v-{{.Node.ID}}'))] } },
    'contains an ID that is different in Skep',
  ],
]

for (const [what, site, message, args = []] of refusals) {
  t.test(`the import changes nothing if it meets ${what}`, async (t) => {
    const opened = await open(t, site)
    t.match(await opened.run(...args), { exitCode: 1, err: message })
    t.same(opened.writes(), [])
  })
}

const alone = (spec: Json, more: Site = {}, state = 'running'): Site => ({
  volumes: ['data@n2'],
  ...more,
  swarm: { services: [spec], tasks: [task('shop_x', 'old2', state)], ...more.swarm },
})
const x = (container: Json, task: Json = {}, spec: Json = {}): Json =>
  service('shop_x', container, task, spec)
const nfs = { type: 'nfs', device: ':/export' }
const limited = x({}, { RestartPolicy: { MaxAttempts: 3 } })

/** `held` services start when Swarm has removed them, and `stopped` ones do not. */
const starts: readonly (readonly [string, Site, 'running' | 'held' | 'stopped'])[] = [
  ['a local volume', alone(x(volume('data'))), 'held'],
  [
    'a fixed subnet',
    alone(x({}, on('lan')), { swarm: { networks: [network('lan', '192.0.2.0/24')] } }),
    'held',
  ],
  [
    'an automatic subnet',
    alone(x({}, on('auto')), { swarm: { networks: [network('auto')] } }),
    'running',
  ],
  [
    'a volume that is named after it',
    alone(x(volume('{{.Service.Name}}')), { volumes: ['shop_x@n2'] }),
    'held',
  ],
  ['a read-only bind mount', alone(x(bind('/srv/a', { ReadOnly: true }))), 'running'],
  ["Docker's socket", alone(x(bind('/var/run/docker.sock'))), 'running'],
  ['limited restarts, and nothing to wait for', alone(limited), 'running'],
  [
    'limited restarts beside a database',
    alone(limited, { swarm: { services: [limited, service('shop_y', volume('v'))] } }),
    'held',
  ],
  ['a writable bind mount', alone(x(bind('/srv/a'))), 'held'],
  [
    'a writable bind mount on every node',
    alone(x(bind('/srv/a'), {}, { Mode: { Global: {} } })),
    'held',
  ],
  [
    'an NFS volume',
    alone(x(volume('v', { VolumeOptions: { DriverConfig: { Options: nfs } } }))),
    'held',
  ],
  ['an external NFS volume', alone(x(volume('data')), { volumeOptions: nfs }), 'held'],
  [
    'a volume that binds a directory',
    alone(x(volume('data')), { volumeOptions: { o: 'bind', device: '/mnt/a' } }),
    'held',
  ],
  [
    'a volume of a plugin',
    alone(x(volume('v', { VolumeOptions: { DriverConfig: { Name: 'rexray' } } }))),
    'held',
  ],
  [
    'the network host',
    alone(x({}, on('host')), {
      swarmRoutes: { 'GET /networks/id-host': () => ({ body: network('host') }) },
    }),
    'held',
  ],
  [
    'a host port on the built-in runtime',
    alone(x({}, {}, port({ PublishMode: 'host', PublishedPort: 80 })), {
      skep: { nodes: [node('new1'), node('new2', { Engine: '0.5.0' })] },
    }),
    'held',
  ],
  ['a daily restart', alone(x({}, { RestartPolicy: { Delay: 86_400e9 } }), {}, 'complete'), 'held'],
  ['no restarts', alone(x({}, { RestartPolicy: { Condition: 'none' } })), 'held'],
  [
    'a finished task',
    alone(x({}, { RestartPolicy: { Condition: 'on-failure' } }), {}, 'complete'),
    'stopped',
  ],
  ['the mode of a job', alone(x({}, {}, { Mode: { ReplicatedJob: {} } })), 'stopped'],
  ['the mode of a global job', alone(x({}, {}, { Mode: { GlobalJob: {} } })), 'stopped'],
]

for (const [what, site, expected] of starts) {
  t.test(`a service with ${what} is imported ${expected}, and only once`, async (t) => {
    const opened = await open(t, site)
    const { exitCode, out, err } = await opened.run()
    t.same([exitCode, err], [0, ''])
    const isStopped = JSON.stringify(opened.stored.services[0]).includes('io.skep.stack.stopped')
    const isHeld = opened.stored.services[0]?.['hold'] === 'swarm1,shop_x=shop_x'
    t.equal(isHeld ? (isStopped ? 'stopped' : 'held') : 'running', expected)
    const count = opened.writes().length
    t.match(await opened.run(), { exitCode: 0, out: out.slice(out.indexOf('\nSwarm still')) })
    t.equal(opened.writes().length, count)
  })
}

t.test('--include starts a service, also after an earlier run has made it wait', async (t) => {
  for (const isSecondRun of [false, true]) {
    const opened = await open(t, alone(x(bind('/srv/a'))))
    if (isSecondRun) await opened.run()
    await opened.run('--include', 'shop_x')
    const path = isSecondRun ? '/services/shop_x/update' : '/services/create'
    t.match(opened.writes().at(-1), {
      path,
      body: { ...replicas(1), Labels: { 'skep.await-swarm': 'false' } },
    })
  }
})

t.test('a service waits for all services of Swarm that write to its volume', async (t) => {
  const services = [
    x(volume('data')),
    service('shop_y', volume('data')),
    service('shop_z', volume('own')),
  ]
  const opened = await open(t, alone(x({}), { swarm: { services } }))
  await opened.run()
  t.equal(opened.stored.services[0]?.['hold'], 'swarm1,shop_x=shop_x,shop_y=shop_y')
})

t.test('a service does not wait for a stack that stays in Swarm', async (t) => {
  const services = [x(bind('/srv/a')), service('other_y', bind('/srv/a'))]
  const opened = await open(t, alone(x({}), { swarm: { services } }))
  await opened.run('shop')
  t.equal(opened.stored.services[0]?.['hold'], 'swarm1,shop_x=shop_x')
})

t.test('a constraint is added only if the data could be on several nodes', async (t) => {
  const older = task('shop_x', 'old1', 'failed', { CreatedAt: '2025-01-01T00:00:00Z' })
  const rejected = task('shop_x', 'old1', 'rejected', { CreatedAt: '2027-01-01T00:00:00Z' })
  const history = { tasks: [older, rejected, task('shop_x', 'old2', 'failed')] }
  const both = ['data@n1', 'data@n2']
  const slots = { tasks: [task('shop_x', 'old2'), task('shop_x', 'old1', 'running', { Slot: 2 })] }
  const drained = { Spec: { Availability: 'drain' } }
  const three = (prefix: string): Lists => ({ nodes: [1, 2, 3].map((at) => node(prefix + at)) })
  const cases: readonly (readonly [Site, readonly string[] | undefined])[] = [
    [twoReplicas, undefined],
    [
      {
        swarm: { ...twoReplicas.swarm, ...three('old') },
        skep: { nodes: [node('new1'), node('new2'), node('new3', drained)] },
        volumes: [...both, 'data@n3'],
      },
      ['node.hostname!=n3'],
    ],
    [
      alone(x(volume('data')), {
        skep: { nodes: [node('new1', drained), node('new2')] },
        volumes: both,
      }),
      ['node.hostname==n2'],
    ],
    [
      { ...twoReplicas, swarm: { ...twoReplicas.swarm, ...three('old') }, skep: three('new') },
      ['node.hostname!=n3'],
    ],
    [alone(x(volume('data'), {}, replicas(2)), { volumes: both }), ['node.hostname==n2']],
    [alone(x(volume('data'))), undefined],
    [alone(x(volume('data')), { volumes: both, swarm: history }), ['node.hostname==n2']],
    [alone(x(bind('/srv/a'))), ['node.hostname==n2']],
    [alone(x(volume('data'), where('node.id == old2')), { volumes: both }), ['node.id==new2']],
    [alone(x(volume('data'), {}, { Mode: { Global: {} } }), { volumes: both }), undefined],
    [alone(x(volume('data'), {}, replicas(0)), { volumes: both, swarm: { tasks: [] } }), undefined],
    [
      alone(x(volume('v{{.Task.Slot}}'), {}, replicas(2)), {
        volumes: ['v1@n2', 'v2@n1'],
        swarm: slots,
      }),
      undefined,
    ],
  ]
  for (const [site, constraints] of cases) {
    const opened = await open(t, site)
    t.equal((await opened.run()).exitCode, 0)
    const { TaskTemplate } = (opened.writes()[0]?.body ?? {}) as {
      TaskTemplate: { Placement: Json }
    }
    t.same(TaskTemplate.Placement['Constraints'], constraints)
  }
})

t.test(
  'an interrupted import is completed by a second run, and neither changes the Swarm',
  async (t) => {
    const web = service(
      'shop_web',
      withKey,
      { ...on('auto', 'chosen'), ...where('node.labels.disk==ssd') },
      port({}),
    )
    const Ports = [{ Protocol: 'tcp', TargetPort: 80, PublishedPort: 30007 }]
    const chosen = { Network: { Spec: { IPAMOptions: { Configs: [{ Subnet: '10.0.9.0/24' }] } } } }
    const site = keyOn('old1')
    const nodes = [
      node('old1'),
      node('gone2', { State: 'down' }),
      node('old2', { Spec: { Labels: { disk: 'ssd' } } }),
    ]
    const networks = [
      network('auto'),
      network('chosen', '10.0.9.0/24'),
      network('ingress', '10.0.0.0/24', { Ingress: true }),
    ]
    const swarm = {
      ...site,
      nodes,
      networks,
      services: [{ ...web, Endpoint: { Ports } }, service('loose')],
      tasks: [{ ...site.tasks?.[0], NetworksAttachments: [chosen] }],
      configs: [{ ID: 'c', Spec: { Name: 'motd', Data: 'YQ==', Templating: { Name: 'golang' } } }],
    }
    const failing = {
      'POST /services/create': () => ({ status: 503, body: { message: 'no leader' } }),
    }
    const first = await open(t, { swarm, skep: { networks }, skepRoutes: failing })
    t.match(await first.run('--dry-run'), { exitCode: 0, out: 'Would create secret key\n' })
    t.same(first.writes(), [])
    t.match(first.requests.find(({ path }) => path.endsWith('/check'))?.body, {
      Services: [{ Name: 'loose' }, { TaskTemplate: where('node.id!=new1') }],
    })
    const interrupted = await first.run()
    t.match(interrupted, {
      exitCode: 1,
      err: /service loose: .*no leader\nThe import is incomplete/,
    })
    t.notMatch(interrupted.out, 'stack rm')
    t.match(
      first.writes().map(({ body }) => body),
      [
        { Labels: { disk: 'ssd' } },
        { Name: 'chosen', IPAM: { Config: [{ Subnet: '10.0.9.0/24' }] } },
        { Name: 'auto', IPAM: { Config: [{ Subnet: '10.56.0.0/24' }] } },
        { Name: 'motd', Data: 'YQ==', Templating: { Name: 'golang' } },
        { Name: 'key', Data: 'AP8K' },
      ],
    )
    t.notMatch(JSON.stringify(first.writes()[2]?.body), /10\.0\.1|vxlan/)
    t.same(
      first
        .swarmWrites()
        .slice(0, 2)
        .map(({ path, body }) => [path, body]),
      [
        [
          '/containers/cold1/exec',
          { Cmd: ['cat', "/run/secrets/it's"], User: '70:0', AttachStdout: true },
        ],
        ['/exec/e/start', {}],
      ],
    )
    const second = await open(t, { swarm, skep: first.stored })
    t.equal(
      (await second.run()).out,
      `Skep already has a secret named key, and keeps it without comparing the values.
shop_web starts when Swarm has removed shop_web.
Creating service loose
Creating service shop_web

Swarm still runs these services. To switch to Skep, run:
  docker service rm loose
  docker stack rm shop
  agent status
`,
    )
    t.match(second.writes()[1]?.body, {
      TaskTemplate: {
        ContainerSpec: { Secrets: [{ SecretID: 'new-key' }] },
        Networks: [{ Target: 'auto' }, { Target: 'chosen' }],
      },
      EndpointSpec: { Ports },
    })
    t.same(second.swarmWrites(), [])
  },
)

const image = (answer: ReturnType<Routes[string]>): Site => ({
  swarmRoutes: { 'GET /images/': () => answer },
})
const warnings: readonly (readonly [string, Site, string])[] = [
  [
    'an anonymous volume',
    alone(x(volume(''))),
    'keeps /data in an anonymous volume, whose DATA IS LOST',
  ],
  [
    'a VOLUME below a named volume',
    alone(
      x(volume('data')),
      image({ body: { Config: { Volumes: { '/data/': {}, '/data/db': {} } } } }),
    ),
    'keeps /data/db in an anonymous volume',
  ],
  [
    'an unknown image beside an anonymous volume',
    alone(x({}), { ...image({ status: 404 }), volumes: [`${'a'.repeat(64)}@n2`] }),
    'may have an anonymous volume',
  ],
  [
    'a private image',
    alone(x({ Image: 'reg.example/app:1' }), {
      skepRoutes: {
        'GET /distribution/': () => ({ status: 401, body: { message: 'unauthorized' } }),
      },
    }),
    'run agent login reg.example.',
  ],
  [
    'an unused secret',
    { swarm: { secrets: [{ Spec: { Name: 'old' } }] } },
    'The unused secret old is not copied.',
  ],
  [
    'a drained node',
    { swarm: { nodes: [node('old1', { Spec: { Availability: 'drain' } })] } },
    '--availability drain n1',
  ],
  [
    'a manager that has joined as a worker',
    { skep: { nodes: [node('new1'), node('new2', { Spec: { Role: 'worker' } })] } },
    'agent node promote n2',
  ],
  [
    'a paused update',
    { swarm: { services: [{ ...db, UpdateStatus: { State: 'paused' } }] } },
    'update of shop_db has not finished',
  ],
]

for (const [what, site, message] of warnings) {
  t.test(`the import warns about ${what}`, async (t) => {
    t.match(await (await open(t, site)).run(), { exitCode: 0, err: message })
  })
}

t.test('a socket that does not exist is not mistaken for the agent', async (t) => {
  const from = `unix://${scratchDirectory(t)}/none.sock`
  t.match(await (await open(t, {})).run('--from', from), {
    exitCode: 1,
    err: /none\.sock cannot be reached .*: use --from/,
  })
})

t.test('a bridge network of the Swarm becomes a network of the cluster', async (t) => {
  const more = { Driver: 'bridge', IPAM: { Driver: '', Config: null }, Options: null }
  const swarm = { services: [service('a', {}, on('shop'))], networks: [network('shop', '', more)] }
  const { run, stored } = await open(t, { swarm })
  t.has(await run(), { exitCode: 0 })
  t.has(stored.networks, [{ Name: 'shop', Driver: 'bridge', Scope: 'swarm' }])
})

t.test('a service is removed before another stack whose network it uses', async (t) => {
  const networks = [network('edge_net', '10.0.1.0/24', { Labels: inStack('edge') })]
  const services = ['edge_proxy', 'shop_web'].map((name) => service(name, {}, on('edge_net')))
  const { out } = await (await open(t, { swarm: { services: [...services, db], networks } })).run()
  t.match(out, 'run:\n  docker service rm shop_web\n  docker stack rm edge shop\n')
})

t.test('the import names the settings that a user has chosen only in Swarm', async (t) => {
  const info = (Spec: Json, more: Json = {}): Routes => ({
    'GET /info': () => ({
      body: { ...more, Swarm: { ControlAvailable: true, Cluster: { Spec } } },
    }),
  })
  const shared = { Raft: { KeepOldSnapshots: 2 } }
  const Options = { 'com.docker.network.driver.mtu': '1400' }
  const opened = await open(t, {
    swarm: { networks: [network('ingress', '10.0.0.0/24', { Ingress: true, Options })] },
    swarmRoutes: info({
      ...shared,
      EncryptionConfig: { AutoLockManagers: true },
      Orchestration: { TaskHistoryRetentionLimit: 0 },
      Dispatcher: { HeartbeatPeriod: 5e9 },
      CAConfig: { NodeCertExpiry: 86_400e9 },
      TaskDefaults: { LogDriver: { Name: 'splunk', Options: { 'splunk-token': 'horse' } } },
    }),
    skepRoutes: info({ ...shared, Dispatcher: { HeartbeatPeriod: 1e9 } }, { Agent: {} }),
  })
  const { exitCode, err } = await opened.run('--dry-run')
  t.equal(exitCode, 0)
  t.match(err.trim().split('\n'), [
    /AutoLockManagers=true is not imported.* "agent swarm update --autolock"/,
    '--task-history-limit 0"',
    '--cert-expiry 24h0m0s"',
    'LogDriver is not imported',
    'Ingress is not imported',
  ])
  t.notMatch(err, 'horse')
})
