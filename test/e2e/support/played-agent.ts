// A fake agent that shows `agent ui` a cluster too large for a real test: up to fifty nodes, 5,000
// tasks and a day of history. Its clock differs from the browser's clock by years.

import { once } from 'node:events'
import { createServer, type ServerResponse } from 'node:http'
import type { User } from '../../../agent/web-ui/browser/protocol.ts'
import type { OverviewChange, PackedTask } from '../../../core/status/overview.ts'
import type {
  History,
  ServiceTrends,
  UsageSeries,
  UsageSnapshot,
} from '../../../core/usage/usage.ts'

export interface FakeAgent {
  readonly url: string
  /** Sends an overview change to every client that follows the overview. */
  readonly change: (change: Omit<OverviewChange, 'NowMs'>) => void
  /** The paths that were requested, without the API version. */
  readonly paths: ReadonlySet<string>
  readonly close: () => void
}

export interface Size {
  readonly nodes: number
  readonly services: number
  readonly replicas: number
  /** The response of GET /skep/rights. */
  readonly rights?: User
  /** Replaces the response to a request, unless it returns undefined. */
  readonly answer?: (path: string, query: URLSearchParams) => unknown
}

/** The fake agent's current time, which is 03:12:40 in the cluster's time zone. */
export const fakeNowMs = Date.UTC(2020, 10, 12, 2, 12, 40)
const [minuteMs, hourMs] = [60_000, 3_600_000]

export async function startFakeAgent(socket: string, size: Size): Promise<FakeAgent> {
  const followers = new Set<ServerResponse>()
  const paths = new Set<string>()
  const line = (value: unknown): string => `${JSON.stringify(value)}\n`
  const server = createServer((request, response) => {
    const { pathname, searchParams: query } = new URL(request.url ?? '', 'http://agent')
    response.setHeader('Content-Type', 'application/json')
    const path = pathname.replace(/^\/v[\d.]+/, '')
    paths.add(path)
    const answer = size.answer?.(path, query)
    if (answer !== undefined)
      response[query.has('follow') ? 'write' : 'end'](
        answer instanceof Uint8Array ? answer : line(answer),
      )
    else if (pathname.endsWith('/skep/overview')) {
      response.write(line(overviewOf(size)))
      if (query.has('follow')) followers.add(response.on('close', () => followers.delete(response)))
      else response.end()
    } else if (pathname.endsWith('/events')) response.write(events.map(line).join(''))
    else if (query.has('history'))
      response.end(line(query.has('service') || query.has('node') ? history : trendsOf(size)))
    else if (pathname.endsWith('/skep/figures')) response.write(line(snapshotOf(size)))
    else if (pathname.endsWith('/services/app1')) response.end(line(app1))
    else if (pathname.endsWith('/services')) response.end(line([]))
    else if (pathname.endsWith('/tasks')) response.end(line([]))
    else if (/\/nodes\/n\d+$/.test(pathname)) response.end(line({ ID: pathname.split('/').at(-1) }))
    else if (pathname.endsWith('/logs')) response.end()
    else if (pathname.endsWith('/skep/rights') && size.rights) response.end(line(size.rights))
    else if (pathname.endsWith('/skep/volumes')) response.end(line({ Volumes: [], Missed: [] }))
    else if (pathname.endsWith('/skep/hosts')) response.end(line({ Hosts: hosts, Warnings: [] }))
    else if (pathname.endsWith('/_ping')) response.end('OK')
    else response.writeHead(404).end(line({ message: 'page not found' }))
  })
  await once(server.listen(socket), 'listening')
  return {
    url: `unix://${socket}`,
    paths,
    change: (change) => {
      for (const follower of followers) follower.write(line({ NowMs: fakeNowMs, ...change }))
    },
    close: () => {
      server.close()
      server.closeAllConnections()
    },
  }
}

function numbers(count: number): readonly number[] {
  return Array.from({ length: count }, (_, index) => index + 1)
}

/**
 * Returns the initial overview. Node N has the ID `nN` and the name edge-N, and service N has the
 * ID `sN` and the name appN. edge-3 is down, and app1 is being updated.
 */
