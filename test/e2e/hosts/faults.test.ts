// Tests routing by host name while tasks drain, die, hang or are missing. The tests run on
// loopback, with the task on the same node, behind a tunnel, and behind a multiplexer stream.

import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { readdirSync } from 'node:fs'
import { Agent, createServer as createHttpServer, type ServerResponse } from 'node:http'
import { connect as connectHttp2, constants, createServer as createHttp2Server } from 'node:http2'
import { createServer } from 'node:net'
import { type Duplex, duplexPair } from 'node:stream'
import t, { type Test } from 'tap'
import { asId, type NodeId } from '../../../core/base/id.ts'
import type { IngressBackend } from '../../../core/dispatch/host-table.ts'
import type { IngressPolicy } from '../../../core/object/ingress-policy.ts'
import type { MeshDialer } from '../../../net/balance/mesh/mesh.ts'
import type { IngressTunnel } from '../../../net/balance/mesh/tunnel.ts'
import { TunnelRelay } from '../../../net/balance/mesh/tunnel-relay.ts'
import type { IngressLimits } from '../../../net/balance/published-port.ts'
import { openTunnels } from '../../support/tunnel-pair.ts'
import {
  asTask,
  type Echo,
  echoOf,
  echoTask,
  freePorts,
  httpTask,
  noMesh,
  openWeb,
  RawClient,
  shop,
  site,
  until,
  type Web,
} from '../../support/web/web.ts'

type Way = 'here' | 'tunnel' | 'stream'

interface Shop extends Web {
  /** Sets the list of tasks on both nodes. */
  readonly setTasks: (
    tasks: readonly IngressBackend[],
    policy?: Partial<IngressPolicy>,
  ) => Promise<void>
  /**
   * Drains the task, as a worker does before stopping it. It also updates the other node, as the
   * managers would.
   */
  readonly drain: (task: IngressBackend, graceMs: number) => Promise<void>
  readonly tunnels: readonly IngressTunnel[]
  readonly openTunnel: () => Promise<readonly IngressTunnel[]>
}

const url = 'http://shop.test/'
const farMs = 3_600_000
const get = (path: string, more = ''): string =>
  `GET ${path} HTTP/1.1\r\nHost: shop.test\r\n${more}\r\n`

async function openShop(t: Test, way: Way, limits: Partial<IngressLimits> = {}): Promise<Shop> {
  const mesh: MeshDialer = {
    ...noMesh,
    tunnelTo: () => tunnels[0],
    connect: async ({ taskId, port }, { client }) => {
      const [near, other] = duplexPair()
      breakTogether(near, other)
      await far.ingress.carry({ taskId, port, client }, other, () => undefined)
      return near
    },
  }
  const web = await openWeb(t, { limits, mesh })
  const far = way === 'here' ? web : await openWeb(t, { limits })
  const tunnels: IngressTunnel[] = []
  const openTunnel = async (): Promise<readonly IngressTunnel[]> => {
    tunnels.push(...(await openTunnels(t, { near: web.ingress, far: far.ingress })))
    return tunnels
  }
  if (way === 'tunnel') await openTunnel()
  t.teardown(() => {
    for (const tunnel of tunnels) tunnel.close()
  })
  let known: readonly IngressBackend[] = []
  const tell = (tasks: readonly IngressBackend[], policy = {}): Promise<void> => {
    const nodeId = asId<NodeId>('far')
    known = tasks
    return web.serve(
      shop(
        way === 'here' ? tasks : tasks.map(({ taskId, port }) => ({ taskId, port, nodeId })),
        policy,
      ),
    )
  }
  return {
    ...web,
    tunnels,
    openTunnel,
    setTasks: async (tasks, policy) => {
      if (way !== 'here') far.ingress.setHosts({ ...shop(tasks, policy), sites: [] })
      await tell(tasks, policy)
    },
    drain: async (task, graceMs) => {
      const drained = far.ingress.drain(task.taskId, Date.now() + graceMs)
      if (way !== 'here') await tell(known.filter((one) => one !== task))
      await drained
    },
  }
}

