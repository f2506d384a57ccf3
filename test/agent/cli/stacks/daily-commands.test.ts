// Tests how the daily commands choose their stack, services and volumes, and the rare endings of a
// one-off command. test/e2e/services/daily-commands.test.ts runs them with real containers.

import { hostname } from 'node:os'
import t, { type Test } from 'tap'
import { encodeFrame } from '../../../../agent/base/log-frames.ts'
import type { CommandContext } from '../../../../agent/cli/command.ts'
import { askToStop, localCommands } from '../../../../agent/local/local-commands.ts'
import { type Routes, startApiServer } from '../support/api-server.ts'
import { type MemoryOptions, run } from '../support/memory-io.ts'

const namespace = 'com.docker.stack.namespace'
const project = { 'compose.yaml': 'name: shop\nservices: {web: {image: a}, db: {image: a}}' }

function service(name: string, { labels = {}, mounts = [], tty = false, image = 'a' } = {}) {
  const stack = name.includes('_') ? { [namespace]: name.split('_')[0] } : {}
  const TaskTemplate = { ContainerSpec: { Image: image, Mounts: mounts, TTY: tty } }
  const Mode = { Replicated: { Replicas: 2 } }
  return { ID: name, Spec: { Name: name, Labels: { ...stack, ...labels }, TaskTemplate, Mode } }
}

const shop = [service('shop_db'), service('shop_web', { labels: { 'skep.depends-on': 'shop_db' } })]

/** Starts a manager with these services. Its `cli` also returns the requests that change something. */
async function open(
  t: Test,
  { services = shop, origin = `${hostname()}:/home/me`, routes = {} as Routes } = {},
) {
  const server = await startApiServer({
    ...routes,
    'GET /skep/stacks/shop/history': () =>
      origin === '' ? { status: 404 } : { body: { Revisions: [{ Origin: origin }] } },
    'GET /skep/sources': () => ({ body: [] }),
    'GET /services/': ({ path }) => {
      const found = services.find(({ ID }) => path === `/services/${ID}`)
      return found ? { body: found } : { status: 404, body: { message: 'not found' } }
    },
    'GET /services': ({ query }) => {
      const wanted = Object.keys(JSON.parse(query.get('filters') ?? '{}').label ?? {})
      const has = (labels: object) =>
        wanted.every((each) =>
          Object.entries(labels).some((pair) => [pair[0], pair.join('=')].includes(each)),
        )
      return { body: services.filter(({ Spec }) => has(Spec.Labels)) }
    },
    'GET /tasks/web': () => ({ status: 404 }),
    'GET /containers/web/': () => ({ status: 404 }),
    'GET /': () => ({ body: [] }),
    'POST /': () => ({ body: { ID: 'job' } }),
    'DELETE /': () => ({}),
  })
  t.teardown(server.close)
  return async (line: string, options: MemoryOptions = { files: project }) => {
    const from = server.requests.length
    const result = await run(['-H', server.host, ...line.split(' ')], options)
    const sent = server.requests.slice(from).filter(({ method }) => method !== 'GET')
    return {
      ...result,
      changes: sent.map(({ path }) => path.replace(/^\/services\/|\/update$/g, '')),
    }
  }
}

t.test('in a project, commands find the stack and accept short service names', async (t) => {
  const cli = await open(t, { services: [...shop, service('db')] })
  for (const [line, changes] of [
    ['stack down --remove-orphans', ['shop_web', 'shop_db']],
    ['stack stop', ['shop_web', 'shop_db']],
    ['stack stop db', ['shop_db']],
    ['stack stop shop db', ['shop_db']],
    ['service scale -d web=3', ['shop_web']],
    ['service rm web db', ['shop_web', 'db']],
  ]) {
    t.hasStrict(await cli(line), { exitCode: 0, err: '', changes }, line)
  }
  t.match(await cli('stack rm', {}), { exitCode: 1, err: 'no stack name given' })
  t.match(await cli('stack rm -c a.yml', { files: { 'a.yml': project['compose.yaml'] } }), {
    exitCode: 0,
  })
  t.match(await cli('stack stop cache'), { exitCode: 1, err: 'cache is neither a deployed stack' })
  t.match(await cli('service rm db', { files: { 'compose.yaml': '{' } }), { exitCode: 0 })
})

