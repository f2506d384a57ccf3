// Tests the cluster's API routes over a socket, including the exact messages that clients see.

import { type IncomingMessage, request } from 'node:http'
import t from 'tap'
import { CodedError } from '../../../core/base/error.ts'
import { waitFor } from '../../support/wait.ts'
import { type Json, serviceBody, startApi, startCluster } from './api.ts'
import { logged } from './memory-backend.ts'

t.test("a node outside a cluster rejects cluster requests with Docker's messages", async (t) => {
  const api = await startApi()
  t.teardown(api.close)
  const rows = [
    { path: '/nodes', want: /^This node is not a swarm manager\. Use "docker swarm init"/ },
    { path: '/services', want: /^This node is not a swarm manager\. Use "docker swarm init"/ },
    { path: '/secrets', want: /^This node is not a swarm manager\. Use "docker swarm init"/ },
  ]
  for (const { path, want } of rows) {
    const answer = await api.ask('GET', path)
    t.equal(answer.status, 503)
    t.match(JSON.parse(answer.body).message, want)
  }
  const left = await api.ask('POST', '/swarm/leave')
  t.equal(left.status, 503)
  t.same(JSON.parse(left.body), { message: 'This node is not part of a swarm' })
})

t.test('a change of the address pool is checked, and needs current managers', async (t) => {
  const api = await startApi()
  t.teardown(api.close)
  await api.json('POST', '/swarm/init', {})
  const set = (body: Json) => api.ask('POST', '/skep/address-pool', body)
  const many = Array.from({ length: 65 }, (_, index) => `10.${index}.0.0/16`)
  for (const body of [
    ...[{}, [], { DefaultAddrPool: 'x' }, { DefaultAddrPool: ['x'] }, { DefaultAddrPool: many }],
    ...[{ SubnetSize: 0 }, { SubnetSize: 30 }, { DefaultAddrPool: ['10.20.0.0/25'] }],
  ]) {
    t.match(await set(body), { status: 400 }, JSON.stringify(body).slice(0, 40))
  }
  t.match(await set({ DefaultAddrPool: ['10.20.0.0/16'] }), { body: /upgrade the agent of n1/ })
  t.same((await api.json('GET', '/swarm')).DefaultAddrPool, ['10.0.0.0/8'])
})

t.test(
  'ping reports the version, the cluster state and the OS, and has no body for HEAD',
  async (t) => {
    const api = await startApi()
    t.teardown(api.close)
    const before = await api.ask('HEAD', '/_ping')
    t.match(before.headers, { 'api-version': '1.52', swarm: 'inactive', ostype: 'linux' })
    t.equal(before.body, '')
    t.notOk('skep-node' in before.headers)
    const nodeId = await api.json('POST', '/swarm/init', {})
    const after = await api.ask('GET', '/v1.24/_ping')
    t.match(after.headers, {
      swarm: 'active/manager',
      'skep-node': nodeId,
      server: /^Docker\/\S+ \(linux\)$/,
    })
    t.equal(after.body, 'OK')
  },
)

t.test('version and info are answered without an engine', async (t) => {
  const api = await startCluster()
  t.teardown(api.close)
  const version = await api.json('GET', '/version')
  t.match(version, { ApiVersion: '1.52', MinAPIVersion: '1.24', Version: '0.1.0' })
  t.match(version.Components.at(-1), { Name: 'Skep', Version: '0.1.0' })
  const { openssl, nghttp2 } = process.versions
  t.has(version.Components.at(-1).Details, { OpenSSL: openssl, Nghttp2: nghttp2 })
  const { Swarm, Warnings } = await api.json('GET', '/info')
  t.ok(
    Warnings.includes('WARNING: Network: no IPv6'),
    'missing kernel features are listed as warnings',
  )
  t.has(Swarm, { LocalNodeState: 'active', ControlAvailable: true, Nodes: 1, Managers: 1 })
  t.equal(Swarm.RemoteManagers[0].NodeID, Swarm.NodeID)
  t.type(Swarm.Cluster.ID, 'string')
})