function breakTogether(a: Duplex, b: Duplex): void {
  a.on('error', (error) => b.destroy(error))
  b.on('error', (error) => a.destroy(error))
}

function eachWay(name: string, act: (t: Test, way: Way) => Promise<void>): void {
  for (const way of ['here', 'tunnel', 'stream'] as const)
    t.test(`${name}: ${way}`, (t) => act(t, way))
}

eachWay('bodies arrive intact, bytes are counted, and no socket stays open', async (t, way) => {
  const web = await openShop(t, way)
  await web.setTasks([await httpTask(t, 'mirror', (request, response) => request.pipe(response))])
  await web.ask(url)
  const open = (): number => readdirSync('/proc/self/fd').length
  const before = open()
  const body = randomBytes(4 * 1024 * 1024)
  const { text } = await web.ask('https://shop.test/', { method: 'PUT', body })
  t.ok(Buffer.from(text, 'latin1').equals(body))
  for (let count = 0; count < 20; count++) await web.ask(url)
  for (let count = 0; count < 20; count++) {
    const client = await new RawClient(t, web.ports.http)
      .send(`${get('/', 'Content-Length: 9\r\n')}half`)
      .hear(/half/)
    client.socket.resetAndDestroy()
  }
  await until('all sockets are closed', () => open() <= before)
  await until('all traffic is counted', () => {
    const [totals] = web.ingress.hostStats()[0]?.totals ?? []
    return totals?.connections === 42 && Math.min(totals.bytesIn, totals.bytesOut) > body.length
  })
})

eachWay(
  "a draining task finishes its responses, and the client's next request goes to another task",
  async (t, way) => {
    const web = await openShop(t, way, { drainIdleMs: 1 })
    const held: ServerResponse[] = []
    const old = await httpTask(t, 'old', (request, response) => {
      if (request.url === '/') return void response.end('old')
      response.write('first half, ')
      held.push(response)
    })
    await web.setTasks([old])
    const idle = await new RawClient(t, web.ports.http).send(get('/')).hear(/old$/)
    const busy = await new RawClient(t, web.ports.http).send(get('/slow')).hear(/first half/)
    await web.setTasks([old, await echoTask(t, 'new')])
    let isDrained = false
    const drained = web.drain(old, farMs).then(() => {
      isDrained = true
    })
    for (let count = 0; count < 20; count++) t.equal(echoOf(await web.ask(url)).task, 'new')
    await idle
      .send(`${get('/', 'Content-Length: 0\r\n').replace('GET', 'POST')}`)
      .hear(/"task":"new"/)
    t.notOk(isDrained, 'the drain waits for a response in progress, even if it is idle')
    held[0]?.end('second half')
    await drained
    await busy.send(get('/')).hear(/second half.*"task":"new"/s)
  },
)

eachWay('a drain does not close an idle WebSocket', async (t, way) => {
  const web = await openShop(t, way, { drainIdleMs: 1 })
  const server = createHttpServer().on('upgrade', (_request, socket) => {
    socket.write(
      'HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n',
    )
    socket.pipe(socket)
  })
  const task = await asTask(t, 'one', server)
  await web.setTasks([task])
  const client = new RawClient(t, web.ports.http)
  await client.send(get('/', 'Connection: Upgrade\r\nUpgrade: websocket\r\n')).hear(/ 101 /)
  await web.setTasks([task, await echoTask(t, 'two')])
  await web.drain(task, 500)
  await client.send('still here').hear(/still here/)
  t.notOk(client.hasEnded)
})