t.test('stack ls names a stack only if all its services are stopped', async (t) => {
  const marked = service('shop_db', { labels: { 'io.skep.stack.stopped': '2' } })
  const empty = ({ ID, Spec }) => ({ ID, Spec: { ...Spec, Mode: { Replicated: { Replicas: 0 } } } })
  const noteFor = async (...services) => (await (await open(t, { services }))('stack ls')).err
  const note = 'Stack shop is stopped. To start it, run "agent stack start shop".\n'
  t.equal(await noteFor(empty(marked), empty(service('shop_web'))), note)
  t.equal(await noteFor(empty(marked), service('shop_web')), '')
  t.equal(await noteFor(marked), '', 'the service was scaled up after the stop')
  t.equal(await noteFor(empty(service('shop_web'))), '')
})

t.test('a lone number is a revision of the project', async (t) => {
  const cli = await open(t, { routes: { 'POST /skep/stacks/': () => ({ status: 409 }) } })
  t.strictSame((await cli('stack rollback 3')).changes, ['/skep/stacks/shop/rollback'])
})

t.test('a guessed name never changes the stack of another project', async (t) => {
  const services = [...shop, service('shop_blog')]
  const cli = await open(t, { services, origin: `${hostname()}:/srv/shop` })
  for (const line of [
    'stack rm',
    'stack stop',
    'stack restart web',
    'stack rollback',
    'stack run web',
    'service rm web',
    'exec web sh',
    'stack exec web sh',
  ]) {
    const { exitCode, err, changes } = await cli(line)
    t.strictSame([exitCode, changes], [1, []], line)
    t.match(err, /deployed from \S+:\/srv\/shop, and not from \/home\/me .* give its name/)
  }
  t.match(await cli('stack services'), {
    exitCode: 0,
    err: 'WARNING: Stack shop was deployed from',
  })
  t.equal((await cli('stack rm shop')).changes.length, 3)
})

t.test('another checkout of the same project may change the stack', async (t) => {
  const cli = await open(t, { origin: 'laptop:/srv/shop' })
  t.match(await cli('stack stop web'), { exitCode: 0, changes: ['shop_web'] })
})

t.test(
  'a stack without revisions is named before it changes, and must fit the files',
  async (t) => {
    const cli = await open(t, { origin: '' })
    t.match(await cli('stack stop'), { exitCode: 0, err: 'Using stack shop, named by the project' })
    const files = { 'compose.yaml': 'name: shop\nservices: {blog: {image: a}}' }
    t.match(await cli('stack rm', { files }), { exitCode: 1, err: 'has none of the services' })
  },
)

t.test('a word that names both a stack and a service of the project is refused', async (t) => {
  const cli = await open(t, { services: [...shop, service('db_main')] })
  const { err, changes } = await cli('stack stop db')
  t.match(err, '"agent stack stop -p db" for the stack, or "agent stack stop -p shop db"')
  t.strictSame([changes, (await cli('stack stop -p db')).changes], [[], ['db_main']])
})

t.test('stack rm --volumes reports that a deploy key may not delete volumes', async (t) => {
  const own = { Labels: { [namespace]: 'shop' } }
  const mounts = [{ Type: 'volume', Source: 'shop_data', Target: '/d', VolumeOptions: own }]
  const routes = {
    'GET /skep/volumes/': () => ({ status: 403 }),
    'GET /skep/volumes': () => ({ body: { Volumes: [{ Name: 'shop_data', ...own }] } }),
  }
  const cli = await open(t, { services: [service('shop_db', { mounts })], routes })
  const { err, changes } = await cli('stack rm --volumes --force shop')
  t.match(err, /^nothing was removed, because only the role admin may delete volumes/)
  t.strictSame(changes, [])
})

