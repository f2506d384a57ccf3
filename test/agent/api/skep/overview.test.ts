// Tests GET /skep/overview and task events over a real socket.

import { get, type IncomingMessage } from 'node:http'
import t, { type Test } from 'tap'
import { readJsonLines } from '../../../../agent/cli/json-lines.ts'
import { CodedError } from '../../../../core/base/error.ts'
import {
  applyChange,
  type Overview,
  type OverviewChange,
} from '../../../../core/status/overview.ts'
import { cluster, manager, viewOf } from '../../../core/status/objects.ts'
import { waitFor } from '../../../support/wait.ts'
import { serviceBody, startApi, startCluster, type TestApi } from '../api.ts'

async function open(t: Test): Promise<TestApi> {
  const api = await startCluster()
  t.teardown(() => api.close())
  return api
}

function ask(api: TestApi, path: string): Promise<IncomingMessage> {
  return new Promise((resolve, reject) => {
    get({ socketPath: api.socket, path, agent: false }, resolve).on('error', reject)
  })
}

function read(answer: IncomingMessage) {
  const lines: OverviewChange[] = []
  const reading = readJsonLines<OverviewChange>(answer)
  let overview: Overview | undefined
  return {
    lines,
    until: async (isSo: (overview: Overview) => boolean): Promise<Overview> => {
      while (overview === undefined || !isSo(overview)) {
        const { value } = await reading.next()
        lines.push(value.value)
        overview = applyChange(overview, value.value)
      }
      return overview
    },
  }
}

const follow = '/skep/overview?follow=true'

t.test(
  'the overview lists nodes and services without exposing secrets from their specs',
  async (t) => {
    const api = await open(t)
    const TaskTemplate = { ContainerSpec: { Image: 'web:1.0', Env: ['PASSWORD=hunter2'] } }
    const EndpointSpec = { Ports: [{ TargetPort: 8080, PublishedPort: 81 }] }
    await api.ask('POST', '/services/create', {
      ...serviceBody('web', 2),
      TaskTemplate,
      EndpointSpec,
    })
    const { body } = await api.ask('GET', '/skep/overview')
    t.notMatch(body, 'hunter2')
    t.match(applyChange(undefined, JSON.parse(body)), {
      Cluster: { Name: 'n1', Scope: 'cluster' },
      Nodes: [{ Name: 'n1', Role: 'leader', CPUs: 2 }],
      Services: [
        { Running: 2, Ports: [{ Published: 81, Target: 8080 }], Tasks: [{ Slot: 1 }, { Slot: 2 }] },
      ],
    })
    t.same((await api.json('GET', '/skep/overview?services=false')).Services, [])
    t.equal((await api.ask('GET', '/skep/overview?follow=perhaps')).status, 400)
  },
)

t.test(
  'with a thousand tasks, the overview is less than a tenth of the size of the three lists',
  async (t) => {
    const api = await open(t)
    for (let at = 0; at < 50; at++)
      await api.ask('POST', '/services/create', serviceBody(`web${at}`, 20))
    const sizeOf = async (path: string): Promise<number> => (await api.ask('GET', path)).body.length
    const lists =
      (await sizeOf('/nodes')) + (await sizeOf('/services?status=true')) + (await sizeOf('/tasks'))
    const size = await sizeOf('/skep/overview')
    t.ok(size > 30_000 && size < lists / 10, `${size} of ${lists}`)
  },
)

t.test('an agent outside a cluster shows its own node and suggests init or join', async (t) => {
  const api = await startApi()
  t.teardown(() => api.close())
  t.match(await api.json('GET', '/skep/overview'), {
    Cluster: { Scope: 'node' },
    Conditions: [{ Kind: 'agent', Message: /is not part of a cluster\.$/, Help: /agent init/ }],
  })
})

