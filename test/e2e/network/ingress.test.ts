// Tests the ingress on loopback, with real sockets and with real web servers in separate processes.

import { type ChildProcess, spawn } from 'node:child_process'
import { createHash, randomBytes } from 'node:crypto'
import { createSocket, type Socket as DatagramSocket } from 'node:dgram'
import { once } from 'node:events'
import { closeSync, openSync, readdirSync, readFileSync } from 'node:fs'
import { Agent, get } from 'node:http'
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net'
import { PassThrough } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'
import t, { type Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { asId, type NodeId, type TaskId } from '../../../core/base/id.ts'
import { defaultIngressPolicy, type IngressPolicy } from '../../../core/object/ingress-policy.ts'
import { type BackendAddress, BackendPool, placeOf } from '../../../net/balance/backend.ts'
import { createIngress, type Ingress, type IngressRow } from '../../../net/balance/ingress.ts'
import type { MeshDialer } from '../../../net/balance/mesh/mesh.ts'
import { encodeProxyHeader, parseProxyHeader } from '../../../net/balance/proxy-protocol.ts'
import type { BalanceClock, IngressLimits } from '../../../net/balance/published-port.ts'
import { waitFor } from '../../support/wait.ts'
import { freePort } from '../../support/web/web.ts'

const clock = systemClock

/** A clock that runs 50 times as fast, for timeouts that take minutes. */
const fastClock: BalanceClock = {
  nowMs: () => systemClock.nowMs() * 50,
  sleep: (ms, signal) => systemClock.sleep(ms / 50, signal),
}

/** A clock that reports real time but sleeps 50 times less, so that idle checks run more often. */
const watchfulClock: BalanceClock = { nowMs: systemClock.nowMs, sleep: fastClock.sleep }

/** Returns a clock whose time changes only in `advance`. Its sleeps end soon in any case. */
function manualClock(): BalanceClock & { readonly advance: (ms: number) => Promise<void> } {
  let nowMs = systemClock.nowMs()
  const sleeping = new Set<Promise<void>>()
  return {
    nowMs: () => nowMs,
    sleep: (ms, signal) => {
      const sleep = fastClock.sleep(ms, signal).finally(() => sleeping.delete(sleep))
      sleeping.add(sleep)
      return sleep
    },
    // Resolves after every periodic check has seen the new time.
    advance: async (ms) => {
      nowMs += ms
      await Promise.allSettled(sleeping)
      await new Promise(setImmediate)
    },
  }
}

/** A mesh for tests in which all tasks are on the local node. */
const noMesh: MeshDialer = {
  connect: async () => {
    throw new Error('there is one node')
  },
  datagrams: () => {
    throw new Error('there is one node')
  },
}

/** True while a test runs with all of its tasks behind the multiplexer. */
let isMultiplexed = false

/** Runs a test with tasks on this node, and again with tasks behind the multiplexer, which has its own relay. */
function both(name: string, act: (t: Test) => Promise<void>): void {
  t.test(name, act)
  t.test(`${name}, through the multiplexer`, async (t) => {
    isMultiplexed = true
    t.teardown(() => {
      isMultiplexed = false
    })
    await act(t)
  })
}

function open(t: Test, limits: Partial<IngressLimits> = {}, time: BalanceClock = clock): Ingress {
  const openNode = (mesh: MeshDialer): Ingress => {
    const ingress = createIngress({ log: () => undefined, clock: time, mesh, limits })
    t.teardown(() => ingress.close())
    return ingress
  }
  if (!isMultiplexed) return openNode(noMesh)
  // A TCP socket replaces the multiplexer's stream, and a second ingress carries the datagrams.
  // Each task's address serves as its node's ID.
  const far = openNode(noMesh)
  const near = openNode({
    connect: async ({ nodeId, port }, { timeoutMs }) => {
      const socket = connect({ host: nodeId, port, allowHalfOpen: true, noDelay: true })
      socket.on('error', () => undefined)
      try {
        await once(socket, 'connect', { signal: AbortSignal.timeout(timeoutMs) })
        return socket
      } catch (error) {
        socket.destroy()
        throw error
      }
    },
    datagrams: ({ taskId, port }, { client, ...events }) =>
      far.carryDatagrams({ taskId, port, client }, events),
  })
  const asRemote = (place: BackendAddress): BackendAddress => ({
    taskId: place.taskId,
    nodeId: asId<NodeId>(placeOf(place)),
    port: place.port,
  })
  const setTable = (rows: readonly IngressRow[]): void => {
    near.setTable(rows.map((each) => ({ ...each, backends: each.backends.map(asRemote) })))
    far.setTable(
      rows.filter(({ protocol }) => protocol === 'udp').map((each) => ({ ...each, port: 0 })),
    )
  }
  return { ...near, setTable }
}

async function until(what: string, isSo: () => boolean): Promise<void> {
  await waitFor({ what, timeoutMs: 10_000, everyMs: 5 }, isSo)
}

async function listening(ingress: Ingress): Promise<void> {
  await until('ingress listens', () => ingress.status().every((row) => row.state === 'listening'))
}

/** Starts a TCP server that passes each connection to `handle`, and returns its port. */
async function serve(t: Test, handle: (socket: Socket) => void): Promise<number> {
  const server: Server = createServer({ allowHalfOpen: true }, (socket) => {
    socket.on('error', () => undefined)
    handle(socket)
  })
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.teardown(() => server.close())
  return (server.address() as AddressInfo).port
}

function backend(name: string, port: number): BackendAddress {
  return { taskId: asId<TaskId>(name), address: '127.0.0.1', port }
}

function row(port: number, ...backends: BackendAddress[]): IngressRow {
  return { port, protocol: 'tcp', serviceName: 'web', backends }
}

/**
 * Sends the data, half-closes the connection, and returns the whole response. Rejects if the
 * connection is reset.
 */
async function exchange(port: number, data: string, host = '127.0.0.1'): Promise<string> {
  const socket = connect({ port, host })
  socket.end(data)
  let answer = ''
  for await (const chunk of socket) answer += chunk
  return answer
}

function destroyAll(sockets: readonly Socket[]): void {
  for (const socket of sockets) socket.destroy()
}

const echo = (socket: Socket): void => void socket.pipe(socket)

t.test(
  'neither a change to one port nor a client from another node touches the other ports',
  async (t) => {
    const ingress = open(t)
    const target = await serve(t, echo)
    const rows: IngressRow[] = []
    for (let at = 0; at < 10; at++) rows.push(row(await freePort(), backend(`t${at}`, target)))
    ingress.setTable(rows)
    const sets = t.capture(BackendPool.prototype, 'set', BackendPool.prototype.set)
    ingress.setTable(rows.map((each, at) => (at === 3 ? row(each.port) : each)))
    t.equal(sets().length, 1)
    const looks = t.capture(BackendPool.prototype, 'all', BackendPool.prototype.all)
    const carry = async (): Promise<void> => {
      const to = {
        taskId: asId<TaskId>('t9'),
        port: target,
        client: { address: '127.0.0.1', port: 1 },
      }
      const client = new PassThrough()
      await ingress.carry(to, client, () => client.destroy())
    }
    await carry()
    looks()
    await carry()
    t.equal(new Set(looks().map(({ receiver }) => receiver)).size, 1)
  },
)

both('data and a half-close are forwarded over IPv4 and IPv6', async (t) => {
  const ingress = open(t)
  const port = await freePort()
  ingress.setTable([row(port, backend('a', await serve(t, echo)))])
  await listening(ingress)
  t.equal(await exchange(port, 'hello'), 'hello')
  t.equal(await exchange(port, 'six', '::1'), 'six')
  const [status] = ingress.status()
  t.match(status?.backends[0], { connectionsTotal: 2, bytesIn: 8, bytesOut: 8, failures: 0 })
})

both('a slow client that has half-closed receives the whole response', async (t) => {
  const ingress = open(t)
  const port = await freePort()
  const size = 8 * 1024 * 1024
  const source = await serve(t, (socket) => {
    socket.resume().on('end', () => socket.end(Buffer.alloc(size, 'x')))
  })
  ingress.setTable([row(port, backend('a', source))])
  await listening(ingress)
  const socket = connect({ port, host: '127.0.0.1', allowHalfOpen: true })
  socket.end('go')
  let read = 0
  let chunks = 0
  for await (const chunk of socket) {
    read += chunk.length
    if (chunks++ % 16 === 0) await sleep(1)
  }
  t.equal(read, size)
})

both('a task that has half-closed still receives data from its client', async (t) => {
  const ingress = open(t)
  const port = await freePort()
  let heard = ''
  const target = await serve(t, (socket) => {
    socket.end('bye')
    socket.on('data', (data) => {
      heard += data
    })
  })
  ingress.setTable([row(port, backend('a', target))])
  await listening(ingress)
  const socket = connect({ port, host: '127.0.0.1', allowHalfOpen: true })
  socket.resume()
  await once(socket, 'end')
  socket.end('and so on')
  await until('the task receives the data', () => heard === 'and so on')
})

both('a reset from the task is forwarded to the client', async (t) => {
  const ingress = open(t)
  const port = await freePort()
  const target = await serve(t, (socket) => socket.once('data', () => socket.resetAndDestroy()))
  ingress.setTable([row(port, backend('a', target))])
  await listening(ingress)
  await t.rejects(exchange(port, 'x'), { code: 'ECONNRESET' })
})

both('a client is retried on another backend if a backend refuses the connection', async (t) => {
  const ingress = open(t)
  const port = await freePort()
  const dead = backend('dead', await freePort())
  ingress.setTable([row(port, dead, backend('a', await serve(t, echo)))])
  await listening(ingress)
  for (let at = 0; at < 6; at++) t.equal(await exchange(port, `r${at}`), `r${at}`)
  const refused = ingress.status()[0]?.backends.find((one) => one.taskId === 'dead')
  t.equal(refused?.failures, 1, 'the backend is avoided after its first failure')
  t.equal(ingress.status()[0]?.totals.retries, 1)
})

t.test('a task that accepts connections and resets them is soon avoided', async (t) => {
  const ingress = open(t)
  const port = await freePort()
  const breaker = await serve(t, (socket) => socket.once('data', () => socket.resetAndDestroy()))
  ingress.setTable([row(port, backend('bad', breaker), backend('a', await serve(t, echo)))])
  await listening(ingress)
  const ended = []
  for (let at = 0; at < 12; at++) ended.push(await exchange(port, 'x').catch(() => 'reset'))
  const resets = ended.filter((answer) => answer === 'reset')
  t.equal(resets.length, 3, ended.join())
})

t.test('connections are spread evenly', async (t) => {
  const ingress = open(t)
  const port = await freePort()
  const [a, b] = [await serve(t, echo), await serve(t, echo)]
  ingress.setTable([row(port, backend('a', a), backend('b', b))])
  await listening(ingress)
  const sockets = Array.from({ length: 10 }, () => connect({ port, host: '127.0.0.1' }))
  t.teardown(() => destroyAll(sockets))
  const counts = (): (number | undefined)[] =>
    ingress.status()[0]?.backends.map((one) => one.connections) ?? []
  await until('all are open', () => counts().join() === '5,5')
})

t.test('a connection waits for a backend to appear, and is reset if none does', async (t) => {
  const ingress = open(t, { holdMs: 300 })
  const port = await freePort()
  ingress.setTable([row(port)])
  await listening(ingress)
  const waiting = exchange(port, 'early')
  await until('the connection is held', () => ingress.status()[0]?.held === 1)
  ingress.setTable([row(port, backend('a', await serve(t, echo)))])
  t.equal(await waiting, 'early')
  ingress.setTable([row(port)])
  await t.rejects(exchange(port, 'never'), { code: 'ECONNRESET' })
  t.equal(ingress.status()[0]?.refused, 1)
})

t.test('a port that another program uses is reported, and is bound once it is free', async (t) => {
  const other = createServer().listen(0, '0.0.0.0')
  await once(other, 'listening')
  const { port } = other.address() as AddressInfo
  const ingress = open(t)
  ingress.setTable([row(port, backend('a', await serve(t, echo)))])
  await until('the port has failed', () => ingress.status()[0]?.state === 'failed')
  t.match(ingress.status()[0]?.reason, `port ${port}/tcp is in use by another program`)
  other.close()
  await listening(ingress)
  t.equal(await exchange(port, 'mine'), 'mine')
})

t.test('a removed port stops listening immediately, but its connections stay open', async (t) => {
  const ingress = open(t)
  const port = await freePort()
  ingress.setTable([row(port, backend('a', await serve(t, echo)))])
  await listening(ingress)
  const socket = connect({ port, host: '127.0.0.1' })
  socket.write('one')
  t.equal(String((await once(socket, 'data'))[0]), 'one')
  ingress.setTable([])
  t.strictSame(ingress.status(), [])
  await t.rejects(exchange(port, 'x'), { code: 'ECONNREFUSED' })
  socket.write('two')
  t.equal(String((await once(socket, 'data'))[0]), 'two')
  socket.destroy()
})

both('clients above the connection limit of a port are rejected', async (t) => {
  const ingress = open(t, { connectionsPerPortMax: 2 })
  const port = await freePort()
  ingress.setTable([row(port, backend('a', await serve(t, echo)))])
  await listening(ingress)
  const kept = [connect({ port, host: '127.0.0.1' }), connect({ port, host: '127.0.0.1' })]
  t.teardown(() => destroyAll(kept))
  await until('two are open', () => ingress.status()[0]?.connections === 2)
  await t.rejects(exchange(port, 'third'), { code: 'ECONNRESET' })
})

/** A drain deadline that no test reaches, so a drain that finishes cannot have waited for it. */
const farMs = 3_600_000

both('a drained task gets no new connections, and its idle connections are closed', async (t) => {
  const ingress = open(t, { drainIdleMs: 200 })
  const port = await freePort()
  const [a, b] = [await serve(t, echo), await serve(t, (socket) => socket.resume().end('b'))]
  ingress.setTable([row(port, backend('a', a))])
  await listening(ingress)
  const socket = connect({ port, host: '127.0.0.1' })
  socket.write('x')
  await once(socket, 'data')
  const drained = ingress.drain(asId<TaskId>('a'), Date.now() + farMs)
  ingress.setTable([row(port, backend('a', a), backend('b', b))])
  t.equal(
    await exchange(port, 'new'),
    'b',
    'the task stays drained even if a stale table lists it again',
  )
  await once(socket, 'end')
  await drained
  ingress.setTable([row(port, backend('a', a), backend('b', b))])
  const answers = [await exchange(port, ''), await exchange(port, ''), await exchange(port, '')]
  t.strictSame(answers, ['b', 'b', 'b'])
})

t.test(
  'a drain does not treat a client as idle while a busy node has not read its data',
  async (t) => {
    const ingress = open(t, { drainIdleMs: 200 })
    const port = await freePort()
    const a = backend('a', await serve(t, echo))
    ingress.setTable([row(port, a)])
    await listening(ingress)
    const socket = connect({ port, host: '127.0.0.1' })
    socket.write('x')
    await once(socket, 'data')
    ingress.setTable([row(port, a, backend('b', 1))])
    const drained = ingress.drain(asId<TaskId>('a'), Date.now() + farMs)
    socket.write('late')
    const untilMs = Date.now() + 500
    while (Date.now() < untilMs); // This loop blocks the ingress.
    const [answer] = await once(socket, 'data')
    t.equal(String(answer), 'late')
    await drained
  },
)

t.test('a client and a task that never close their side do not delay a drain', async (t) => {
  const ingress = open(t, { drainIdleMs: 200 })
  const port = await freePort()
  const deaf = await serve(t, (socket) => {
    t.teardown(() => socket.destroy())
    socket.on('data', (data) => socket.write(data))
  })
  ingress.setTable([row(port, backend('a', deaf))])
  await listening(ingress)
  const socket = connect({ port, host: '127.0.0.1', allowHalfOpen: true })
  socket.on('error', () => undefined)
  t.teardown(() => socket.destroy())
  socket.write('x')
  await once(socket, 'data')
  ingress.setTable([row(port, backend('a', deaf), backend('b', 1))])
  await ingress.drain(asId<TaskId>('a'), Date.now() + farMs)
})

/** Opens a busy connection to task `a`, whose service has the given drain timeout. */
async function openBusy(t: Test, drainTimeoutMs: number, time: BalanceClock = clock) {
  const ingress = open(t, {}, time)
  const port = await freePort()
  const a = backend('a', await serve(t, echo))
  const policy = { ...defaultIngressPolicy, drainTimeoutMs }
  const publish = (...others: readonly string[]): void =>
    ingress.setTable([{ ...row(port, a, ...others.map((name) => backend(name, 1))), policy }])
  publish()
  await listening(ingress)
  const socket = connect({ port, host: '127.0.0.1' })
  socket.on('data', () => setTimeout(() => socket.destroyed || socket.write('x'), 20))
  t.teardown(() => socket.destroy())
  socket.write('x')
  await once(socket, 'data')
  return { ingress, socket, publish }
}

for (const [limit, drainTimeoutMs, deadlineMs] of [
  ['its deadline', farMs, 300],
  ["the service's drain timeout", 300, farMs],
] as const) {
  t.test(`a drain finishes at ${limit} even if a connection is busy`, async (t) => {
    const time = manualClock()
    const { ingress, socket, publish } = await openBusy(t, drainTimeoutMs, time)
    publish('b')
    let isDrained = false
    const drained = ingress.drain(asId<TaskId>('a'), time.nowMs() + deadlineMs).then(() => {
      isDrained = true
    })
    await time.advance(299)
    await once(socket, 'data')
    t.notOk(isDrained, 'the drain does not finish early')
    await time.advance(1)
    await drained
    t.notOk(socket.destroyed, 'the connection stays open until its task stops')
  })
}

t.test('a drain waits only as long as another task can take over', async (t) => {
  const { ingress, socket, publish } = await openBusy(t, farMs)
  let isDrained = false
  const drained = ingress.drain(asId<TaskId>('a'), Infinity).then(() => {
    isDrained = true
  })
  publish('b')
  for (let count = 0; count < 10; count++) await once(socket, 'data')
  t.notOk(isDrained, 'a successor that is listed in the same iteration counts')
  publish()
  await drained
  await once(socket, 'data')
})

interface WebServer {
  readonly port: number
  readonly child: ChildProcess
}

async function webServer(t: Test, name: string, delayMs: number): Promise<WebServer> {
  const file = new URL('../../support/programs/http-backend.program.ts', import.meta.url).pathname
  const child = spawn(process.execPath, [file, name, String(delayMs)], {
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  t.teardown(() => child.kill('SIGKILL'))
  const [line] = await once(child.stdout, 'data')
  return { port: Number(line), child }
}

async function request(port: number, agent: Agent): Promise<string> {
  return await new Promise<string>((resolve, reject) => {
    const asked = get({ port, host: '127.0.0.1', agent }, (response) => {
      let body = ''
      response.on('data', (chunk) => {
        body += chunk
      })
      response.on('end', () => resolve(body))
      response.on('error', reject)
    })
    asked.on('error', reject)
  })
}

interface Load {
  readonly answers: string[]
  readonly failures: string[]
  readonly stop: () => Promise<void>
}

/** Starts clients that each send requests sequentially. */
function load(
  port: number,
  options: { readonly clients: number; readonly keepAlive: boolean; readonly pauseMs: number },
): Load {
  const agent = new Agent({ keepAlive: options.keepAlive, maxSockets: options.clients })
  const answers: string[] = []
  const failures: string[] = []
  let isOn = true
  const clients = Array.from({ length: options.clients }, async () => {
    while (isOn) {
      await request(port, agent).then(
        (answer) => answers.push(answer),
        (error) => failures.push(String(error)),
      )
      await sleep(options.pauseMs)
    }
  })
  const stop = async (): Promise<void> => {
    isOn = false
    await Promise.all(clients)
    agent.destroy()
  }
  return { answers, failures, stop }
}

for (const keepAlive of [false, true]) {
  const kind = keepAlive ? 'kept connections' : 'a connection for each request'
  t.test(`no request is lost when tasks are replaced under load, ${kind}`, async (t) => {
    const ingress = open(t)
    const port = await freePort()
    let servers = [
      { name: 'a0', ...(await webServer(t, 'a0', 10)) },
      { name: 'b0', ...(await webServer(t, 'b0', 10)) },
    ]
    const publish = (): void =>
      ingress.setTable([row(port, ...servers.map((one) => backend(one.name, one.port)))])
    publish()
    await listening(ingress)
    const clients = load(port, { clients: 12, keepAlive, pauseMs: keepAlive ? 3 : 0 })
    await until('there is load', () => clients.answers.length > 50)
    for (const round of [1, 2]) {
      const [old] = servers
      if (old === undefined) break
      const fresh = { name: `c${round}`, ...(await webServer(t, `c${round}`, 10)) }
      servers = [...servers.slice(1), fresh]
      const drained = ingress.drain(asId<TaskId>(old.name), Date.now() + 1_000)
      publish()
      await drained
      // Keep-alive connections never close without help, so the task is sent SIGTERM to close them.
      old.child.kill(keepAlive ? 'SIGTERM' : 'SIGKILL')
      await once(old.child, 'exit')
      const seen = clients.answers.length
      await until('the load continues', () => clients.answers.length > seen + 50)
    }
    await clients.stop()
    t.strictSame(clients.failures, [])
    t.match(new Set(clients.answers), new Set(['a0', 'b0', 'c1', 'c2']))
    t.comment(`${clients.answers.length} requests`)
  })
}

async function datagramServer(t: Test, name: string): Promise<DatagramSocket> {
  const socket = createSocket('udp4')
  socket.on('message', (data, from) => socket.send(`${name}:${data}`, from.port, from.address))
  socket.bind(0, '127.0.0.1')
  await once(socket, 'listening')
  t.teardown(() => socket.close())
  return socket
}

async function ask(client: DatagramSocket, port: number, data: string): Promise<string> {
  client.send(data, port, '127.0.0.1')
  const [answer] = await once(client, 'message', { signal: AbortSignal.timeout(3_000) })
  return String(answer)
}

function datagramClient(t: Test): DatagramSocket {
  const client = createSocket('udp4')
  t.teardown(() => client.close())
  return client
}

both('each UDP client stays with one task, and clients are spread across tasks', async (t) => {
  const ingress = open(t)
  const port = await freePort()
  const [a, b] = [await datagramServer(t, 'a'), await datagramServer(t, 'b')]
  const table = (...names: string[]): void =>
    ingress.setTable([
      {
        port,
        protocol: 'udp',
        serviceName: 'dns',
        backends: [backend('a', a.address().port), backend('b', b.address().port)].filter((one) =>
          names.includes(one.taskId),
        ),
      },
    ])
  table('a', 'b')
  await listening(ingress)
  const [one, two] = [datagramClient(t), datagramClient(t)]
  t.equal(await ask(one, port, '1'), 'a:1')
  t.equal(await ask(two, port, '2'), 'b:2')
  t.equal(await ask(one, port, '3'), 'a:3')
  table('b')
  t.equal(
    await ask(one, port, '4'),
    'b:4',
    'a flow moves to another task when its task leaves the table',
  )
  t.match(ingress.status()[0], { connections: 2 })
})

both('the number of UDP flows is limited by evicting the least recently used flow', async (t) => {
  const ingress = open(t, { udpFlowsPerPortMax: 3 })
  const port = await freePort()
  const server = await datagramServer(t, 'a')
  const backends = [backend('a', server.address().port)]
  ingress.setTable([{ port, protocol: 'udp', serviceName: 'dns', backends }])
  await listening(ingress)
  for (let at = 0; at < 5; at++) t.equal(await ask(datagramClient(t), port, 'x'), 'a:x')
  t.equal(ingress.status()[0]?.connections, 3)
})

both('a UDP flow expires after 10 s if it had one request, and otherwise after 60 s', async (t) => {
  const time = manualClock()
  const ingress = open(t, {}, time)
  const port = await freePort()
  const server = await datagramServer(t, 'a')
  const backends = [backend('a', server.address().port)]
  ingress.setTable([{ port, protocol: 'udp', serviceName: 'dns', backends }])
  await listening(ingress)
  const talker = datagramClient(t)
  await ask(talker, port, '1')
  await ask(talker, port, '2')
  await ask(datagramClient(t), port, 'once')
  t.equal(ingress.status()[0]?.connections, 2)
  const counts = []
  for (const ms of [9_999, 1, 49_999, 1]) {
    await time.advance(ms)
    counts.push(ingress.status()[0]?.connections)
  }
  t.strictSame(counts, [2, 1, 1, 0])
})

both('a UDP client moves to another task if its task is not listening', async (t) => {
  const ingress = open(t)
  const port = await freePort()
  const a = await datagramServer(t, 'a')
  const dead = backend('dead', await freePort())
  const backends = [dead, backend('a', a.address().port)]
  ingress.setTable([{ port, protocol: 'udp', serviceName: 'dns', backends }])
  await listening(ingress)
  const client = datagramClient(t)
  client.send('lost', port, '127.0.0.1')
  const failures = (): number | undefined =>
    ingress.status()[0]?.backends.find((one) => one.taskId === 'dead')?.failures
  await until('the failure is counted', () => failures() === 1)
  t.equal(await ask(client, port, 'again'), 'a:again')
})

both('tasks with unroutable addresses are skipped for TCP and UDP', async (t) => {
  const ingress = open(t)
  const port = await freePort()
  // The kernel rejects both addresses before sending anything. One is a broadcast address, and the
  // other is link-local without an interface.
  const lost = ['255.255.255.255', 'fe80::1'].map((address) => ({
    ...backend(address, 9),
    address,
  }))
  const a = await datagramServer(t, 'a')
  ingress.setTable([
    row(port, ...lost, backend('a', await serve(t, echo))),
    { ...row(port, ...lost, backend('a', a.address().port)), protocol: 'udp' },
  ])
  await listening(ingress)
  t.equal(await ask(datagramClient(t), port, '1'), 'a:1')
  t.equal(await exchange(port, 'hello'), 'hello')
  for (const { backends } of ingress.status()) t.equal(backends[0]?.failures, 1)
})

both('a connection is reset after its idle timeout', async (t) => {
  const ingress = open(t, { tcpIdleMs: 20_000 }, fastClock)
  const port = await freePort()
  ingress.setTable([row(port, backend('a', await serve(t, echo)))])
  await listening(ingress)
  const socket = connect({ port, host: '127.0.0.1' })
  const [error] = await once(socket, 'error')
  t.match(error, { code: 'ECONNRESET' })
})

both(
  'the clients of an unresponsive task are reset, and the task is avoided for a while',
  async (t) => {
    const ingress = open(t, {}, watchfulClock)
    const port = await freePort()
    const mute = await serve(t, (socket) => socket.resume())
    const policy = { ...defaultIngressPolicy, idleTimeoutMs: 500 }
    const backends = [backend('mute', mute), backend('a', await serve(t, echo))]
    ingress.setTable([{ ...row(port, ...backends), policy }])
    await listening(ingress)
    const ask = (): Promise<string> => exchange(port, 'x').catch(({ code }) => code)
    const first = await Promise.all(Array.from({ length: 12 }, ask))
    const resets = first.filter((answer) => answer === 'ECONNRESET')
    t.ok(resets.length >= 3, first.join())
    t.equal(
      first.filter((answer) => answer === 'x').length,
      12 - resets.length,
      'the other clients are served',
    )
    t.strictSame([await ask(), await ask(), await ask(), await ask()], ['x', 'x', 'x', 'x'])
  },
)

/** Starts a server that never accepts connections, fills its backlog, and returns its port. */
async function stuckServer(t: Test): Promise<number> {
  const script = `const server = require('node:net').createServer().listen(0, '127.0.0.1', 1, () => {
    require('node:fs').writeSync(1, String(server.address().port))
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0)
  })`
  const child = spawn(process.execPath, ['-e', script], { stdio: ['ignore', 'pipe', 'inherit'] })
  t.teardown(() => child.kill('SIGKILL'))
  const port = Number((await once(child.stdout, 'data'))[0])
  const first = Array.from({ length: 4 }, () => connect({ port, host: '127.0.0.1' }))
  t.teardown(() => destroyAll(first))
  await until(
    'the backlog is full',
    () => first.filter(({ connecting }) => !connecting).length >= 2,
  )
  return port
}

both(
  'after a connect timeout, a client is retried on another task or reset if there is none',
  async (t) => {
    const ingress = open(t, { holdMs: 500 })
    const port = await freePort()
    const stuck = backend('stuck', await stuckServer(t))
    const policy = { ...defaultIngressPolicy, connectTimeoutMs: 300 }
    ingress.setTable([{ ...row(port, stuck), policy }])
    await listening(ingress)
    await t.rejects(exchange(port, 'x'), { code: 'ECONNRESET' })
    ingress.setTable([{ ...row(port, stuck, backend('a', await serve(t, echo))), policy }])
    for (let at = 0; at < 6; at++) t.equal(await exchange(port, `r${at}`), `r${at}`)
  },
)

both('slow or idle clients cannot exceed the connection limit for their address', async (t) => {
  const ingress = open(t, {}, watchfulClock)
  const port = await freePort()
  const policy = { ...defaultIngressPolicy, idleTimeoutMs: 2_000, clientConnectionsMax: 20 }
  // Like a web server, this task does not respond until the request is complete.
  const patient = await serve(t, (socket) => {
    let asked = ''
    socket.on('data', (data) => {
      asked += data
      if (asked.endsWith('\n')) socket.end('page')
    })
  })
  ingress.setTable([{ ...row(port, backend('a', patient)), policy }])
  await listening(ingress)
  const slow = Array.from({ length: 30 }, () =>
    connect({ port, host: '127.0.0.1', localAddress: '127.0.0.2' }),
  )
  t.teardown(() => destroyAll(slow))
  const isOpen = (socket: Socket): boolean => !socket.destroyed
  for (const socket of slow) {
    socket.on('error', () => undefined)
    socket.write('G')
  }
  await until('clients above the limit are rejected', () => slow.filter(isOpen).length === 20)
  t.equal(await exchange(port, 'GET\n'), 'page')
  const dribblers = slow.filter(isOpen).slice(0, 10)
  const dribble = setInterval(() => dribblers.map((socket) => socket.write('E')), 50)
  t.teardown(() => clearInterval(dribble))
  await until('idle clients are disconnected', () => slow.filter(isOpen).length === 10)
  t.ok(dribblers.every(isOpen), 'clients that keep sending stay connected')
  t.equal(await exchange(port, 'GET\n'), 'page')
})

/** Sends `head` followed by "hello", and returns the response. */
async function askBehind(port: number, head: Uint8Array): Promise<string> {
  const socket = connect({ port, host: '127.0.0.1' })
  socket.write(head)
  socket.end('hello')
  let answer = ''
  for await (const chunk of socket) answer += chunk
  return answer
}

both('a task can receive the client address in a text or binary PROXY header', async (t) => {
  const ingress = open(t)
  const port = await freePort()
  const target = backend('a', await serve(t, echo))
  for (const proxyProtocol of ['v1', 'v2'] as const) {
    const policy = { ...defaultIngressPolicy, proxyProtocol }
    ingress.setTable([{ ...row(port, target), policy }])
    await listening(ingress)
    const answer = await exchange(port, 'hello')
    const header = parseProxyHeader(Buffer.from(answer, 'latin1'))
    if (proxyProtocol === 'v1') {
      t.match(answer, new RegExp(`^PROXY TCP4 127.0.0.1 127.0.0.1 \\d+ ${port}\r\nhello$`))
      t.match(header?.pair, { destination: { address: '127.0.0.1', port } })
    } else t.match(answer, /^\r\n\r\n\0\r\nQUIT\n!/)
  }
})

both(
  'a trusted proxy supplies the client address, and is rejected without a PROXY header',
  async (t) => {
    const ingress = open(t)
    const port = await freePort()
    const policy: IngressPolicy = {
      ...defaultIngressPolicy,
      proxyProtocol: 'v1',
      trustedProxies: ['127.0.0.0/8'],
    }
    ingress.setTable([{ ...row(port, backend('a', await serve(t, echo))), policy }])
    await listening(ingress)
    const pair = {
      source: { address: '203.0.113.7', port: 4_711 },
      destination: { address: '198.51.100.1', port: 443 },
    }
    for (const version of ['v1', 'v2'] as const) {
      const answer = await askBehind(port, encodeProxyHeader(version, pair))
      t.equal(answer, 'PROXY TCP4 203.0.113.7 198.51.100.1 4711 443\r\nhello', version)
    }
    await t.rejects(exchange(port, 'GET / HTTP/1.1\r\n\r\n'), { code: 'ECONNRESET' })
    t.match(ingress.status()[0], { badHeaders: 1 })
    t.match(
      await exchange(port, 'GET', '::1'),
      /^PROXY TCP6 ::1 ::1 \d+ \d+\r\nGET$/,
      'an untrusted client needs no header',
    )
  },
)

/** Opens a port that trusts PROXY headers from loopback. */
async function openBehindBalancer(
  t: Test,
  ...backends: BackendAddress[]
): Promise<{ readonly ingress: Ingress; readonly port: number }> {
  const ingress = open(t, { holdMs: farMs })
  const port = await freePort()
  const policy = { ...defaultIngressPolicy, trustedProxies: ['127.0.0.0/8'] }
  ingress.setTable([{ ...row(port, ...backends), policy }])
  await listening(ingress)
  return { ingress, port }
}

const textHeader = 'PROXY TCP4 127.0.0.7 127.0.0.1 4711 443\r\n'

both('a PROXY header may arrive in pieces, and an incomplete one is rejected', async (t) => {
  const { ingress, port } = await openBehindBalancer(t, backend('a', await serve(t, echo)))
  const socket = connect({ port, host: '127.0.0.1', noDelay: true })
  socket.write(textHeader.slice(0, 20))
  await until('the balancer is admitted', () => ingress.status()[0]?.connections === 1)
  socket.end(`${textHeader.slice(20)}hello`)
  t.equal((await socket.toArray()).join(''), 'hello')
  for (const sent of [textHeader.slice(0, 20), '']) {
    await t.rejects(exchange(port, sent), { code: 'ECONNRESET' })
  }
  t.match(ingress.status()[0], { badHeaders: 2, refused: 0 })
  await until('all connections are closed', () => ingress.status()[0]?.connections === 0)
})

t.test('a balancer that resets its connection is no longer held', async (t) => {
  const { ingress, port } = await openBehindBalancer(t)
  const before = readdirSync('/proc/self/fd').length
  const socket = connect({ port, host: '127.0.0.1' })
  socket.write(textHeader)
  await until('the balancer is held', () => ingress.status()[0]?.held === 1)
  socket.resetAndDestroy()
  await until('the connection is closed', () => ingress.status()[0]?.connections === 0)
  t.match(ingress.status()[0], { held: 0, badHeaders: 0 })
  await until('no descriptor is left', () => readdirSync('/proc/self/fd').length <= before)
})

both('one client has no more connections than its service allows', async (t) => {
  const ingress = open(t)
  const port = await freePort()
  const policy = { ...defaultIngressPolicy, clientConnectionsMax: 2 }
  ingress.setTable([{ ...row(port, backend('a', await serve(t, echo))), policy }])
  await listening(ingress)
  const kept = [connect({ port, host: '127.0.0.1' }), connect({ port, host: '127.0.0.1' })]
  t.teardown(() => destroyAll(kept))
  await until('two are open', () => ingress.status()[0]?.connections === 2)
  await t.rejects(exchange(port, 'third'), { code: 'ECONNRESET' })
  t.equal(await exchange(port, 'other', '::1'), 'other')
  kept[0]?.destroy()
  await until('one is open', () => ingress.status()[0]?.connections === 1)
  t.equal(await exchange(port, 'again'), 'again')
})

both('a large bidirectional stream arrives intact', async (t) => {
  const ingress = open(t)
  const port = await freePort()
  ingress.setTable([row(port, backend('a', await serve(t, echo)))])
  await listening(ingress)
  const block = randomBytes(1 << 20)
  const socket = connect({ port, host: '127.0.0.1', allowHalfOpen: true })
  const [sent, read] = [createHash('sha256'), createHash('sha256')]
  const reading = (async () => {
    let chunks = 0
    for await (const chunk of socket) {
      read.update(chunk)
      // The reader is occasionally slow. No data may be lost or buffered without limit.
      if (chunks++ % 200 === 0) await sleep(2)
    }
  })()
  for (let at = 0; at < 48; at++) {
    block.writeUInt32LE(at)
    sent.update(block)
    if (!socket.write(Buffer.from(block))) await once(socket, 'drain')
  }
  socket.end()
  await reading
  t.equal(read.digest('hex'), sent.digest('hex'))
})

t.test(
  'clients wait while there are no free file descriptors, and are served afterwards',
  async (t) => {
    const ingress = open(t)
    const port = await freePort()
    ingress.setTable([row(port, backend('a', await serve(t, echo)))])
    await listening(ingress)
    const client = laterClient(port)
    // No process can be spawned without file descriptors, so the process that changes the limit is
    // started first.
    const limits = readFileSync('/proc/self/limits', 'utf8')
    const before = /^Max open files\s+(\d+)/m.exec(limits)?.[1]
    const set = (soft: string): string => `read x; prlimit --pid=${process.pid} --nofile=${soft}:`
    const script = `${set('1')}; ${set(before ?? '1024')}`
    const setter = spawn('bash', ['-c', script], { stdio: ['pipe', 'inherit', 'inherit'] })
    setter.stdin.write('\n')
    await until('there are no descriptors', () => !canOpen())
    client.ask()
    await until('the status reports the problem', () =>
      /descriptors/.test(ingress.status()[0]?.reason ?? ''),
    )
    setter.stdin.end('\n')
    t.equal(await client.answer, 'hello')
    t.equal(ingress.status()[0]?.reason, undefined)
  },
)

function canOpen(): boolean {
  try {
    closeSync(openSync('/dev/null', 'r'))
    return true
  } catch {
    return false
  }
}

/**
 * Starts a client in a separate process with its own file descriptors. The client sends its request
 * when `ask` is called.
 */
function laterClient(port: number): {
  readonly ask: () => void
  readonly answer: Promise<string>
} {
  const script = `read go; printf hello | timeout 10 bash -c 'exec 3<>/dev/tcp/127.0.0.1/${port}; cat >&3; head -c 5 <&3'`
  const child = spawn('bash', ['-c', script], { stdio: ['pipe', 'pipe', 'inherit'] })
  let text = ''
  child.stdout.on('data', (chunk) => {
    text += chunk
  })
  const answer = once(child, 'exit').then(() => text)
  return { ask: () => void child.stdin.end('go\n'), answer }
}

both('aborted connections leak no resources', async (t) => {
  const ingress = open(t)
  const port = await freePort()
  const talker = await serve(t, (socket) => {
    // This task keeps writing after its client has disconnected.
    const timer = setInterval(() => socket.write('more'), 5)
    socket.on('close', () => clearInterval(timer))
  })
  const breaker = await serve(t, (socket) => {
    socket.once('data', () => socket.resetAndDestroy())
  })
  ingress.setTable([row(port, backend('talker', talker), backend('breaker', breaker))])
  await listening(ingress)
  const before = readdirSync('/proc/self/fd').length
  for (let at = 0; at < 60; at++) {
    const socket = connect({ port, host: '127.0.0.1' })
    socket.on('error', () => undefined)
    socket.write('x')
    if (at % 3 === 0) await once(socket, 'connect')
    if (at % 2 === 0) socket.destroy()
    else socket.resetAndDestroy()
  }
  await until('all connections are over', () => {
    const isOpen = ingress.status()[0]?.backends.some(({ connections }) => connections > 0)
    return ingress.status()[0]?.connections === 0 && isOpen === false
  })
  await until('no descriptor is left', () => readdirSync('/proc/self/fd').length <= before)
})

both('when a port is full, clients that have sent no data are evicted', async (t) => {
  const ingress = open(t, { connectionsPerPortMax: 3 }, fastClock)
  const port = await freePort()
  ingress.setTable([row(port, backend('a', await serve(t, echo)))])
  await listening(ingress)
  const talker = connect({ port, host: '127.0.0.1' })
  talker.write('x')
  await once(talker, 'data')
  const mute = [connect({ port, host: '127.0.0.1' }), connect({ port, host: '127.0.0.1' })]
  for (const socket of mute) socket.on('error', () => undefined)
  t.teardown(() => destroyAll([talker, ...mute]))
  await until('the port is full', () => ingress.status()[0]?.connections === 3)
  const answer = await waitFor({ what: 'room', timeoutMs: 10_000, everyMs: 50 }, async () => {
    return await exchange(port, 'hello').catch(() => undefined)
  })
  t.equal(answer, 'hello')
  talker.write('y')
  t.equal(
    String((await once(talker, 'data'))[0]),
    'y',
    'a client that has sent data stays connected',
  )
})

t.test('a UDP flow from another node is closed when its task leaves the table', async (t) => {
  const ingress = open(t)
  const task = backend('a', await freePort())
  const udp = { ...row(await freePort(), task), protocol: 'udp' } as const
  for (const next of [[{ ...udp, backends: [] }], []]) {
    ingress.setTable([udp])
    await listening(ingress)
    let isEnded = false
    const onFailed = (): void => {
      isEnded = true
    }
    const to = { ...task, client: { address: '127.0.0.1', port: 4_000 } }
    ingress.carryDatagrams(to, { onMessage: () => undefined, onFailed })
    ingress.setTable(next)
    t.ok(isEnded, next.length === 0 ? 'with its port' : 'alone')
  }
})