t.test('stack rm --volumes deletes only the volumes that belong to the stack alone', async (t) => {
  const own = { Labels: { [namespace]: 'shop' } }
  const mount = (Source: string, VolumeOptions?: object) => ({
    Type: 'volume',
    Source,
    Target: '/d',
    VolumeOptions,
  })
  const mounts = [
    ...['shop_data', 'shop_shared', 'theirs', 'shop_{{.Task.Slot}}'].map((name) =>
      mount(name, own),
    ),
    ...['media', 'shop_db.d.{{.Task.Slot}}'].map((name) => mount(name)),
  ]
  const volume = (Name: string, stack?: string, rest = {}) => ({
    Name,
    Labels: stack && { [namespace]: stack },
    Node: { Hostname: 'n1' },
    ...rest,
  })
  const Volumes = [
    ...['shop_data', 'shop_shared', 'media', 'shop_1', 'old'].map((name) => volume(name, 'shop')),
    ...['shop_db.d.1', 'shop_data_before-2026', '/srv/data'].map((name) => volume(name)),
    volume('theirs', 'blog'),
    volume('shop_data', undefined, {
      Role: 'copy',
      State: 'unreachable',
      Node: { Hostname: 'n2' },
    }),
    volume('shop_data_diverged', undefined, { Role: 'set-aside' }),
  ]
  const cli = await open(t, {
    services: [
      service('shop_db', { mounts }),
      service('other', { mounts: [mount('shop_shared')] }),
    ],
    routes: { 'GET /skep/volumes': () => ({ body: { Volumes } }) },
  })
  const refused = await cli('stack down -v shop', {})
  t.strictSame([refused.exitCode, refused.changes], [1, []])
  t.strictSame(refused.err.split('\n'), [
    'Keeping volume shop_shared: service other uses it',
    'Keeping volume media: it is external',
    'Keeping volume old: the stack no longer declares it; to delete its data, run "agent volume rm old"',
    'Keeping volume theirs: stack blog created it',
    'Keeping volume shop_data on n2: the node is unreachable, and sets this copy aside when it returns',
    'Keeping volume shop_data_diverged on n1: it was set aside; to delete its data, run "agent volume discard shop_data_diverged"',
    'This removes stack shop and DELETES THE DATA in these volumes. Backups are kept.',
    '  shop_1 on n1',
    '  shop_data on n1, n2 (copy)',
    '  shop_db.d.1 on n1',
    'Nothing was removed, because there is no terminal on which to confirm this. To confirm it, add --force.',
    '',
  ])
  t.strictSame((await cli('stack rm -v shop', { isTty: true, input: 'n\n' })).changes, [])
  t.strictSame((await cli('stack rm -v shop', { isTty: true, input: 'y\n' })).changes, [
    'shop_db',
    ...['shop_1', 'shop_data', 'shop_db.d.1'].map((name) => `/skep/volumes/${name}`),
  ])
  Volumes.push(volume('shop_data', 'shop', { State: 'unreachable' }))
  const early = await cli('stack rm -v --force shop', {})
  t.strictSame([early.exitCode, early.changes], [1, []], 'an unreachable volume stops everything')
})

t.test('stack logs merges the lines of all services by time, also from a terminal', async (t) => {
  const head = (second: number): string =>
    `2026-01-01T00:00:0${second}.000000000Z com.docker.swarm.node.id=n,com.docker.swarm.service.id=s,com.docker.swarm.task.id=t${second % 2} `
  const frames = [1, 3].map((second) =>
    encodeFrame('stdout', Buffer.from(`${head(second)}é${second}\n`)),
  )
  const cli = await open(t, {
    services: [service('shop_db'), service('shop_web', { tty: true })],
    routes: {
      'GET /services/shop_db/logs': () => ({ body: Buffer.concat(frames) }),
      'GET /services/shop_web/logs': () => ({
        body: Buffer.from(`${head(2)}a${head(2)}b\r\n${head(4)}c`),
      }),
      'GET /tasks/': () => ({ body: { Slot: 1 } }),
    },
  })
  t.equal((await cli('stack logs -n 5')).out, 'db.1  | é1\nweb.1 | ab\ndb.1  | é3\nweb.1 | c\n')
  t.equal((await cli('stack logs --no-log-prefix db')).out, 'é1\né3\n')
})