eachWay('a request that its task aborted is retried only if a retry is safe', async (t, way) => {
  const web = await openShop(t, way)
  const seen: Echo[] = []
  let deaths = 0
  const dying = await httpTask(t, 'dying', (request, response) => {
    if (request.url === '/') return void response.end()
    deaths += 1
    request.socket.resetAndDestroy()
  })
  const other = await echoTask(t, 'other', seen)
  const table = [
    ...['GET', 'HEAD', 'OPTIONS', 'PUT', 'DELETE'].map((method) => ({
      method,
      body: '',
      status: 200,
    })),
    ...['POST', 'PATCH'].map((method) => ({ method, body: '', status: 502 })),
    { method: 'PUT', body: 'a body', status: 502 },
  ]
  for (const { method, body, status } of table) {
    const agent = new Agent({ keepAlive: true })
    await web.setTasks([dying])
    await web.ask(url, { agent })
    await web.setTasks([dying, other])
    seen.length = 0
    // A pooled connection that has been idle for a second is not reused for such requests, so the
    // other task may receive them.
    const before = deaths
    const answer = await web.ask(`${url}die`, { agent, method, body })
    const want = deaths > before ? status : 200
    t.same([answer.status, seen.length], [want, want === 200 ? 1 : 0], `${method} ${body}`)
    agent.destroy()
  }
  await web.setTasks([dying])
  deaths = 0
  t.match(await web.ask(`${url}die`), {
    status: 502,
    text: /a task of service shop did not send a valid HTTP response/,
  })
  t.equal(deaths, 2)
})

eachWay('any request is retried if no task has accepted it', async (t, way) => {
  const web = await openShop(t, way)
  const good = await echoTask(t, 'good')
  const [port = 0] = await freePorts(1)
  await web.setTasks([{ ...good, taskId: asId('deaf'), port }, good])
  for (let count = 0; count < 4; count++) {
    t.equal(echoOf(await web.ask(url, { method: 'POST', body: 'once' })).body, 'once')
  }
})

eachWay('a truncated response does not look complete, even without a length', async (t, way) => {
  const web = await openShop(t, way)
  const breaking = Promise.withResolvers<void>()
  const server = createServer((socket) =>
    socket.once('data', async (bytes) => {
      socket.write('HTTP/1.0 200 OK\r\n\r\nhalf')
      if (String(bytes).includes('/whole')) return void socket.end()
      await breaking.promise
      socket.resetAndDestroy()
    }),
  )
  await web.setTasks([await asTask(t, 'one', server)])
  t.equal((await web.ask(`${url}whole`)).text, 'half')
  const client = await new RawClient(t, web.ports.http).send(get('/')).hear(/half/)
  breaking.resolve()
  t.match((await client.ended()).text, /\r\n4\r\nhalf\r\n$/)
})

t.test('a request that was sent to a lost node is retried on another task', async (t) => {
  const web = await openShop(t, 'tunnel')
  const asked = Promise.withResolvers<void>()
  const lost = await httpTask(t, 'lost', () => asked.resolve())
  await web.setTasks([lost])
  const answer = web.ask(url)
  await asked.promise
  const nodeId = asId<NodeId>('far')
  await web.serve(
    shop([{ taskId: lost.taskId, port: lost.port, nodeId }, await echoTask(t, 'near')]),
  )
  web.tunnels[0]?.close()
  t.equal(echoOf(await answer).task, 'near')
})

t.test('a request through a tunnel causes one event in the relay of each node', async (t) => {
  const web = await openShop(t, 'tunnel')
  await web.setTasks([await echoTask(t, 'one')])
  const agent = new Agent({ keepAlive: true })
  t.teardown(() => agent.destroy())
  // The body fills the socket pair, so that the relay temporarily watches for free space.
  await web.ask(url, { agent, method: 'POST', body: 'x'.repeat(4_000_000) })
  await web.ask(url, { agent })
  const events = t.capture(TunnelRelay.prototype, 'onReady', TunnelRelay.prototype.onReady)
  for (let count = 0; count < 20; count++) await web.ask(url, { agent })
  const { length } = events()
  t.ok(length <= 2 * 20, `20 requests caused ${length} events`)
})

t.test(
  'a client that connected before the tunnel was established moves to the tunnel',
  async (t) => {
    const web = await openShop(t, 'stream')
    await web.setTasks([await echoTask(t, 'one')])
    const agent = new Agent({ keepAlive: true })
    await web.ask(url, { agent })
    const [tunnel] = await web.openTunnel()
    await until('the requests use the tunnel', async () => {
      t.equal((await web.ask(url, { agent, method: 'POST', body: 'b' })).status, 200)
      return tunnel?.streamCount === 1
    })
  },
)