t.test('Raft settings that have no effect are listed as warnings', async (t) => {
  const api = await startCluster()
  t.teardown(api.close)
  const { Spec, Version } = await api.json('GET', '/swarm')
  const Raft = { ...Spec.Raft, ElectionTick: 20 }
  await api.ask('POST', `/swarm/update?version=${Version.Index}`, { ...Spec, Raft })
  const { Warnings } = await api.json('GET', '/info')
  t.match(Warnings.join(), /ElectionTick and HeartbeatTick have no effect/)
})

t.test('a demotion waits for the manager that was promoted a moment before', async (t) => {
  const api = await startCluster()
  t.teardown(api.close)
  const { backend } = api
  const { submit } = backend
  const keys = { worker: new Uint8Array(32), manager: new Uint8Array(32) }
  const place = { managerAddress: '10.0.0.2:2377', address: '10.0.0.2', availability: 'active' }
  await submit({ type: 'node.join', id: 'n2', role: 'manager', keys, ...place } as never)
  const [own, other] = [...(await backend.read()).all('node')]
  await submit({ type: 'node.state', id: other?.id, state: 'ready', message: '' } as never)
  let tries = 0
  const status = (reachability: string) => () => ({
    isLeader: false,
    isVoter: true,
    reachability,
    address: '',
  })
  const loss = "can't remove member from the raft: this would result in a loss of quorum"
  Object.assign(backend, {
    managerStatus: status('unknown'),
    submit: async () => {
      if (++tries < 3) throw new CodedError('failed-precondition', loss)
      return { id: '', warnings: [] }
    },
  })
  const path = `/nodes/${own?.id}/update?version=1`
  const demote = () => api.ask('POST', path, { Role: 'worker', Availability: 'active' })
  t.equal((await demote()).status, 200)
  t.equal(tries, 3)
  Object.assign(backend, { managerStatus: status('reachable') })
  tries = 0
  t.match(
    (await demote()).body,
    /loss of quorum/,
    'the demotion fails immediately if no other manager is joining',
  )
  t.equal(tries, 1)
})

t.test('info shows why the cluster cannot be read instead of failing', async (t) => {
  const api = await startCluster()
  t.teardown(api.close)
  api.backend.failure = new CodedError('no-leader', 'The swarm does not have a leader.')
  const { Swarm } = await api.json('GET', '/info')
  t.equal(Swarm.Error, 'rpc error: code = Unknown desc = The swarm does not have a leader.')
})

t.test(
  'a swarm can be created once, inspected and updated, and its last manager needs force to leave',
  async (t) => {
    const api = await startApi()
    t.teardown(api.close)
    const id = await api.json('POST', '/swarm/init', { ListenAddr: '0.0.0.0:2377' })
    t.match(id, /^[0-9a-z]{25}$/)
    const again = await api.ask('POST', '/swarm/init', {})
    t.equal(again.status, 503)
    t.match(JSON.parse(again.body).message, /^This node is already part of a swarm\./)

    const swarm = await api.json('GET', '/swarm')
    t.match(swarm.JoinTokens.Worker, /^SWMTKN-1-/)
    const spec = { ...swarm.Spec, Orchestration: { TaskHistoryRetentionLimit: 3 } }
    const rotate = `/swarm/update?version=${swarm.Version.Index}&rotateWorkerToken=true`
    t.equal((await api.ask('POST', rotate, spec)).status, 200)
    const changed = await api.json('GET', '/swarm')
    t.equal(changed.Spec.Orchestration.TaskHistoryRetentionLimit, 3)
    t.not(changed.JoinTokens.Worker, swarm.JoinTokens.Worker)
    t.equal(changed.JoinTokens.Manager, swarm.JoinTokens.Manager)
    t.match(changed.JoinTokens.Worker, /-[0-9a-z]{25}$/)

    const stale = await api.ask('POST', rotate, spec)
    t.equal(stale.status, 500)
    t.match(JSON.parse(stale.body).message, /update out of sequence/)
    const bad = await api.ask('POST', '/swarm/update?version=x', spec)
    t.match(JSON.parse(bad.body).message, /^invalid swarm version 'x'/)

    const leave = await api.ask('POST', '/swarm/leave')
    t.equal(leave.status, 503)
    t.equal(
      JSON.parse(leave.body).message,
      'You are attempting to leave the swarm on a node that is participating as a manager. Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message. ',
    )
    t.equal((await api.ask('POST', '/swarm/leave?force=1')).status, 200)
    t.match((await api.ask('HEAD', '/_ping')).headers, { swarm: 'inactive' })
  },
)