t.test('a one-off job is removed after any ending, but not after a lost connection', async (t) => {
  const ContainerStatus = { ContainerID: 'c', ExitCode: 0 }
  let Status: object | undefined
  const cli = await open(t, {
    routes: {
      'GET /tasks/job/logs': () => ({}),
      'GET /tasks': ({ query }) => {
        if (!query.get('filters')?.includes('"job"')) return { body: [] }
        return Status ? { body: [{ ID: 'job', Status }] } : { status: 503 }
      },
    },
  })
  for (const [status, err, changes] of [
    [
      { State: 'pending', Err: 'no suitable node (n1 is drained)' },
      'cannot start: no suitable node',
      ['create', 'job'],
    ],
    [
      { State: 'pending', Err: 'waits for you to choose a node: n1 and n2 each have a volume' },
      'cannot start: waits for you to choose a node',
      ['create', 'job'],
    ],
    [
      { State: 'orphaned', Message: 'node lost', ContainerStatus },
      'is not repeated: node lost',
      ['create', 'job'],
    ],
    [undefined, 'continues. "agent service logs', ['create']],
  ]) {
    Status = status
    const result = await cli('service run shop_web migrate', {})
    t.strictSame([result.exitCode, result.changes], [125, changes])
    t.match(result.err, err)
  }
})

t.test('input that cannot reach a one-off command is refused before the job exists', async (t) => {
  const cli = await open(t, { routes: { 'GET /containers/json': () => ({ status: 403 }) } })
  for (const [line, options, err] of [
    ['service run -T shop_db psql', { input: 'select 1' }, 'agent exec -i'],
    ['service run -i shop_db psql', {}, 'agent exec -i'],
    ['service run -it shop_db psql', { isTty: true }, 'only an administrator'],
  ]) {
    const result = await cli(line, options)
    t.strictSame([result.exitCode, result.changes], [1, []], line)
    t.match(result.err, err)
  }
})

t.test('a one-off command does not silently start a second server', async (t) => {
  const mounts = [{ Type: 'volume', Source: 'data', Target: '/var/lib/postgresql/data' }]
  const services = [service('db', { mounts, image: 'postgres:17' }), service('app', { mounts })]
  let State = 'running'
  const routes = { 'GET /tasks': () => ({ body: [{ Slot: 1, NodeID: 'n', Status: { State } }] }) }
  const cli = await open(t, { services, routes })
  const second = /second server on volume data/
  for (const [words, changes, err] of [
    ['db', [], second],
    ['db postgres -c port=1', [], second],
    ['db postgres --version', ['create'], /^$/],
    ['db psql', ['create'], /^$/],
    ['app', ['create'], second],
    ['app migrate', ['create'], /^$/],
  ] as const) {
    const result = await cli(`service run -d ${words}`, {})
    t.strictSame(result.changes, changes, words)
    t.match(result.err, err)
  }
  State = 'shutdown'
  t.hasStrict(await cli('service run -d db', {}), { exitCode: 0, err: '' })
})

t.test('a rebalancing names the bind mounts that stay behind', async (t) => {
  const mounts = [{ Type: 'bind', Source: '/srv/a', Target: '/a' }]
  const cli = await open(t, { services: [service('files', { mounts }), service('web')] })
  t.match((await cli('service rebalance files', {})).err, 'without their data in /srv/a')
  t.hasStrict(await cli('service rebalance web', {}), { exitCode: 0, err: '' })
})