export function overviewOf({ nodes, services, replicas }: Size): OverviewChange {
  const up = numbers(nodes).filter((node) => node !== 3)
  const DownSinceMs = fakeNowMs - 14 * minuteMs
  const task = (service: number, slot: number): PackedTask => {
    const first = [
      `t${service}-${slot}`,
      slot,
      `n${up[(service * replicas + slot) % up.length]}`,
      (fakeNowMs - 144 * hourMs) / 1000,
    ] as const
    return service === 1 && slot > 1
      ? [...first, slot === 2 ? { State: 'starting' } : { State: 'running', OldImage: 0 }]
      : first
  }
  const Update = {
    State: 'updating',
    StartedMs: fakeNowMs - 20 * minuteMs,
    Done: 1,
    Total: replicas,
    OnFailure: 'pause',
    Message: '',
  } as const
  return {
    NowMs: fakeNowMs,
    IsWhole: true,
    Texts: ['registry.local/shop/app:2.3.1'],
    Cluster: { Name: 'berlin', Scope: 'cluster', AnsweredBy: 'edge-1', UtcOffsetMs: hourMs },
    Nodes: numbers(nodes).map((node) => ({
      ID: `n${node}`,
      Name: `edge-${node}`,
      Role: node === 1 ? 'leader' : 'worker',
      Availability: 'active',
      ...(node === 3 ? { State: 'down', DownSinceMs } : { State: 'ready' }),
      Address: `10.8.0.${node}`,
      Architecture: 'x86_64',
      CPUs: 4,
      MemoryBytes: 8.2e9,
      AgentVersion: '1.4.0',
    })),
    Services: numbers(services).map((service) => ({
      ID: `s${service}`,
      Name: `app${service}`,
      Mode: 'replicated',
      Image: 'registry.local/shop/app:2.4.0',
      Running: replicas,
      Desired: replicas,
      MemoryLimitBytes: 5e8 / replicas,
      ...(service === 1
        ? { Running: replicas - 1, PreviousImage: 'registry.local/shop/app:2.3.1', Update }
        : {}),
    })),
    Tasks: Object.fromEntries(
      numbers(services).map((service) => [
        `s${service}`,
        numbers(replicas).map((slot) => task(service, slot)),
      ]),
    ),
    Conditions: [
      {
        ID: 'node:n3',
        Kind: 'node',
        Subject: 'edge-3',
        NodeID: 'n3',
        Title: 'edge-3 is down',
        Message: 'edge-3 has been down since 02:58.',
        SinceMs: DownSinceMs,
        Urgent: true,
        Follows: [],
        Help: 'The node rejoins automatically when it has power and a network connection.',
      },
    ],
  }
}

function snapshotOf({ nodes, services, replicas }: Size): UsageSnapshot {
  const usage = { Cpu: 0.46, Memory: 412e6, Received: 4e5, Sent: 16e5, Connections: 38 }
  const machine = { Cpus: 4, MemoryTotal: 8.2e9, Disk: 48e9, DiskTotal: 118e9, Tasks: 0 }
  return {
    AtMs: fakeNowMs,
    EveryMs: 2000,
    Tasks: [],
    Missed: [],
    Nodes: numbers(nodes).map((node) => ({
      ID: `n${node}`,
      Name: `edge-${node}`,
      ...usage,
      ...machine,
    })),
    Services: numbers(services).map((service) => ({
      ID: `s${service}`,
      Name: `app${service}`,
      Tasks: replicas,
      ...usage,
    })),
  }
}

/** Returns time series that have a gap near the start and a peak at two thirds of their length. */
function seriesOf(count: number, StepMs: number): UsageSeries {
  const hill = (top: number): (number | null)[] =>
    numbers(count).map((at) =>
      Math.round((at / count) * 20) === 4
        ? null
        : top * (0.3 + 0.7 * Math.exp(-(((at / count - 2 / 3) * 6) ** 2))),
    )
  return {
    StepMs,
    Cpu: hill(1.3),
    Memory: hill(460e6),
    Sent: hill(5e6),
    Received: hill(1e6),
    Connections: hill(122),
    Disk: hill(60e9),
  }
}

const history: History = {
  AtMs: fakeNowMs,
  Hour: seriesOf(60, minuteMs),
  Day: seriesOf(288, 5 * minuteMs),
  Missed: [],
}

function trendsOf({ services }: Size): ServiceTrends {
  const { Cpu = [], StepMs } = seriesOf(48, 30 * minuteMs)
  const Services = numbers(services).map((service) => ({
    ID: `s${service}`,
    Name: `app${service}`,
    Cpu,
  }))
  return { AtMs: fakeNowMs, StepMs, Services, Missed: [] }
}

const events = [
  {
    Type: 'service',
    Action: 'update',
    agoMs: 9 * hourMs,
    Attributes: { name: 'app1', 'image.old': 'shop/app:2.3.0', 'image.new': 'shop/app:2.3.1' },
  },
  {
    Type: 'node',
    Action: 'update',
    agoMs: 14 * minuteMs,
    Attributes: { name: 'edge-3', 'state.old': 'ready', 'state.new': 'down' },
  },
  {
    Type: 'task',
    Action: 'lose',
    agoMs: 14 * minuteMs - 1000,
    Attributes: {
      name: 'app1.3',
      service: 'app1',
      node: 'edge-3',
      message: 'app1.3 was lost with edge-3',
      series: 'a',
      count: '1',
    },
  },
].map(({ agoMs, Attributes, ...rest }) => ({
  ...rest,
  Actor: { ID: Attributes.name, Attributes },
  timeNano: (fakeNowMs - agoMs) * 1e6,
}))

const app1 = {
  ID: 's1',
  Spec: {
    Name: 'app1',
    Mode: { Replicated: { Replicas: 3 } },
    TaskTemplate: { ContainerSpec: { Image: 'registry.local/shop/app:2.4.0' } },
  },
}

const hosts = [
  { name: 'shop.example.com', Source: 'authority', days: 61, Trouble: '' },
  {
    name: 'old.example.com',
    Source: 'secret',
    days: -2,
    Trouble: 'secret <b>old</b> has an expired certificate',
  },
].map(({ name, Source, days, Trouble }) => ({
  DisplayName: name,
  Routes: [{ Path: '/', ServiceName: 'app1', Trouble: '' }],
  Certificate: {
    Source,
    Trouble,
    NotAfter: new Date(fakeNowMs + days * 24 * hourMs).toISOString(),
  },
}))
