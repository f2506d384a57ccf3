// Runs through the life cycle of a cluster with raw HTTP requests, in each important API version,
// on a node with Docker and on a node without Docker. The test calls every documented route that
// the agent implements and validates each response against Docker's API specification.

import { cpSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { checkAnswer, documentedRoutes } from '../../support/api-schema.ts'
import { startRegistry } from '../../support/images/registry.ts'
import { type Answer, request } from '../../support/unix-http.ts'
import { waitFor } from '../../support/wait.ts'
import { type OneNode, openBareNode, openOneNode, shell, web1 } from '../support/one-node.ts'

const newest = '1.52'
const versions = ['1.24', '1.41', newest] as const

const docker = await openOneNode(t, { isFresh: true })
await startRegistry(docker.host)
const pushed = '127.0.0.1:5000/skep/shell:1'
await docker.engineMust('tag', shell, pushed)
await docker.engineMust('push', pushed)
const bare = await openBareNode(docker.lab, docker.client)
// A registry may omit TLS only on loopback, so the node without Docker runs its own copy of the
// registry.
const [from, to] = [docker.host, bare.host].map(({ directory }) => join(directory, 'registry'))
cpSync(`${from}`, `${to}`, { recursive: true })
await startRegistry(bare.host)

/** Parsed JSON that the test reads without type checks. */
// biome-ignore lint/suspicious/noExplicitAny: responses are only compared
type Json = any

interface Ask {
  /** The value that replaces `{id}` or `{name}` in the route. */
  readonly id?: string
  readonly query?: Readonly<Record<string, string | number>>
  readonly body?: unknown
  /**
   * The expected status. The default is 201 for a create route and any success status otherwise.
   */
  readonly status?: number
}

class Client {
  readonly called = new Set<string>()
  readonly node: OneNode
  readonly #t: Test
  readonly #version: string

  constructor(t: Test, { node, version }: { node: OneNode; version: string }) {
    this.node = node
    this.#t = t
    this.#version = version
  }

  /** Calls a documented route and validates the status and body against the API specification. */
  async ask(route: string, { id = '', query = {}, body, status }: Ask = {}): Promise<Json> {
    const [method = '', template = ''] = route.split(' ')
    const path = template.replace(/\{\w+\}/, id)
    const text = new URLSearchParams(Object.entries(query).map(([k, v]) => [k, String(v)]))
    const answer = await request({
      socket: this.node.agent.socket,
      method,
      path: `/v${this.#version}${path}?${text}`,
      ...(body === undefined ? {} : { body }),
    })
    this.called.add(route)
    const wanted = status ?? (method === 'POST' && path.endsWith('/create') ? 201 : undefined)
    const isGood = wanted === undefined ? answer.status < 300 : answer.status === wanted
    if (!isGood) this.#t.fail(`${route}: status ${answer.status}: ${answer.body}`)
    this.#t.same(checkAnswer(route, answer), [], `${route} ${answer.status}`)
    return read(answer)
  }
}

function read({ headers, body }: Answer): Json {
  const isJson = String(headers['content-type']).startsWith('application/json')
  return isJson && !body.includes('}\n{') ? JSON.parse(body || 'null') : body
}

/** Returns a service spec that sets fields in every section. */
const spec = (name: string, more: object = {}): Json => ({
  Name: name,
  Labels: { team: 'bees' },
  TaskTemplate: {
    ContainerSpec: {
      Image: shell,
      Command: ['sh'],
      Args: ['-c', 'echo hello; trap "exit 0" TERM; sleep 100000 & wait'],
      Env: ['A=1'],
      Dir: '/tmp',
      User: 'root',
      Labels: { part: 'one' },
      Hostname: 'hive',
      StopSignal: 'SIGTERM',
      StopGracePeriod: 2_000_000_000,
      Init: true,
      ReadOnly: true,
      Hosts: ['10.1.2.3 bear'],
      DNSConfig: { Nameservers: ['10.99.0.11'], Search: ['hive'], Options: ['ndots:1'] },
      Mounts: [{ Type: 'tmpfs', Target: '/run/x', TmpfsOptions: { SizeBytes: 1_048_576 } }],
      Healthcheck: { Test: ['CMD', 'true'], Interval: 1_000_000_000, Retries: 3 },
      ...more,
    },
    Resources: {
      Limits: { NanoCPUs: 500_000_000, MemoryBytes: 64_000_000 },
      Reservations: { MemoryBytes: 8_000_000 },
    },
    RestartPolicy: { Condition: 'any', Delay: 1_000_000_000, MaxAttempts: 5 },
    Placement: { Constraints: ['node.role == manager'] },
    LogDriver: { Name: 'json-file', Options: { 'max-size': '1m' } },
  },
  Mode: { Replicated: { Replicas: 1 } },
  UpdateConfig: { Parallelism: 2, Delay: 1_000_000, FailureAction: 'pause', Order: 'stop-first' },
  RollbackConfig: { Parallelism: 1, FailureAction: 'pause', Order: 'stop-first' },
  EndpointSpec: {
    Mode: 'vip',
    Ports: [{ Protocol: 'tcp', TargetPort: 8080, PublishedPort: 8088, PublishMode: 'ingress' }],
  },
})

const base64 = (text: string): string => Buffer.from(text).toString('base64')

for (const [kind, node] of Object.entries({ docker, bare })) {
  for (const version of versions) {
    t.test(`responses conform to API version ${version} on a ${kind} node`, (t) =>
      live(t, { node, version }),
    )
  }
}

t.test('a pull causes the same event on both runtimes', async (t) => {
  for (const node of [docker, bare]) {
    await node.must('pull', pushed)
    const window = ['--until', String(Date.now() / 1000), '--filter', 'event=pull']
    const format = ['--format', '{{.Type}} {{.Actor.ID}} {{.Actor.Attributes.name}}']
    const events = await node.must('events', ...window, ...format)
    t.equal(events.split('\n').at(-1), `image ${pushed} 127.0.0.1:5000/skep/shell`)
  }
})

async function live(t: Test, on: { node: OneNode; version: string }): Promise<void> {
  const api = new Client(t, on)
  await aroundSwarm(api)
  await objects(api, t)
  await services(api, t)
  await networks(api, t)
  await nodes(api)
  await api.ask('POST /swarm/leave', { query: { force: 1 } })
  await api.ask('GET /swarm', { status: 503 })
  t.same(
    documentedRoutes.filter((route) => !api.called.has(route)),
    [],
    'each documented route was called',
  )
}

async function aroundSwarm(api: Client): Promise<void> {
  await api.ask('GET /_ping')
  await api.ask('HEAD /_ping')
  await api.ask('GET /version')
  await api.ask('GET /info')
  for (const kind of ['nodes', 'services', 'tasks', 'secrets', 'configs']) {
    await api.ask(`GET /${kind}`, { status: 503 })
  }
  const { address } = api.node.host
  const body = {
    ListenAddr: `${address}:2377`,
    AdvertiseAddr: address,
    ForceNewCluster: false,
    Spec: { Orchestration: {}, Raft: {}, Dispatcher: {}, CAConfig: {} },
  }
  const id = await api.ask('POST /swarm/init', { body })
  await api.ask('POST /swarm/init', { body, status: 503 })
  await api.ask('POST /swarm/join', { body: { RemoteAddrs: [address] }, status: 503 })
  const swarm = await api.ask('GET /swarm')
  const query = { version: swarm.Version.Index, rotateWorkerToken: 'true' }
  await api.ask('POST /swarm/update', { query, body: swarm.Spec })
  await api.ask('POST /swarm/update', { query, body: swarm.Spec, status: 500 })
  await api.ask('POST /swarm/unlock', { body: { UnlockKey: 'SWMKEY-1-x' }, status: 409 })
  await api.ask('GET /swarm/unlockkey')
  await api.ask('POST /swarm/leave', { status: 503 })
  await api.ask('GET /info')
  await api.ask('GET /nodes/{id}', { id })
}

async function objects(api: Client, t: Test): Promise<void> {
  for (const kind of ['secrets', 'configs']) {
    const body = { Name: 'honey', Labels: { a: 'b' }, Data: base64('sweet') }
    const { ID: id } = await api.ask(`POST /${kind}/create`, { body })
    await api.ask(`POST /${kind}/create`, { body, status: 409 })
    const [listed] = await api.ask(`GET /${kind}`, { query: { filters: '{"name":["honey"]}' } })
    const shown = await api.ask(`GET /${kind}/{id}`, { id })
    t.same(shown, listed)
    t.equal(shown.Spec.Data, kind === 'configs' ? base64('sweet') : undefined)
    const query = { version: shown.Version.Index }
    const next = { ...shown.Spec, Labels: { a: 'c' } }
    await api.ask(`POST /${kind}/{id}/update`, { id, query, body: next })
    await api.ask(`POST /${kind}/{id}/update`, { id, query, body: next, status: 500 })
    await api.ask(`DELETE /${kind}/{id}`, { id, status: 204 })
    for (const verb of ['GET', 'DELETE']) {
      await api.ask(`${verb} /${kind}/{id}`, { id, status: 404 })
    }
  }
}

async function services(api: Client, t: Test): Promise<void> {
  const { Id: network } = await api.ask('POST /networks/create', {
    body: { Name: 'comb', Driver: 'overlay', Attachable: true },
  })
  const asked = spec('hive')
  asked.TaskTemplate.Networks = [{ Target: network, Aliases: ['queen'] }]
  const { ID: id } = await api.ask('POST /services/create', { body: asked })
  await api.ask('POST /services/create', { body: spec('hive'), status: 409 })
  await api.ask('POST /services/create', { body: spec('no_such name'), status: 400 })
  const shown = await api.ask('GET /services/{id}', { id })
  t.match(shown.Spec, asked, 'the spec is returned as it was sent')
  await api.ask('GET /services/{id}', { id, query: { insertDefaults: 'true' } })
  await api.ask('GET /services', { query: { status: 'true' } })
  await api.node.awaitRunning('hive', { count: 1 })
  await api.ask('GET /networks/{id}', { id: network, query: { verbose: 'true' } })
  const [task] = await api.ask('GET /tasks', { query: { filters: '{"service":{"hive":true}}' } })
  await api.ask('GET /tasks/{id}', { id: task.ID })
  const logs = { stdout: 1, stderr: 1 }
  for (const [route, of] of [
    ['GET /services/{id}/logs', id],
    ['GET /tasks/{id}/logs', task.ID],
  ]) {
    t.match(await api.ask(route, { id: of, query: logs }), /hello/)
  }
  for (const round of [{ Env: ['A=2'] }, { Env: ['A=3'] }]) {
    const { Version } = await api.ask('GET /services/{id}', { id })
    const query = { version: Version.Index }
    const body = { ...spec('hive', round) }
    body.TaskTemplate.Networks = [{ Target: network }]
    await api.ask('POST /services/{id}/update', { id, query, body })
    await api.ask('POST /services/{id}/update', { id, query, body, status: 500 })
  }
  const { Version, Spec } = await api.ask('GET /services/{id}', { id })
  const query = { version: Version.Index, rollback: 'previous' }
  await api.ask('POST /services/{id}/update', { id, query, body: Spec })
  await api.ask('GET /services/{id}', { id })
  await api.ask('GET /tasks')
  await api.ask('DELETE /networks/{id}', { id: network, status: 400 })
  await api.ask('DELETE /services/{id}', { id })
  await api.ask('GET /services/{id}', { id, status: 404 })
  await api.ask('GET /distribution/{name}/json', { id: pushed })
  const until = Date.now() / 1000 + 0.1
  await api.ask('GET /events', { query: { since: until - 60, until } })
}

async function networks(api: Client, t: Test): Promise<void> {
  const filters = '{"name":["comb"]}'
  const [{ Id: id }] = await api.ask('GET /networks', { query: { filters } })
  const container = await api.node.engineMust('run', '--detach', web1)
  await api.ask('POST /networks/{id}/connect', { id, body: { Container: container } })
  await api.ask('GET /networks/{id}', { id })
  const body = { Container: container, Force: true }
  await api.ask('POST /networks/{id}/disconnect', { id, body })
  await api.node.engineMust('rm', '--force', container)
  await waitFor({ what: 'removal of the unused network', timeoutMs: 30_000 }, async () => {
    const answer = await api.node.agent.request({ method: 'DELETE', path: `/networks/${id}` })
    return answer.status === 204
  })
  await api.ask('GET /networks/{id}', { id, status: 404 })
  const made = await api.ask('POST /networks/create', { body: { Name: 'cell', Driver: 'overlay' } })
  t.type(made.Id, 'string')
  t.match(await api.ask('POST /networks/prune'), { NetworksDeleted: ['cell'] })
  await api.ask('GET /networks')
}

async function nodes(api: Client): Promise<void> {
  const [{ ID: id, Version, Spec }] = await api.ask('GET /nodes')
  const query = { version: Version.Index }
  const body = { ...Spec, Labels: { zone: 'east' } }
  await api.ask('POST /nodes/{id}/update', { id, query, body })
  await api.ask('POST /nodes/{id}/update', { id, query, body, status: 500 })
  await api.ask('GET /nodes/{id}', { id: 'nobody', status: 404 })
  await api.ask('DELETE /nodes/{id}', { id, status: 400 })
}