t.test('stack ps takes services, but a stack of the same name comes first', async (t) => {
  const services = [...shop, service('db_main')]
  const list: Routes[string] = ({ query }) => ({
    body: services
      .filter(({ Spec }) => query.get('filters')?.includes(`=${Spec.Labels[namespace]}"`))
      .map(({ ID }) => ({ ID, ServiceID: ID, Slot: 1 })),
  })
  const cli = await open(t, { services, routes: { 'GET /tasks': list } })
  for (const [words, out] of [
    ['', 'shop_db\nshop_web\n'],
    [' web', 'shop_web\n'],
    [' shop db', 'shop_db\n'],
    [' -p shop db', 'shop_db\n'],
    [' db', 'db_main\n'],
  ])
    t.hasStrict(await cli(`stack ps -q${words}`), { exitCode: 0, out }, words)
  t.match(await cli('stack ps shop cache'), { exitCode: 1, err: 'shop has no service cache' })
  t.match(await cli('stack ps wbe'), {
    exitCode: 1,
    err: /^nothing found in stack: wbe\nStack shop has no deployed service of that name/,
  })
  t.equal((await cli('stack ps wbe', {})).err, 'nothing found in stack: wbe\n')
})

t.test("the volume commands accept the keys of the project's volumes", async (t) => {
  const volumes = '{data: , own: , named: {name: other}, outer: {external: true}}'
  const files = { 'compose.yaml': `${project['compose.yaml']}\nvolumes: ${volumes}` }
  const sources: unknown[] = []
  const routes: Routes = {
    'GET /skep/volumes': () => ({ body: { Volumes: [{ Name: 'own' }, { Name: 'shop_own' }] } }),
    'POST /skep/volumes/': ({ query }) => ({
      body: { Message: `${sources.push(query.get('from'))}` },
    }),
  }
  const cli = await open(t, { routes })
  const changed = async (line: string, options: MemoryOptions = {}) =>
    (await cli(`volume ${line}`, { files, ...options })).changes.map((path) => path.split('/')[3])
  t.strictSame(await changed('accept data own named outer x'), [
    'shop_data',
    'own',
    'other',
    'outer',
    'x',
  ])
  t.strictSame(await changed('restore --from data named'), ['other'])
  t.equal(sources.at(-1), 'shop_data')
  t.strictSame(await changed('rm -f data'), ['data'], 'a script deletes only what it names')
  t.match(
    (await cli('volume rm data', { files })).err,
    /takes data literally.*full name: shop_data/,
  )
  t.strictSame(await changed('rm data', { isTty: true, input: 'n' }), [])
  t.strictSame(await changed('rm data', { isTty: true, input: 'y' }), ['shop_data'])
  const foreign = await open(t, { routes, origin: 'elsewhere:/srv/blog' })
  const blog = { 'compose.yaml': `name: shop\nservices: {blog: {image: a}}\nvolumes: ${volumes}` }
  t.match(await foreign('volume restore data', { files: blog }), {
    exitCode: 1,
    err: /another project.*"shop_data"/,
    changes: { length: 0 },
  })
})

t.test('agent stop asks first only on a terminal in the directory of a project', async (t) => {
  // The rest of the command would act on the machine that runs this test.
  const asking = localCommands.map((row) => ({
    ...row,
    run: (call: CommandContext) => askToStop(call).then(() => 0),
  }))
  const typed = { files: project, isTty: true }
  t.match(await run(['stop'], { ...typed, input: 'n' }, asking), {
    exitCode: 1,
    out: /ALL containers .*"agent stack stop"/,
    err: 'the agent was not stopped',
  })
  t.equal((await run(['stop'], { ...typed, input: 'y' }, asking)).exitCode, 0)
  for (const [line, options] of [
    ['stop', { files: project }],
    ['stop', { isTty: true }],
    ['stop -y', typed],
  ] as const)
    t.strictSame(await run(line.split(' '), options, asking), { exitCode: 0, out: '', err: '' })
})

