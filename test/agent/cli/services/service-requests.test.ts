// Compares the requests for every flag of `service create` and `service update` with requests
// recorded from Docker CLI 28 (fixtures/service-requests.json).

import { readFileSync } from 'node:fs'
import t from 'tap'
import { parseServiceSpec } from '../../../../core/spec/service-json.ts'
import { type Routes, startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

interface Recorded {
  readonly args: readonly string[]
  readonly path: string
  readonly body: unknown
}

const file = new URL('../fixtures/service-requests.json', import.meta.url)
const recorded: { readonly service: unknown; readonly requests: readonly Recorded[] } = JSON.parse(
  readFileSync(file, 'utf8'),
)

/** The routes of a fake manager. The ID of each object is its name followed by "-id". */
const routes: Routes = {
  'POST /services/create': () => ({ status: 201, body: { ID: 'newid' } }),
  'POST /services/': () => ({ body: {} }),
  'GET /services/': () => ({ body: recorded.service }),
  'GET /networks/': ({ path }) => ({ body: { Id: `${path.split('/')[2]}-id` } }),
  'GET /secrets': ({ query }) => ({ body: named(query) }),
  'GET /configs': ({ query }) => ({ body: named(query) }),
}

function named(query: URLSearchParams): unknown {
  const filters: { readonly name?: Readonly<Record<string, boolean>> } = JSON.parse(
    query.get('filters') ?? '{}',
  )
  return Object.keys(filters.name ?? {}).map((name) => ({ ID: `${name}-id`, Spec: { Name: name } }))
}

/**
 * Sorts the lists in a request body that Docker builds from Go maps, because their order is random.
 */
function ordered(body: unknown): unknown {
  return JSON.parse(JSON.stringify(body), (key, value) =>
    ['Env', 'Secrets', 'Configs', 'Ports', 'GenericResources'].includes(key) && Array.isArray(value)
      ? value.map(sortedText).toSorted()
      : value,
  )
}

function sortedText(value: unknown): string {
  const isObject = typeof value === 'object' && value !== null
  return JSON.stringify(isObject ? Object.entries(value).toSorted() : value)
}

t.test('each command line produces the same request as in Docker', async (t) => {
  const server = await startApiServer(routes)
  t.teardown(server.close)
  for (const { args, path, body } of recorded.requests) {
    const seen = server.requests.length
    const result = await run(['-H', server.host, ...args], { env: { EMPTY: '1' } })
    const name = args.slice(1).join(' ')
    t.equal(result.exitCode, 0, `${name}: ${result.err}`)
    const sent = server.requests.slice(seen).find((request) => request.method === 'POST')
    const query = sent?.query.toString() ?? ''
    t.equal(`${sent?.path}${query === '' ? '' : `?${query}`}`, path, name)
    t.strictSame(ordered(sent?.body), ordered(body), name)
  }
})

t.test('update honours --health-start-interval, which docker 28 drops', async (t) => {
  const server = await startApiServer(routes)
  t.teardown(server.close)
  const args = ['service', 'update', '-d', '--health-start-interval', '3s', 'web']
  t.equal((await run(['-H', server.host, ...args])).exitCode, 0)
  const body = JSON.stringify(server.requests.findLast(({ method }) => method === 'POST')?.body)
  t.match(body, '"StartInterval":3000000000')
})

t.test('services support --shm-size, which Docker offers only for containers', async (t) => {
  const container = { ShmSize: 64 * 1024 * 1024 }
  const Spec = { Name: 'web', TaskTemplate: { ContainerSpec: container } }
  const server = await startApiServer({ ...routes, 'GET /services/': () => ({ body: { Spec } }) })
  t.teardown(server.close)
  const sizeAfter = async (...args: readonly string[]): Promise<unknown> => {
    t.equal((await run(['-H', server.host, 'service', ...args])).exitCode, 0)
    const body = server.requests.findLast(({ method }) => method === 'POST')?.body as typeof Spec
    return body.TaskTemplate.ContainerSpec.ShmSize
  }
  t.equal(await sizeAfter('create', '-d', 'web'), undefined)
  t.equal(await sizeAfter('create', '-d', '--shm-size', '1g', 'web'), 1024 ** 3)
  t.equal(await sizeAfter('update', '-d', '--shm-size', '128m', 'web'), 128 * 1024 * 1024)
  t.equal(
    await sizeAfter('update', '-d', '--shm-size', '0', 'web'),
    0,
    'a size of 0 restores the default',
  )
  t.equal(await sizeAfter('update', '-d', '--force', 'web'), container.ShmSize)
  const { out } = await run(['-H', server.host, 'service', 'inspect', '--pretty', 'web'])
  t.match(out, /\n ShmSize:\t64MiB\n/)
})

t.test(
  'an image found in a registry is pinned by digest and restricted to its platforms',
  async (t) => {
    const server = await startApiServer({
      ...routes,
      'GET /distribution/': () => ({
        body: {
          Descriptor: { digest: `sha256:${'a'.repeat(64)}` },
          Platforms: [
            { architecture: 'amd64', os: 'linux' },
            { architecture: 'arm', os: 'linux', variant: 'v7' },
            { architecture: 'arm', os: 'linux', variant: 'v6' },
            { architecture: 'unknown', os: 'unknown' },
          ],
        },
      }),
    })
    t.teardown(server.close)
    await run(['-H', server.host, 'service', 'create', '-d', 'docker.io/library/web'])
    const body: unknown = server.requests.at(-1)?.body
    t.match(body, {
      TaskTemplate: {
        ContainerSpec: { Image: `web:latest@sha256:${'a'.repeat(64)}` },
        Placement: { Platforms: [{ Architecture: 'amd64', OS: 'linux' }, { OS: 'linux' }] },
      },
    })
  },
)

t.test('contradictory flags are rejected before any change is sent', async (t) => {
  const server = await startApiServer(routes)
  t.teardown(server.close)
  const create = ['service', 'create']
  const cases: readonly (readonly [readonly string[], string])[] = [
    [
      [...create, '--mode', 'global', '--replicas', '2', 'i'],
      'replicas can only be used with replicated or replicated-job mode',
    ],
    [[...create, '--mode', 'odd', 'i'], 'Unknown mode: odd, only replicated and global supported'],
    [
      [...create, '--mode', 'global-job', '--update-delay', '1s', 'i'],
      'update and rollback configuration is not supported for jobs',
    ],
    [
      [...create, '--no-healthcheck', '--health-cmd', 'x', 'i'],
      '--no-healthcheck conflicts with --health-* options',
    ],
    [
      ['service', 'update', '--rollback', '--image', 'x', 'web'],
      'other flags may not be combined with --rollback',
    ],
    [
      ['service', 'update', '--generic-resource-rm', 'nope', 'web'],
      'could not find generic-resource `nope` to remove it',
    ],
    [
      [...create, '--secret', 'a', '--secret', 'a', 'i'],
      'duplicate secret target for a not allowed',
    ],
  ]
  for (const [args, message] of cases) {
    const { exitCode, err } = await run(['-H', server.host, ...args])
    t.equal(err, `${message}\n`)
    t.equal(exitCode, 1)
  }
  t.notOk(server.requests.some((request) => request.method === 'POST'))
})

t.test('a secret can be removed by name, ID or ID prefix', async (t) => {
  const reference = { SecretID: 'k2xw7id', SecretName: 'old', File: { Name: 'key' } }
  const ContainerSpec = { Image: 'web', Secrets: [reference] }
  const service = { ID: 'w', Version: { Index: 1 }, Spec: { TaskTemplate: { ContainerSpec } } }
  const server = await startApiServer({ ...routes, 'GET /services/': () => ({ body: service }) })
  t.teardown(server.close)
  for (const [typed, left] of [
    ['old', 0],
    ['k2xw7id', 0],
    ['k2x', 0],
    ['other', 1],
  ] as const) {
    const args = ['service', 'update', '-d', '--secret-rm', typed, 'web']
    t.equal((await run(['-H', server.host, ...args])).exitCode, 0)
    const sent = server.requests.at(-1)?.body as { TaskTemplate: typeof service.Spec.TaskTemplate }
    t.equal(sent.TaskTemplate.ContainerSpec.Secrets?.length ?? 0, left, typed)
  }
})

t.test(
  'the last network can be removed from a spec that uses the deprecated Networks field',
  async (t) => {
    const Networks = [{ Target: 'back-id' }]
    for (const task of [{ Networks }, {}]) {
      const Spec = { Networks, TaskTemplate: { ContainerSpec: { Image: 'web' }, ...task } }
      const server = await startApiServer({
        ...routes,
        'GET /services/': () => ({ body: { Spec } }),
      })
      t.teardown(server.close)
      const countAfter = async (...flags: readonly string[]): Promise<number> => {
        await run(['-H', server.host, 'service', 'update', '-d', ...flags, 'web'])
        return parseServiceSpec(server.requests.at(-1)?.body).task.networks.length
      }
      t.equal(await countAfter('--network-rm', 'back'), 0)
      t.equal(await countAfter('--network-add', 'front'), 2)
    }
  },
)

t.test('--log-opt without --log-driver succeeds with a warning', async (t) => {
  const server = await startApiServer(routes)
  t.teardown(server.close)
  for (const command of ['create', 'update']) {
    const start = ['-H', server.host, 'service', command, '-d', '--no-resolve-image']
    const ignored = await run([...start, '--log-opt', 'max-size=1m', 'web'])
    t.equal(ignored.exitCode, 0, command)
    t.match(ignored.err, /^WARNING: --log-opt was ignored because --log-driver was not given\./)
    for (const flags of [[], ['--log-driver', 'json-file', '--log-opt', 'max-size=1m']]) {
      t.notMatch((await run([...start, ...flags, 'web'])).err, '--log-opt', command)
    }
  }
})

t.test('the swap flags are checked, sent even if zero, and kept by other updates', async (t) => {
  const Resources = { Limits: { MemoryBytes: 8e6 }, SwapBytes: 5, MemorySwappiness: 6 }
  const Spec = { Name: 'web', TaskTemplate: { ContainerSpec: {}, Resources } }
  const server = await startApiServer({ ...routes, 'GET /services/': () => ({ body: { Spec } }) })
  t.teardown(server.close)
  const service = (line: string) => run(['-H', server.host, 'service', ...line.split(' ')])
  for (const [line, swap, swappiness] of [
    ['create -d web', undefined, undefined],
    ['create -d --limit-memory 8m --memory-swap 1k --memory-swappiness 100 web', 1024, 100],
    ['create -d --limit-memory 8m --memory-swap 0 --memory-swappiness 0 web', 0, 0],
    ['update -d --memory-swap -1 web', -1, 6],
    ['update -d --memory-swappiness -1 web', 5, -1],
    ['update -d --limit-memory 16m web', 5, 6],
    ['update -d --limit-memory 0 web', undefined, 6],
  ] as const) {
    t.equal((await service(line)).exitCode, 0, line)
    const body = server.requests.findLast(({ method }) => method === 'POST')?.body as typeof Spec
    const { SwapBytes, MemorySwappiness } = body.TaskTemplate.Resources
    t.strictSame([SwapBytes, MemorySwappiness], [swap, swappiness], line)
  }
  t.match((await service('create --memory-swappiness 101 web')).err, 'from 0 to 100')
  t.match((await service('create --memory-swap -2 web')).err, 'invalid size')
})