t.test("the API returns a config's data but never a secret's data", async (t) => {
  const api = await startCluster()
  t.teardown(api.close)
  const Data = Buffer.from('bytes').toString('base64')
  for (const [kind, shown] of [
    ['secret', undefined],
    ['config', Data],
  ] as const) {
    const body = { Name: 'one.conf', Labels: { a: 'b' }, Data }
    const made = await api.ask('POST', `/${kind}s/create`, body)
    t.equal(made.status, 201)
    const { ID } = JSON.parse(made.body)
    const taken = await api.ask('POST', `/v1.41/${kind}s/create`, body)
    t.equal(taken.status, 409)
    t.equal(
      JSON.parse(taken.body).message,
      `rpc error: code = AlreadyExists desc = ${kind} one.conf already exists`,
    )
    await api.ask('POST', `/${kind}s/create`, { Name: 'two', Data })
    for (const reference of [ID, 'one.conf', ID.slice(0, 9)]) {
      const found = await api.json('GET', `/${kind}s/${reference}`)
      t.equal(found.ID, ID)
      t.equal(found.Spec.Data, shown)
    }
    const list = async (filters: object) => {
      const query = encodeURIComponent(JSON.stringify(filters))
      const found = await api.json('GET', `/${kind}s?filters=${query}`)
      return found.map((object: Json) => object.Spec.Name).sort()
    }
    t.same(await list({}), ['one.conf', 'two'])
    t.same(await list({ name: ['one'] }), ['one.conf'])
    t.same(await list({ names: ['one'] }), [])
    t.same(await list({ names: ['two'], id: [ID.slice(0, 9)] }), ['one.conf', 'two'])
    t.same(await list({ name: ['none'], id: [ID] }), ['one.conf'])
    t.same(await list({ label: ['a=b'] }), ['one.conf'])
    t.same(await list({ name: ['two'], label: ['a'] }), [])
    t.equal((await api.ask('GET', `/${kind}s?filters={"mode":["x"]}`)).status, 400)

    const { Version } = await api.json('GET', `/${kind}s/one.conf`)
    const path = `/${kind}s/one.conf/update?version=`
    const bad = await api.ask('POST', `${path}x`, body)
    t.equal(bad.status, 400)
    t.match(JSON.parse(bad.body).message, new RegExp(`^invalid ${kind} version`))
    const update = { ...body, Labels: { c: 'd' } }
    t.equal((await api.ask('POST', `${path}${Version.Index}`, update)).status, 200)
    t.same((await api.json('GET', `/${kind}s/one.conf`)).Spec.Labels, { c: 'd' })

    t.equal((await api.ask('DELETE', `/${kind}s/one.conf`)).status, 204)
    const gone = await api.ask('DELETE', `/${kind}s/one.conf`)
    t.equal(gone.status, 404)
    t.equal(JSON.parse(gone.body).message, `${kind} one.conf not found`)
  }
})