t.test('the lists of a stack reveal unhealthy tasks, and an image that no task runs', async (t) => {
  const task = (ServiceID: string, Image: string, Message: string) => ({
    ID: ServiceID,
    ServiceID,
    Slot: 1,
    DesiredState: 'running',
    Spec: { ContainerSpec: { Image } },
    Status: { State: 'running', Message, Timestamp: '2026-11-22T16:00:00Z' },
  })
  const body = [task('shop_db', 'a', 'started (unhealthy)'), task('shop_web', 'old:1', 'started')]
  const services = shop.map((each) => ({ ...each, UpdateStatus: { State: 'paused' } }))
  const cli = await open(t, {
    services,
    routes: { 'GET /tasks': () => ({ body }), 'GET /skep/hosts': () => ({ status: 404 }) },
  })
  for (const line of ['stack services', 'service ls']) {
    t.match(
      (await cli(line)).err,
      /^shop_db: 1 of 1 running task is unhealthy\.\nshop_web: 1 of 1 running task uses old:1 instead of a\S*\.\n$/,
    )
    t.equal((await cli(`${line} --format {{.Image}}`)).err, '')
  }
  t.match((await cli('stack ps shop', { isTty: true })).out, /shop_db.* ago \(unhealthy\)/)
  t.notMatch((await cli('stack ps shop')).out, 'unhealthy', 'a script gets the columns of Docker')
})

t.test(
  "a removed stack's data is guarded against a namesake, but not against a checkout",
  async (t) => {
    const left = (Services: object): Routes => ({
      'GET /skep/stacks/shop/rules': () => ({ body: { Origin: 'laptop:/srv/shop', Services } }),
    })
    const other = await open(t, { services: [], routes: left({ shop_db: 'a', shop_blog: 'a' }) })
    t.match(await other('stack down -v --force'), {
      exitCode: 1,
      err: /still has data, and was deployed from laptop:\/srv\/shop.*"agent stack \w+ shop"/,
      changes: { length: 0 },
    })
    const same = await open(t, { services: [], routes: left({ shop_db: 'a', shop_web: 'a' }) })
    t.match(await same('stack down -v --force'), { exitCode: 0 })
  },
)

t.test(
  'the services of included files decide whether a checkout is the same project',
  async (t) => {
    const cli = await open(t, { origin: 'laptop:/srv/shop' })
    const including = (text: string): MemoryOptions => {
      const main = 'name: shop\ninclude: [more.yaml]\nservices: {web: {image: a}}'
      return {
        files: { 'compose.yaml': main, '/home/me/compose.yaml': main, '/home/me/more.yaml': text },
      }
    }
    t.match(await cli('stack stop', including('services: {db: {image: a}}')), { exitCode: 0 })
    t.match(await cli('stack stop', including('services: {blog: {image: a}}')), {
      exitCode: 1,
      err: 'it has no service shop_blog',
    })
  },
)

t.test('stack stop warns about a running job', async (t) => {
  const job = service('shop_job')
  const tasks = [{ ID: 't', ServiceID: job.ID, Status: { State: 'running' } }]
  const cli = await open(t, {
    services: [{ ...job, Spec: { ...job.Spec, Mode: { ReplicatedJob: {} } } }],
    routes: { 'GET /tasks': () => ({ body: tasks.splice(0) }) },
  })
  t.match(await cli('stack stop'), { exitCode: 0, err: /^WARNING: Job shop_job is still running/ })
})

t.test('a restart names the services whose tags can move', async (t) => {
  const services = [
    service('shop_web'),
    service('shop_db', { image: `a@sha256:${'0'.repeat(64)}` }),
    service('shop_own', { labels: { 'skep.pull': 'missing' } }),
  ]
  const cli = await open(t, { services, routes: { 'POST /services/': () => ({ status: 500 }) } })
  t.match((await cli('stack restart')).err, /pulls the images of shop_web again/)
})

t.test('a one-off command shows the warnings about its image, and no others', async (t) => {
  const body = { ID: 'job', Warnings: ['It is a second writer.'], ImageWarnings: ['It keeps 17.'] }
  const cli = await open(t, { routes: { 'POST /services/create': () => ({ body }) } })
  t.hasStrict(await cli('service run -d shop_web', {}), {
    exitCode: 0,
    err: 'WARNING: It keeps 17.\n',
  })
})
