// Tests the tunnel that carries clients of published ports between two nodes, on loopback. One
// ingress accepts the clients, and the other ingress has the tasks. The later tests use a peer that
// violates the protocol.

import { createHash, randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net'
import t, { type Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import type { CodedError } from '../../../core/base/error.ts'
import { asId, type NodeId, type TaskId } from '../../../core/base/id.ts'
import { below, numberedRandom } from '../../../core/base/random.ts'
import { defaultIngressPolicy } from '../../../core/object/ingress-policy.ts'
import type { BackendAddress } from '../../../net/balance/backend.ts'
import { createIngress, type Ingress, type IngressStatus } from '../../../net/balance/ingress.ts'
import type { MeshDialer } from '../../../net/balance/mesh/mesh.ts'
import { flowsMax, IngressTunnel, windowBytesMin } from '../../../net/balance/mesh/tunnel.ts'
import { frame, helloFlags } from '../../../net/balance/mesh/tunnel-frame.ts'
import type { IngressLimits } from '../../../net/balance/published-port.ts'
import { relayTools } from '../../../net/balance/relay-tools.ts'
import { takeDescriptor } from '../../../net/linux/sockets/socket.ts'
import { Memory } from '../../../net/native/memory.ts'
import { InPlaceSealer, inPlaceHeaderBytes } from '../../../net/secure/in-place-records.ts'
import { openTunnels, socketPair } from '../../support/tunnel-pair.ts'
import { waitFor } from '../../support/wait.ts'
import { freePorts } from '../../support/web/web.ts'

const tools = relayTools()
const farNode = asId<NodeId>('far')
const farMs = 3_600_000

async function until(what: string, isSo: () => boolean): Promise<void> {
  await waitFor({ what, timeoutMs: 20_000, everyMs: 5 }, isSo)
}

async function listenOn(t: Test, handle: (socket: Socket) => void): Promise<number> {
  const server: Server = createServer({ allowHalfOpen: true }, (socket) => {
    socket.on('error', () => undefined)
    t.teardown(() => socket.destroy())
    handle(socket)
  })
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.teardown(() => server.close())
  return (server.address() as AddressInfo).port
}

interface Pair {
  readonly port: number
  readonly near: Ingress
  readonly far: Ingress
  readonly tunnels: readonly [IngressTunnel, IngressTunnel]
  /** The error, if any, with which each tunnel closed. */
  readonly ends: (CodedError | undefined)[]
  /** The target task of each client that used a multiplexer stream instead of the tunnel. */
  readonly viaStreams: TaskId[]
  readonly publish: (tasks: Readonly<Record<string, number>>, policy?: object) => Promise<void>
  readonly rowOf: (ingress: Ingress) => IngressStatus | undefined
}

/** Opens a node for the clients, a node for the tasks, and a tunnel between them. */
async function openPair(t: Test, limits: Partial<IngressLimits> = {}): Promise<Pair> {
  const [port = 0, farPort = 0] = await freePorts(2)
  const viaStreams: TaskId[] = []
  const ends: (CodedError | undefined)[] = []
  const mesh: MeshDialer = {
    tunnelTo: () => tunnels[0],
    connect: async (to) => {
      viaStreams.push(to.taskId)
      const socket = connect({ port: to.port, host: '127.0.0.1', allowHalfOpen: true })
      await once(socket, 'connect')
      return socket
    },
    datagrams: () => {
      throw new Error('there is only the tunnel')
    },
  }
  const common = { log: () => undefined, clock: systemClock, limits }
  const near = createIngress({ ...common, mesh })
  const far = createIngress({ ...common, mesh })
  const tunnels = await openTunnels(t, { near, far }, (error) => ends.push(error))
  t.teardown(async () => {
    await Promise.all([near.close(), far.close()])
    for (const tunnel of tunnels) tunnel.close()
  })
  return {
    port,
    near,
    far,
    tunnels,
    ends,
    viaStreams,
    publish: async (tasks, policy) => {
      const common = {
        ...({ protocol: 'tcp', serviceName: 'web' } as const),
        ...(policy === undefined ? {} : { policy: { ...defaultIngressPolicy, ...policy } }),
      }
      const rowOf = (place: (taskId: TaskId, port: number) => BackendAddress): BackendAddress[] =>
        Object.entries(tasks).map(([name, port]) => place(asId<TaskId>(name), port))
      far.setTable([
        {
          ...common,
          port: farPort,
          backends: rowOf((taskId, port) => ({ taskId, address: '127.0.0.1', port })),
        },
      ])
      near.setTable([
        {
          ...common,
          port,
          backends: rowOf((taskId, port) => ({ taskId, nodeId: farNode, port })),
        },
      ])
      await until('both nodes listen', () =>
        [near, far].every((one) => one.status()[0]?.state === 'listening'),
      )
    },
    rowOf: (ingress) => ingress.status()[0],
  }
}

/**
 * Sends the data, half-closes the connection, and returns the whole response. Rejects if the
 * connection is reset.
 */
async function exchange(port: number, data: string): Promise<string> {
  const socket = connect({ port, host: '127.0.0.1' })
  socket.end(data)
  let answer = ''
  for await (const chunk of socket) answer += chunk
  return answer
}

const echo = (socket: Socket): void => void socket.pipe(socket)

t.test('data and a half-close are forwarded, and both nodes count the bytes', async (t) => {
  const { port, publish, near, far, rowOf, viaStreams, tunnels } = await openPair(t)
  await publish({ a: await listenOn(t, echo) })
  for (let at = 0; at < 40; at++) t.equal(await exchange(port, 'hello'), 'hello')
  const counts = { connectionsTotal: 40, bytesIn: 200, bytesOut: 200, failures: 0, connections: 0 }
  t.match(rowOf(near)?.backends[0], { ...counts, carried: 0, isHere: false })
  t.match(rowOf(far)?.backends[0], { ...counts, carried: 40, isHere: true })
  t.strictSame(viaStreams, [], 'all clients used the tunnel, across several key changes')
  t.strictSame(
    tunnels.map((tunnel) => tunnel.streamCount),
    [0, 0],
  )
})

t.test('large bodies arrive intact in both directions concurrently', async (t) => {
  const { port, publish } = await openPair(t)
  await publish({ a: await listenOn(t, echo) })
  const body = randomBytes(24 * 1024 * 1024)
  const socket = connect({ port, host: '127.0.0.1' })
  socket.end(body)
  const pieces: Buffer[] = []
  for await (const piece of socket) pieces.push(piece)
  t.ok(Buffer.concat(pieces).equals(body))
})

t.test('many concurrent large responses arrive intact', async (t) => {
  const { port, publish } = await openPair(t)
  const body = randomBytes(16 * 1024 * 1024)
  await publish({ a: await listenOn(t, (socket) => void socket.resume().end(body)) })
  const digest = (bytes: Buffer): string => createHash('sha256').update(bytes).digest('hex')
  const whole = digest(body)
  const clients = Array.from({ length: 8 }, async () => {
    const pieces: Buffer[] = []
    for await (const piece of connect({ port, host: '127.0.0.1' })) pieces.push(piece)
    return digest(Buffer.concat(pieces)) === whole
  })
  t.strictSame(await Promise.all(clients), Array(8).fill(true))
})

t.test(
  'a client that does not read blocks no other client, and eventually gets all of its data',
  async (t) => {
    const { port, publish, tunnels } = await openPair(t)
    const size = 32 * 1024 * 1024
    const source = await listenOn(t, (socket) => {
      socket.once('data', (word) => {
        if (String(word) === 'all') socket.end(Buffer.alloc(size, 'x'))
        else socket.end('small')
      })
    })
    await publish({ a: source })
    const slow = connect({ port, host: '127.0.0.1' })
    slow.pause()
    slow.write('all')
    let heard = -1
    await until('the tunnel is idle', () => {
      const isSame = tunnels[0].heard === heard
      heard = tunnels[0].heard
      return isSame && heard > 3
    })
    for (let at = 0; at < 20; at++) t.equal(await exchange(port, 'one'), 'small')
    let read = 0
    for await (const piece of slow) read += piece.length
    t.equal(read, size)
  },
)

t.test('a task that has half-closed still receives data from its client', async (t) => {
  const { port, publish } = await openPair(t)
  let heard = ''
  const target = await listenOn(t, (socket) => {
    socket.end('bye')
    socket.on('data', (data) => {
      heard += data
    })
  })
  await publish({ a: target })
  const socket = connect({ port, host: '127.0.0.1', allowHalfOpen: true })
  socket.resume()
  await once(socket, 'end')
  socket.end('and so on')
  await until('the task receives the data', () => heard === 'and so on')
})

t.test('a reset from either side is forwarded as a reset', async (t) => {
  const { port, publish } = await openPair(t)
  const errors: string[] = []
  const target = await listenOn(t, (socket) => {
    socket.on('error', (error) => errors.push('code' in error ? String(error.code) : ''))
    socket.on('data', (word) => {
      if (String(word) === 'reset') socket.resetAndDestroy()
      else socket.write(word)
    })
  })
  await publish({ a: target })
  await t.rejects(exchange(port, 'reset'), { code: 'ECONNRESET' })
  const socket = connect({ port, host: '127.0.0.1' })
  socket.write('x')
  await once(socket, 'data')
  socket.resetAndDestroy()
  await until('the task receives the reset', () => errors.includes('ECONNRESET'))
})

t.test('a client is retried on another task if a task refuses the connection', async (t) => {
  const { port, publish, near, rowOf, viaStreams } = await openPair(t)
  const [dead = 0] = await freePorts(1)
  await publish({ dead, a: await listenOn(t, echo) })
  for (let at = 0; at < 6; at++) t.equal(await exchange(port, `r${at}`), `r${at}`)
  const refused = rowOf(near)?.backends.find((one) => one.taskId === 'dead')
  t.equal(refused?.failures, 1, 'the task is avoided after its first failure')
  t.equal(rowOf(near)?.totals.retries, 1, 'the refused client has tried the other task')
  t.strictSame(viaStreams, [], 'the retry has used the tunnel too')
})

t.test('a stream to a draining task is rejected immediately', async (t) => {
  const { port, publish, near, far, rowOf } = await openPair(t, { connectTimeoutMs: farMs })
  await publish({ a: await listenOn(t, (socket) => socket.end('a')), b: await listenOn(t, echo) })
  await far.drain(asId<TaskId>('a'), Date.now() + farMs)
  t.equal(await exchange(port, 'x'), 'x', 'the other task responds')
  t.match(rowOf(near)?.backends[0], { taskId: 'a', failures: 1, connectionsTotal: 0 })
})

t.test('a client uses the multiplexer if the tunnel does not respond in time', async (t) => {
  const limits = { connectTimeoutMs: 200, holdMs: 100 }
  const { port, publish, far, viaStreams } = await openPair(t, limits)
  await publish({ a: await listenOn(t, echo) })
  t.capture(far, 'carryStream', () => undefined)
  t.equal(await exchange(port, 'x'), 'x')
  t.strictSame(viaStreams, ['a'])
})

t.test('a drain closes idle clients, but not a client that has just sent data', async (t) => {
  const { port, publish, far } = await openPair(t, { drainIdleMs: 200 })
  const a = await listenOn(t, echo)
  await publish({ a })
  const [silent, late] = [
    connect({ port, host: '127.0.0.1' }),
    connect({ port, host: '127.0.0.1' }),
  ]
  for (const socket of [silent, late]) {
    socket.write('x')
    await once(socket, 'data')
  }
  const ended = Promise.all([once(silent, 'end'), once(late, 'end')])
  await publish({ a, b: a })
  const drained = far.drain(asId<TaskId>('a'), Date.now() + farMs)
  late.write('late')
  const untilMs = Date.now() + 400
  while (Date.now() < untilMs); // This loop blocks both ingresses.
  t.equal(String((await once(late, 'data'))[0]), 'late')
  await ended
  await drained
})

t.test("the PROXY header reaches the task before the client's data", async (t) => {
  const { port, publish } = await openPair(t)
  await publish({ a: await listenOn(t, echo) }, { proxyProtocol: 'v1' })
  t.match(await exchange(port, 'GET'), /^PROXY TCP4 127\.0\.0\.1 127\.0\.0\.1 \d+ \d+\r\nGET$/)
})

t.test('a PROXY header with an impossible source does not close the tunnel', async (t) => {
  const { port, publish, ends, viaStreams } = await openPair(t)
  await publish({ a: await listenOn(t, echo) }, { trustedProxies: ['127.0.0.0/8'] })
  t.equal(await exchange(port, 'PROXY TCP4 127.0.0.7 127.0.0.1 4711 443\r\nx'), 'x')
  t.strictSame(viaStreams, [], 'a valid source uses the tunnel')
  await exchange(port, 'PROXY TCP4 0.0.0.0 127.0.0.1 4711 443\r\nx')
  t.strictSame(ends, [])
})

t.test('closing a tunnel immediately resets its connections on both nodes', async (t) => {
  const { port, publish, tunnels, ends, far, rowOf } = await openPair(t)
  let isTold = false
  const target = await listenOn(t, (socket) => {
    socket.on('data', () => socket.write('half an answer'))
    socket.on('error', () => {
      isTold = true
    })
  })
  await publish({ a: target })
  const socket = connect({ port, host: '127.0.0.1' })
  socket.write('x')
  await once(socket, 'data')
  const lost = new Promise<string>((resolve) => {
    socket.on('error', (error) => resolve('code' in error ? String(error.code) : ''))
  })
  tunnels[0].close()
  t.equal(await lost, 'ECONNRESET')
  await until('the task gets the reset', () => isTold)
  t.equal(rowOf(far)?.backends[0]?.connections, 0)
  t.equal(ends.length, 2)
  let isLateTold = false
  const onLost = (): void => {
    isLateTold = true
  }
  tunnels[0].use(9, { onFrame: () => undefined, onRoom: () => undefined, onLost })
  t.ok(isLateTold, 'a stream that registers after the close also gets onLost')
})

// The remaining tests use a peer that violates the protocol.

interface Rogue {
  readonly tunnel: IngressTunnel
  /** Sends these frames as one record. */
  readonly send: (...frames: readonly Uint8Array[]) => void
  readonly sendRaw: (bytes: Uint8Array) => void
  readonly opened: number[]
  /** The peer's socket, which is not read by default. */
  readonly socket: Socket
  /** Waits until the tunnel closes, and returns the error. */
  readonly end: () => Promise<CodedError>
}

function frameOf(type: number, id: number, payload: Uint8Array, length = payload.length): Buffer {
  const head = Buffer.alloc(8)
  head.writeUInt32BE(id)
  head.writeUInt32BE(type * 2 ** 24 + length, 4)
  return Buffer.concat([head, payload])
}

const nothing = new Uint8Array(0)
const target = Buffer.from('task 80 10.0.0.1 1234')

async function openRogue(t: Test, ingress?: Ingress): Promise<Rogue> {
  const [ours, theirs] = await socketPair(t)
  const [sendKey, receiveKey] = [randomBytes(32), randomBytes(32)]
  let ended: CodedError | undefined
  const opened: number[] = []
  const tunnel = new IngressTunnel({
    tools,
    fd: takeDescriptor(ours),
    rest: nothing,
    sendKey,
    receiveKey,
    isDialer: false,
    hasAes: false,
    onOpen: (from, id, to) => {
      opened.push(id)
      if (ingress !== undefined) ingress.carryStream(from, id, to)
      else
        from.use(id, { onFrame: () => undefined, onRoom: () => undefined, onLost: () => undefined })
    },
    onOpenFlow: (from, id, to) => {
      opened.push(id)
      if (ingress !== undefined) ingress.carryFlow(from, id, to)
      else from.useFlow(id, { onFrame: () => undefined, onLost: () => undefined })
    },
    onClosed: (_line, error) => {
      ended = error
    },
  })
  tunnel.start()
  t.teardown(() => tunnel.close())
  const sealer = new InPlaceSealer(receiveKey)
  t.teardown(() => sealer.free())
  const sendRaw = (bytes: Uint8Array): void => void theirs.write(bytes)
  return {
    tunnel,
    opened,
    sendRaw,
    socket: theirs,
    end: () => waitFor({ what: 'end of the tunnel', timeoutMs: 30_000, everyMs: 5 }, () => ended),
    send: (...frames) => {
      const plain = Buffer.concat(frames)
      const memory = new Memory(plain.length + 64)
      memory.bytes.set(plain, inPlaceHeaderBytes)
      sendRaw(memory.bytes.slice(0, sealer.seal(memory, 0, plain.length)))
    },
  }
}

const violations: readonly {
  readonly name: string
  readonly records: readonly (readonly Uint8Array[])[]
  readonly want: string
}[] = [
  {
    name: 'a frame that is longer than its record',
    records: [[frameOf(frame.data, 1, Buffer.alloc(10), 11)]],
    want: 'a frame of 11 bytes in a shorter record',
  },
  { name: 'an incomplete frame', records: [[Buffer.alloc(7)]], want: 'sent an incomplete frame' },
  {
    name: 'a stream that is open already',
    records: [[frameOf(frame.open, 1, target)], [frameOf(frame.open, 1, target)]],
    want: 'opened stream 1 twice',
  },
  {
    name: 'a stream with the id of a flow',
    records: [[frameOf(frame.openFlow, 1, target)], [frameOf(frame.open, 1, target)]],
    want: 'opened stream 1 twice',
  },
  {
    name: "a stream ID from the other side's range",
    records: [[frameOf(frame.open, 2, target)]],
    want: 'opened stream 2, an ID that it may not use',
  },
  {
    name: 'an invalid client address',
    records: [[frameOf(frame.open, 1, Buffer.from('task 80 1.1.1.1.1.1.1.1.1.1 80'))]],
    want: 'an unknown format',
  },
]

for (const { name, records, want } of violations) {
  t.test(`the tunnel closes when it receives ${name}`, async (t) => {
    const rogue = await openRogue(t)
    for (const frames of records) rogue.send(...frames)
    t.match(await rogue.end(), { code: 'bad-request', message: want })
  })
}

t.test('the tunnel closes when a record is too long or cannot be decrypted', async (t) => {
  const long = await openRogue(t)
  long.sendRaw(Buffer.from([0, 1, 0, 1]))
  t.match(await long.end(), { message: 'an oversized record of 65537 bytes' })
  const changed = await openRogue(t)
  changed.sendRaw(Buffer.concat([Buffer.from([0, 0, 0, 8]), Buffer.alloc(24)]))
  t.match(await changed.end(), { message: 'cannot be decrypted' })
})

t.test('random frames in random order do not break the node', async (t) => {
  const { port, publish, far, rowOf } = await openPair(t)
  const taskPort = await listenOn(t, echo)
  await publish({ a: taskPort })
  const random = numberedRandom(Number(process.env['SEED'] ?? 1))
  const draw = (count: number): number => below(random, count)
  const types = Object.values(frame)
  const ask = Buffer.from(`a ${taskPort} 127.0.0.1 1234`)
  for (let peer = 0; peer < 40; peer++) {
    const rogue = await openRogue(t, far)
    for (let record = 0; record < 12 && rogue.tunnel.isUsable; record++) {
      const frames = Array.from({ length: 1 + draw(6) }, () => {
        const type = types[draw(types.length)] ?? 0
        const isOpening = type === frame.open || type === frame.openFlow
        const payload = isOpening ? ask : Buffer.alloc(type === frame.credit ? 4 : draw(99))
        return frameOf(type, 1 + 2 * draw(3), payload)
      })
      rogue.send(...frames)
      // Yields to the event loop after some of the records.
      if (draw(2) === 0) await new Promise((resolve) => setImmediate(resolve))
    }
    rogue.tunnel.close()
  }
  await until('nothing is left open', () => rowOf(far)?.backends[0]?.connections === 0)
  t.equal(await exchange(port, 'still here'), 'still here')
})

t.test('a stream that exceeds its flow control credit closes the tunnel', async (t) => {
  const { port, publish, tunnels, ends } = await openPair(t)
  const deaf = await listenOn(t, (socket) => void socket.pause())
  await publish({ a: deaf })
  const socket = connect({ port, host: '127.0.0.1' })
  socket.on('error', () => undefined)
  await until('the stream is open', () => tunnels[1].streamCount === 1)
  // Writes directly to the tunnel, which bypasses the relay's flow control.
  const piece = Buffer.alloc(windowBytesMin / 4)
  await until('the other node closes the tunnel', () => {
    for (let count = 0; count < 8; count++) tunnels[0].write(frame.data, 1, piece)
    return ends.length > 0
  })
  t.ok(ends.some((error) => error?.message.includes('sent more than its window')))
})

t.test('UDP flows are opened only to a peer whose hello announces support for them', async (t) => {
  for (const [flags, want] of [
    [helloFlags.aes, false],
    [helloFlags.flows, true],
  ] as const) {
    const { tunnel, send } = await openRogue(t)
    t.notOk(tunnel.takesFlows, 'flows are not used before the hello')
    send(frameOf(frame.hello, 0, Uint8Array.of(flags)))
    await until('the hello', () => tunnel.heard > 0)
    t.equal(tunnel.takesFlows, want)
  }
})

t.test('a peer cannot open more flows than the limit, but can still open streams', async (t) => {
  const { send, opened } = await openRogue(t)
  for (let count = 0; count <= flowsMax; count++) {
    send(frameOf(frame.openFlow, 3 + 2 * count, target))
  }
  send(frameOf(frame.open, 1, target))
  await until('the stream', () => opened.at(-1) === 1)
  t.equal(opened.length, flowsMax + 1)
})

t.test(
  'a flood of datagrams is dropped without closing the tunnel or starving streams',
  async (t) => {
    const { tunnel, socket } = await openRogue(t)
    const datagram = Buffer.alloc(1_400)
    const flood = (): void => {
      for (let count = 0; count < 1_000; count++) tunnel.sendDatagram(2, datagram)
    }
    await until('the tunnel is congested', () => {
      flood()
      return tunnel.isCongested
    })
    flood()
    t.ok(tunnel.isUsable, 'the tunnel accepts new connections')
    t.ok(tunnel.roomFor(100, true) > 0, 'the tunnel has space for small requests')
    let hadRoom = false
    const onRoom = (): void => {
      hadRoom = true
    }
    tunnel.waitForRoom({ onFrame: () => undefined, onRoom, onLost: () => undefined })
    socket.on('data', flood).resume()
    await until('a large write gets space', () => hadRoom)
    socket.off('data', flood)
  },
)