t.test(
  'a request that an HTTP/2 task refused before processing is retried with its body',
  async (t) => {
    const web = await openShop(t, 'here')
    let refusals = 0
    const server = createHttp2Server().on('stream', (stream, headers) => {
      stream.on('error', () => undefined)
      if (headers[':path'] === '/always' || refusals % 2 === 0) {
        stream.once('data', () => stream.close(constants.NGHTTP2_REFUSED_STREAM))
      } else {
        stream.respond({ ':status': 200 })
        stream.pipe(stream)
      }
      refusals += 1
    })
    await web.serve({
      ...shop([await asTask(t, 'one', server)]),
      sites: [site('shop.test', { protocol: 'h2c' })],
    })
    t.match(await web.ask(url, { method: 'POST', body: 'small' }), { status: 200, text: 'small' })
    t.equal((await web.ask(`${url}always`, { method: 'POST', body: 'small' })).status, 502)
    t.equal(refusals, 4, 'each request is retried only once')
  },
)

t.test(
  'the number of requests that wait for a task is limited, and closed clients do not count',
  async (t) => {
    const web = await openShop(t, 'here', { connectionsPerPortMax: 5, holdMs: farMs })
    await web.setTasks([])
    const fill = async (): Promise<void> => {
      const session = connectHttp2(`http://127.0.0.1:${web.ports.http}`)
      const statuses: unknown[] = []
      for (let count = 0; count < 8; count++) {
        session
          .request({ ':authority': 'shop.test' })
          .on('response', (head) => statuses.push(head[':status']))
      }
      await until('the excess requests are rejected', () => statuses.length >= 3)
      await web.ask('http://other.test/')
      t.same(statuses, [503, 503, 503])
      session.destroy()
      await once(session, 'close')
    }
    await fill()
    await web.ask('http://other.test/')
    await fill()
  },
)

t.test('a request waits for a task, and gets status 503 if no task appears', async (t) => {
  const web = await openShop(t, 'here')
  await web.setTasks([])
  const held = web.ask(url, { method: 'POST', body: 'kept' })
  await web.ask('http://other.test/')
  await web.setTasks([await echoTask(t, 'late')])
  t.equal(echoOf(await held).body, 'kept')

  const hasty = await openShop(t, 'here', { holdMs: 200 })
  await hasty.setTasks([])
  t.match(await hasty.ask(url), {
    status: 503,
    text: /no task of service shop/,
    headers: { 'retry-after': '5' },
  })
})

t.test('a body transfer times out only when it is idle', async (t) => {
  const web = await openShop(t, 'here')
  const asked: string[] = []
  const task = await httpTask(t, 'one', (request, response) => {
    asked.push(request.url ?? '')
    if (request.url === '/upload') request.pipe(response)
  })
  await web.setTasks([task], { idleTimeoutMs: 3_000 })
  const client = new RawClient(t, web.ports.http).send(
    get('/upload', 'Transfer-Encoding: chunked\r\n'),
  )
  const trickle = setInterval(() => client.send('1\r\nx\r\n'), 50)
  t.teardown(() => clearInterval(trickle))
  for (const path of ['a', 'b'])
    t.match(await web.ask(url + path), { status: 504, text: /did not respond in time/ })
  t.same(asked.toSorted(), ['/a', '/b', '/upload'], 'the requests are not retried')
  t.notOk(client.hasEnded, 'the upload is still open after twice the timeout')
  clearInterval(trickle)
  await client.ended()
})

t.test('the request to the task is closed when the client disconnects', async (t) => {
  const web = await openShop(t, 'here')
  const server = createHttpServer()
  await web.setTasks([await asTask(t, 'one', server)])
  const gone = async (leave: (client: RawClient) => void): Promise<void> => {
    const client = new RawClient(t, web.ports.http).send(get('/poll'))
    const [, response] = await once(server, 'request')
    leave(client)
    await once(response, 'close')
  }
  await t.resolves(gone(({ socket }) => socket.resetAndDestroy()))
  await t.resolves(gone(({ socket }) => socket.destroy()))
})