t.test(
  'a service can be created, listed, inspected, updated, rolled back and removed',
  async (t) => {
    const api = await startCluster()
    t.teardown(api.close)
    const created = await api.ask('POST', '/services/create', serviceBody('web', 2))
    t.equal(created.status, 201)
    const { ID } = JSON.parse(created.body)
    t.match(ID, /^[0-9a-z]{25}$/)

    const [listed] = await api.json('GET', '/v1.41/services?status=true')
    t.same(listed.ServiceStatus, { RunningTasks: 2, DesiredTasks: 2, CompletedTasks: 0 })
    const [older] = await api.json('GET', '/v1.40/services?status=true')
    t.notOk('ServiceStatus' in older, 'task counts were added in API 1.41')

    const plain = await api.json('GET', `/services/${ID}`)
    t.notOk('UpdateConfig' in plain.Spec)
    const full = await api.json('GET', '/services/web?insertDefaults=true')
    t.match(full.Spec.UpdateConfig, { Parallelism: 1, FailureAction: 'pause', Order: 'stop-first' })
    t.match(full.Spec.TaskTemplate, {
      ContainerSpec: { StopGracePeriod: 10_000_000_000, DNSConfig: {} },
      RestartPolicy: { Condition: 'any', Delay: 5_000_000_000, MaxAttempts: 0 },
      Placement: {},
    })

    const update = (version: number, body: Json, query = '') =>
      api.ask('POST', `/services/web/update?version=${version}${query}`, body)
    const first = await update(plain.Version.Index, serviceBody('web', 3))
    t.equal(first.status, 200)
    t.same(JSON.parse(first.body), { Warnings: null })
    const stale = await update(plain.Version.Index, serviceBody('web', 4))
    t.equal(stale.status, 500)
    t.equal(
      JSON.parse(stale.body).message,
      'rpc error: code = Unknown desc = update out of sequence',
    )
    const now = await api.json('GET', '/services/web')
    t.equal(now.PreviousSpec.Mode.Replicated.Replicas, 2)
    t.equal((await update(now.Version.Index, now.Spec, '&rollback=previous')).status, 200)
    t.equal((await api.json('GET', '/services/web')).Spec.Mode.Replicated.Replicas, 2)
    const odd = await update(1, now.Spec, '&rollback=sideways')
    t.same(JSON.parse(odd.body), { message: 'unrecognized rollback option sideways' })

    t.equal((await api.ask('DELETE', `/services/${ID.slice(0, 8)}`)).status, 200)
    const gone = await api.ask('GET', '/services/web')
    t.equal(gone.status, 404)
    t.same(JSON.parse(gone.body), { message: 'service web not found' })
  },
)

t.test('before API 1.30 the daemon itself warns of an image it cannot pin', async (t) => {
  const api = await startCluster()
  t.teardown(api.close)
  const created = await api.json('POST', '/v1.29/services/create', serviceBody('web'))
  t.same(created.Warnings, [
    'image web:1.0 could not be accessed on a registry to record\nits digest. Each node will access web:1.0 independently,\npossibly leading to different nodes running different\nversions of the image.\n',
  ])
  const newer = await api.json('POST', '/v1.30/services/create', serviceBody('api'))
  t.notOk('Warnings' in newer, 'newer clients query the registry themselves')
})

t.test('an invalid spec is rejected and changes nothing', async (t) => {
  const api = await startCluster()
  t.teardown(api.close)
  const rows = [
    { body: serviceBody('-bad-'), status: 400, want: /name must be valid as a DNS name component/ },
    { body: { ...serviceBody('a'), Name: 7 }, status: 400, want: /Name/ },
    { body: '{"Name":', status: 400, want: /^invalid JSON: / },
    { body: '{} {}', status: 400, want: /^invalid JSON: / },
  ]
  for (const { body, status, want } of rows) {
    const answer = await api.ask('POST', '/services/create', body)
    t.equal(answer.status, status)
    t.match(JSON.parse(answer.body).message, want)
  }
  t.same(await api.json('GET', '/services'), [])
})

t.test('tasks and nodes can be found by ID, name, ID prefix and filters', async (t) => {
  const api = await startCluster()
  t.teardown(api.close)
  await api.ask('POST', '/services/create', serviceBody('web', 3))
  await api.ask('POST', '/services/create', serviceBody('api', 1))
  const filtered = (path: string, filters: Json) =>
    api.json('GET', `${path}?filters=${encodeURIComponent(JSON.stringify(filters))}`)

  t.equal((await filtered('/tasks', { service: ['web'] })).length, 3)
  t.equal((await filtered('/tasks', { service: { web: true } })).length, 3)
  t.equal((await filtered('/tasks', { 'desired-state': ['Running'] })).length, 4)
  t.equal((await filtered('/tasks', { node: ['n1'], label: ['team=api'] })).length, 1)
  t.equal((await filtered('/tasks', { '_up-to-date': ['true'] })).length, 4)
  t.equal((await filtered('/services', { name: ['we'] })).length, 1)
  t.equal((await filtered('/services', { mode: ['global'] })).length, 0)
  t.equal((await filtered('/nodes', { role: ['manager'] })).length, 1)
  t.same(await filtered('/nodes', { colour: ['red'] }), { message: "invalid filter 'colour'" })
  t.same(await filtered('/nodes', 'red'), { message: 'invalid filter' })
  t.same(await filtered('/tasks', { service: ['no'] }), { message: 'service no not found' })

  const [task] = await filtered('/tasks', { service: ['api'] })
  t.equal((await api.json('GET', `/tasks/${task.ID.slice(0, 10)}`)).ID, task.ID)
  t.equal((await api.json('GET', `/tasks/api.1.${task.ID}`)).ID, task.ID)
  const all = await api.json('GET', '/services/')
  t.equal(all.length, 2)
  const escaped = await api.ask('GET', '/tasks/a%2Fb')
  t.same(JSON.parse(escaped.body), { message: 'task a/b not found' })
})