t.test(
  'a following client receives changed rows and the loss of the leader, and is cleaned up afterwards',
  async (t) => {
    const api = await open(t)
    const { backend } = api
    let watchers = 0
    const { watch } = backend
    Object.assign(backend, {
      watch: (listener: Parameters<typeof watch>[0]) => {
        const stop = watch(listener)
        watchers++
        return () => {
          watchers--
          stop()
        }
      },
    })
    await api.ask('POST', '/services/create', serviceBody('old', 3))
    const answers = [await ask(api, follow), await ask(api, follow)] as const
    t.equal(watchers, 1, 'the clients share one watch')
    const { lines, until } = read(answers[0])
    await until(() => true)
    await api.ask('POST', '/services/create', serviceBody('new'))
    await until(({ Services }) => Services[0]?.Name === 'new' && Services[0].Running === 1)
    t.same(
      lines.slice(1).flatMap(({ Services = [] }) => Services.map(({ Name }) => Name)),
      ['new'],
    )

    const { view } = backend.stale()
    backend.failure = new CodedError('no-leader', 'no leader')
    Object.assign(backend, { stale: () => ({ view, ageMs: 2_000 }) })
    const stale = await until(({ Cluster }) => Cluster.IsStale === true)
    t.match(
      stale.Cluster.Notice,
      /^The cluster has had no leader for \d+ s\. Showing the last state known to n1\.$/,
    )
    t.equal(stale.Services.length, 2)
    t.equal((await api.ask('GET', '/skep/overview')).headers['skep-stale'], '2000')
    backend.failure = undefined
    Object.assign(backend, { stale: () => ({ view, ageMs: 0 }) })
    t.same((await until(({ Cluster }) => Cluster.IsStale === undefined)).Conditions, [])

    for (const answer of answers) answer.destroy()
    await waitFor({ what: 'end of the watch', timeoutMs: 30_000 }, () => watchers === 0)
  },
)

t.test('a stalled client skips lines and then receives the full state', async (t) => {
  const api = await open(t)
  const [slow, quick] = [await ask(api, follow), await ask(api, follow)]
  const reader = read(quick)
  // This produces more data than the socket and both ends can buffer.
  const Image = `${'a'.repeat(200)}:1`
  const rounds = 6
  for (let round = 1; round <= rounds; round++) {
    const Ports = Array.from({ length: 1_000 }, (_, at) => ({
      TargetPort: at + 1,
      PublishMode: 'host',
    }))
    for (const part of ['a', 'b', 'c']) {
      const body = {
        ...serviceBody(`${part}${round}`, 0),
        TaskTemplate: { ContainerSpec: { Image } },
      }
      await api.ask('POST', '/services/create', { ...body, EndpointSpec: { Ports } })
    }
    await reader.until(({ Services }) => Services.length === 3 * round)
  }
  const late = read(slow)
  await late.until(({ Services }) => Services.length === 3 * rounds)
  t.equal(late.lines.at(-1)?.IsWhole, true)
  t.equal(
    reader.lines.filter(({ IsWhole }) => IsWhole).length,
    1,
    'the other client is not affected',
  )
  for (const answer of [slow, quick]) answer.destroy()
})

t.test('at most 64 clients can follow the overview', async (t) => {
  const api = await open(t)
  const answers = await Promise.all(Array.from({ length: 64 }, () => ask(api, follow)))
  t.match((await api.json('GET', follow)).message, /^64 clients are already following the overview/)
  for (const answer of answers) answer.destroy()
})

t.test('past and new task events are sent only to clients that request them', async (t) => {
  const api = await open(t)
  await api.ask('POST', '/services/create', serviceBody('web'))
  const past = async (query: string): Promise<readonly string[]> => {
    const { body } = await api.ask('GET', `/events?since=0&until=${Date.now() / 1000}${query}`)
    const events = body.split('\n').flatMap((line) => (line === '' ? [] : [JSON.parse(line)]))
    return events.filter(({ Type }) => Type === 'task').map(({ Actor }) => Actor.Attributes.message)
  }
  const only = (filters: object): string =>
    `&tasks=true&filters=${encodeURIComponent(JSON.stringify(filters))}`
  t.same(await past(''), [])
  t.same(await past(only({ node: ['n1'], service: ['web'] })), [
    'web.1 started on n1 (image web:1.0)',
  ])
  t.same(await past(only({ service: ['we'] })), [])
  const answer = await ask(api, `/events?${only({ type: ['task'] })}`)
  await api.ask('POST', '/services/create', serviceBody('db'))
  const { value } = await readJsonLines(answer).next()
  t.match(value.value, {
    Action: 'start',
    Actor: { Attributes: { name: 'db.1', service: 'db', count: '1' } },
  })
  answer.destroy()
})

t.test('without a leader, the other voters are contacted to see which are reachable', async (t) => {
  const api = await open(t)
  const nodeId = api.backend.state().nodeId ?? ''
  const own = manager(nodeId, { says: { hostname: 'n1' } })
  const view = viewOf([cluster(), own, ...['n2', 'n3', 'n4', 'n5'].map((name) => manager(name))])
  api.backend.failure = new CodedError('no-leader', 'no leader')
  Object.assign(api.backend, {
    stale: () => ({ view, ageMs: 2_000 }),
    usage: async () => ({ isReachable: async (id: string) => ['n3', 'n5'].includes(id) }),
    voting: () => ({ nonVoterIds: ['n5'] }),
  })
  const { Conditions } = await api.json('GET', '/skep/overview')
  t.match(Conditions[0].Message, '2 of 4 managers reachable; n2 and n4 are unreachable')
})
