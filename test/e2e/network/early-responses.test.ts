// Tests that a reset never overtakes the data that preceded it, on loopback. Each test runs on
// every path between a client and a task.

import { once } from 'node:events'
import { connect as connectHttp2 } from 'node:http2'
import { connect, createServer, type Socket } from 'node:net'
import t, { type Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { createStreamDialer } from '../../../agent/traffic/process/mesh-streams.ts'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { createIngress } from '../../../net/balance/ingress.ts'
import type { IngressTunnel } from '../../../net/balance/mesh/tunnel.ts'
import { descriptorOf, unacknowledgedBytesOf } from '../../../net/linux/sockets/socket.ts'
import { openMeshPath } from '../../support/mesh-path.ts'
import { openTunnels } from '../../support/tunnel-pair.ts'
import { asTask, freePorts, noMesh, openWeb, shop, testRoot, until } from '../../support/web/web.ts'

const paths = ['this node', 'a tunnel', 'the multiplexer', 'a relaying manager'] as const
const upload = Buffer.alloc(4 * 2 ** 20)
/** This is more than a client's receive buffer holds, so a part of it waits in the proxy. */
const message = 'x'.repeat(400_000)
const refusal = 'HTTP/1.1 413 Too Large\r\nContent-Length: 4\r\n\r\nless'

/** Publishes a task on a port and as shop.test. The clients reach the task by the given path. */
async function publish(t: Test, path: (typeof paths)[number], handle: (socket: Socket) => void) {
  const task = await asTask(t, 'a', createServer({ allowHalfOpen: true }, handle))
  const far = createIngress({ log: () => undefined, clock: systemClock, mesh: noMesh })
  t.teardown(() => far.close())
  const { streams } = await openMeshPath(t, far, { isRelayed: path === 'a relaying manager' })
  const dialer = createStreamDialer({ streams, clock: systemClock })
  let tunnels: readonly IngressTunnel[] = []
  const web = await openWeb(t, { mesh: { ...dialer, tunnelTo: () => tunnels[0] } })
  if (path === 'a tunnel') tunnels = await openTunnels(t, { near: web.ingress, far })
  t.teardown(() => {
    for (const tunnel of tunnels) tunnel.close()
  })
  const [port = 0, farPort = 0] = await freePorts(2)
  const remote = { taskId: task.taskId, nodeId: asId<NodeId>('f'.repeat(25)), port: task.port }
  const backends = [path === 'this node' ? task : remote]
  const row = { protocol: 'tcp', serviceName: 'web' } as const
  far.setTable([{ ...row, port: farPort, backends: [task] }])
  web.ingress.setTable([{ ...row, port, backends }])
  await web.serve(shop(backends))
  const dial = (to = port): Socket => {
    const socket = connect({ port: to, host: '127.0.0.1', allowHalfOpen: true })
    t.teardown(() => socket.destroy())
    return socket.on('error', () => undefined)
  }
  const isIdle = (): boolean =>
    [web.ingress, far]
      .flatMap((ingress) => ingress.status())
      .every(({ backends }) => backends.every(({ connections }) => connections === 0))
  return { web, dial, isIdle }
}

function onEachPath(name: string, act: (t: Test, path: (typeof paths)[number]) => Promise<void>) {
  t.test(name, async (t) => {
    await Promise.all(paths.map((path) => act(t, path)))
  })
}

/** Returns a task that responds to the first bytes and closes without reading the rest. */
function refusing(response: string, how: 'reset' | 'half-close' = 'reset') {
  return (socket: Socket): void => {
    socket.once('data', () => {
      socket.pause()
      if (how === 'reset') socket.write(response, () => socket.resetAndDestroy())
      else socket.end(response, () => socket.destroy())
    })
  }
}

/** Resets the connection as soon as the peer's kernel has received the text. */
async function sendAndReset(socket: Socket, text: string): Promise<void> {
  await new Promise((resolve) => socket.write(text, resolve))
  await until('all is acknowledged', () => unacknowledgedBytesOf(descriptorOf(socket) ?? -1) === 0)
  socket.resetAndDestroy()
}

/** Returns everything that arrives until the connection ends in any way. */
async function readAll(socket: Socket): Promise<string> {
  let text = ''
  socket.on('data', (bytes) => {
    text += bytes
  })
  await new Promise((resolve) => socket.once('close', resolve).once('end', resolve).resume())
  return text
}

onEachPath(
  'a published port delivers a response that precedes the end of an upload',
  async (t, path) => {
    const { dial, isIdle } = await publish(t, path, refusing(refusal))
    const responses = Array.from({ length: 10 }, () => {
      const client = dial()
      client.write(upload)
      return readAll(client)
    })
    t.strictSame(await Promise.all(responses), Array(10).fill(refusal), path)
    await until('the connections are closed', isIdle)
  },
)

onEachPath('a domain delivers a response that precedes the end of an upload', async (t, path) => {
  const tasks = [refusing(refusal), refusing('HTTP/1.0 413 Too Large\r\n\r\nless', 'half-close')]
  for (const task of tasks) {
    const { web } = await publish(t, path, task)
    const session = connectHttp2(`https://127.0.0.1:${web.ports.https}`, {
      servername: 'shop.test',
      maxSessionMemory: 100,
      ca: testRoot.certificate,
    })
    t.teardown(() => session.destroy())
    const results = new Set<string>()
    for (let round = 0; round < 4; round++) {
      for (const scheme of ['http', 'https']) {
        const options = { method: 'POST', body: upload }
        const { status, text } = await web.ask(`${scheme}://shop.test/`, options)
        results.add(`${status} ${text}`)
      }
      const request = session.request({ ':authority': 'shop.test', ':method': 'POST' }).end(upload)
      const [headers] = await once(request, 'response')
      const [body] = await once(request, 'data')
      results.add(`${headers[':status']} ${body}`)
      request.destroy()
    }
    t.strictSame([...results], ['413 less'], path)
  }
})

onEachPath('a slow client receives everything that a task sent before a reset', async (t, path) => {
  const head = 'HTTP/1.1 200 OK\r\nContent-Length: 999999\r\n\r\n'
  let reset = Promise.withResolvers<void>()
  const { dial, web } = await publish(t, path, (socket) => {
    socket.once('data', () => reset.resolve(sendAndReset(socket, head + message)))
  })
  for (const client of [dial(), dial(web.ports.http)]) {
    client.pause().write('GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n')
    await reset.promise
    reset = Promise.withResolvers<void>()
    t.ok((await readAll(client)).endsWith(`\r\n\r\n${message}`), path)
  }
})

onEachPath('a slow task receives everything that a client sent before a reset', async (t, path) => {
  const accepted = Promise.withResolvers<Socket>()
  const { dial } = await publish(t, path, (socket) => accepted.resolve(socket.pause()))
  await sendAndReset(dial(), message)
  t.equal((await readAll(await accepted.promise)).length, message.length, path)
})

onEachPath(
  'a client that never reads or never stops sending is reset in the end',
  async (t, path) => {
    const silent = await publish(t, path, (socket) => void sendAndReset(socket, message))
    silent.dial().pause()
    await until('the client is connected', () => !silent.isIdle())
    const talker = (await publish(t, path, refusing(refusal))).dial()
    const timer = setInterval(() => talker.write('more'), 10)
    t.teardown(() => clearInterval(timer))
    t.equal(await readAll(talker), refusal, path)
    await until('the connection is closed', silent.isIdle)
  },
)