t.test('a node update requires the current version of the node', async (t) => {
  const api = await startCluster()
  t.teardown(api.close)
  const [node] = await api.json('GET', '/nodes')
  t.match(node, {
    Description: { Hostname: 'n1' },
    Status: { State: /^ready$/ },
    ManagerStatus: { Leader: true, Reachability: /^reachable$/ },
  })
  const spec = { ...node.Spec, Labels: { zone: 'a' } }
  const path = `/nodes/n1/update?version=${node.Version.Index}`
  t.equal((await api.ask('POST', path, spec)).status, 200)
  t.equal((await api.ask('POST', path, spec)).status, 500)
  t.same((await api.json('GET', '/nodes/n1')).Spec.Labels, { zone: 'a' })
  const removed = await api.ask('DELETE', '/nodes/n1?force=1')
  t.match(JSON.parse(removed.body).message, /^rpc error: code = FailedPrecondition desc = node /)
})

t.test("an agent's log can be limited with tail and since, and has a bounded size", async (t) => {
  const api = await startCluster()
  t.teardown(api.close)
  const { recentLog } = api.backend
  for (const atMs of [1_000, 2_000, 3_000]) recentLog.take({ atMs, text: `at ${atMs}\n` })
  const ask = (query: string) => api.ask('GET', `/skep/nodes/self/logs?${query}`)
  t.equal((await ask('')).body, 'at 1000\nat 2000\nat 3000\n')
  t.equal((await ask('tail=1')).body, 'at 3000\n')
  t.equal((await ask('since=2')).body, 'at 2000\nat 3000\n')
  t.equal((await ask('tail=-1')).status, 400)
  t.equal((await api.ask('GET', '/skep/nodes/nobody/logs')).status, 404)
  const { Swarm } = await api.json('GET', '/info')
  t.equal((await api.ask('GET', `/skep/nodes/${Swarm.NodeID}/logs?tail=0`)).body, '')
  for (let atMs = 0; atMs < 20_000; atMs++) recentLog.take({ atMs, text: `at ${atMs}\n` })
  const { body } = await ask('')
  t.ok(body.length > 100_000 && body.length <= 128 * 1024, 'the oldest lines are dropped')
  t.ok(body.endsWith('at 19999\n'))
})

t.test('service logs are sent as frames that identify the source of each line', async (t) => {
  const api = await startCluster()
  t.teardown(api.close)
  await api.ask('POST', '/services/create', serviceBody('web'))
  const view = await api.backend.read()
  const [task] = view.all('task')
  if (task === undefined) throw new Error('no task')
  const time = '2026-11-22T14:25:07.5Z'
  api.backend.written.push(
    logged(task, { stream: 'stdout', time, text: 'out' }),
    logged(task, { stream: 'stderr', time, text: 'err' }),
  )
  const frame = (stream: number, text: string) =>
    `${String.fromCharCode(stream)}\0\0\0\0\0\0${String.fromCharCode(text.length)}${text}`
  const logs = async (query: string) => api.ask('GET', `/services/web/logs?${query}`)

  const both = await logs('stdout=1&stderr=1')
  t.equal(both.body, frame(1, 'out\n') + frame(2, 'err\n'))
  t.equal(both.headers['content-type'], 'application/vnd.docker.multiplexed-stream')
  t.equal((await logs('stderr=true')).body, frame(2, 'err\n'))
  t.equal(
    (await logs('stdout=1&timestamps=1')).body,
    frame(1, '2026-11-22T14:25:07.500000000Z out\n'),
  )
  const source = `com.docker.swarm.node.id=${task.nodeId},com.docker.swarm.service.id=${task.serviceId},com.docker.swarm.task.id=${task.id}`
  const detailed = (await logs('stdout=1&details=1')).body
  t.equal(detailed.slice(8), `${source} out\n`)
  const old = await api.ask('GET', `/v1.41/tasks/${task.id}/logs?stdout=1`)
  t.equal(old.headers['content-type'], 'application/vnd.docker.raw-stream')
  t.same(JSON.parse((await logs('')).body), {
    message: "must specify at least one of 'stdout' or 'stderr'",
  })
  t.same(JSON.parse((await logs('stdout=1&tail=-1')).body), {
    message: 'negative tail values not supported',
  })
  t.equal((await api.ask('GET', '/services/no/logs?stdout=1')).status, 404)
})

t.test(
  'followed logs include tasks that start later, and end when the service is removed',
  async (t) => {
    const api = await startCluster()
    t.teardown(api.close)
    api.backend.isTalkative = true
    await api.ask('POST', '/services/create', serviceBody('web', 1))
    await api.ask('POST', '/services/create', serviceBody('api', 1))
    const answer = await new Promise<IncomingMessage>((resolve) => {
      const path = '/services/web/logs?stdout=1&follow=1&tail=0'
      request({ socketPath: api.socket, path }, resolve).end()
    })
    let text = ''
    answer.on('data', (chunk: Buffer) => {
      text += chunk.toString()
    })
    const count = (): number => text.split('started').length - 1
    const { Version } = await api.json('GET', '/services/web')
    const path = `/services/web/update?version=${Version.Index}`
    t.equal((await api.ask('POST', path, serviceBody('web', 3))).status, 200)
    const within = { timeoutMs: 20_000, everyMs: 5 }
    await waitFor({ what: 'lines of two more tasks', ...within }, () => count() >= 2)
    await api.ask('DELETE', '/services/web')
    await waitFor({ what: 'end of the stream', ...within }, () => answer.complete)
    t.equal(count(), 2, 'new tasks are shown from their first line, and the old task is not shown')
  },
)

t.test('requests for the engine fail with a clear error if there is no engine', async (t) => {
  const api = await startApi()
  t.teardown(api.close)
  const answer = await api.ask('GET', '/containers/json')
  t.equal(answer.status, 503)
  t.match(JSON.parse(answer.body).message, /^This node has no container engine/)
  const own = await api.ask('POST', '/services')
  t.equal(own.status, 404)
  t.same(JSON.parse(own.body), { message: 'page not found' })
})

t.test('an unsupported API version is rejected, even in requests for the engine', async (t) => {
  const api = await startApi()
  t.teardown(api.close)
  for (const path of ['/nodes', '/containers/json']) {
    const answer = await api.ask('GET', `/v1.99${path}`)
    t.equal(answer.status, 400)
    t.match(JSON.parse(answer.body).message, /^client version 1\.99 is too new\./)
    t.equal(answer.headers['api-version'], '1.52')
  }
})

t.test('a body that is too large or has the wrong content type is rejected', async (t) => {
  const api = await startCluster()
  t.teardown(api.close)
  const large = await api.ask('POST', '/services/create', 'x'.repeat(5 * 1024 * 1024))
  t.equal(large.status, 413)
  t.match(JSON.parse(large.body).message, /over the limit of 4194304 bytes/)
  const typed = await api.ask('POST', '/services/create', '{}', { 'Content-Type': 'text/plain' })
  t.same(JSON.parse(typed.body), {
    message: "unsupported Content-Type header (text/plain): must be 'application/json'",
  })
})

t.test(
  'renamed routes are served under both their standard and their released names',
  async (t) => {
    const api = await startCluster()
    t.teardown(api.close)
    const Missed = [{ ID: 'n2', Name: 'n2', Reason: 'the node is down' }]
    Object.assign(api.backend, {
      usage: async () => ({ now: async () => ({ Services: [], Tasks: [], Missed }) }),
    })
    for (const path of ['/skep/usage', '/skep/figures']) {
      t.same(
        await api.json('GET', path),
        { Services: [], Tasks: [], Missed, UnavailableNodes: Missed },
        path,
      )
    }
    await api.ask('POST', '/secrets/create', { Name: 'plain', Data: 'eA==' })
    for (const path of ['/skep/alerts/plain/test', '/skep/alerts/plain/tell']) {
      t.match(
        await api.json('POST', path),
        { message: /secret plain is not an alert receiver/ },
        path,
      )
    }
  },
)
