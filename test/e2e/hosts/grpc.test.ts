// Tests the balancing of gRPC calls through the real web proxy. The client and the servers use a
// real gRPC library.

import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import { credentials, Metadata, status } from '@grpc/grpc-js'
import t, { type Test } from 'tap'
import { asId, type NodeId, type TaskId } from '../../../core/base/id.ts'
import type { IngressBackend } from '../../../core/dispatch/host-table.ts'
import type { IngressPolicy } from '../../../core/object/ingress-policy.ts'
import type { MeshDialer } from '../../../net/balance/mesh/mesh.ts'
import { windowTasksMax } from '../../../net/web/task-choice.ts'
import { GrpcChannel, type GrpcServer, startGrpcServer } from '../../support/web/grpc.ts'
import { asTask, noMesh, openWeb, site, testRoot, until, upstream } from '../../support/web/web.ts'

const sites = [site('rpc.test', { protocol: 'h2c' })]
const mesh: MeshDialer = {
  ...noMesh,
  connect: async ({ port }) => {
    const socket = connect({ host: '127.0.0.1', port, noDelay: true })
    await once(socket, 'connect')
    return socket
  },
}

type Task = GrpcServer & { readonly backend: IngressBackend }

/** Starts a task. A task whose name starts with "far" appears to be on another node. */
async function startTask(t: Test, name: string): Promise<Task> {
  const started = await startGrpcServer(name, '127.0.0.1:0')
  t.teardown(() => started.server.forceShutdown())
  const place = name.startsWith('far') ? { nodeId: asId<NodeId>('n2') } : { address: '127.0.0.1' }
  return { ...started, backend: { taskId: asId<TaskId>(name), port: started.port, ...place } }
}

async function open(t: Test, names: readonly string[], policy: Partial<IngressPolicy> = {}) {
  const web = await openWeb(t, { mesh })
  const serve = (tasks: readonly Pick<Task, 'backend'>[]): Promise<void> => {
    const backends = tasks.map(({ backend }) => backend)
    return web.serve({ sites, upstreams: [upstream('shop', backends, policy)] })
  }
  const openChannel = (): GrpcChannel => {
    const trust = credentials.createSsl(Buffer.from(testRoot.certificate))
    const channel = new GrpcChannel(`127.0.0.1:${web.ports.https}`, 'rpc.test', trust)
    t.teardown(() => channel.close())
    return channel
  }
  const tasks = await Promise.all(names.map((name) => startTask(t, name)))
  await serve(tasks)
  return { web, tasks, serve, openChannel, channel: openChannel() }
}

t.test('the calls of one channel alternate, and follow the replicas as they change', async (t) => {
  const { tasks, serve, channel } = await open(t, ['a', 'far'])
  t.same(await channel.count(20), { a: 10, far: 10 })
  const added = await startTask(t, 'c')
  await serve([...tasks, added])
  await until('the new task answers', async () => (await channel.ask()) === 'c')
  t.same(await channel.count(30), { a: 10, far: 10, c: 10 })
  await serve([added])
  await until('only the new task answers', async () => (await channel.count(3))['c'] === 3)
  t.same(await channel.count(10), { c: 10 })
})

t.test('streams that start together are spread evenly, and each keeps its task', async (t) => {
  const { channel } = await open(t, ['a', 'b', 'far'])
  const talk = async (): Promise<string> => {
    const call = channel.chat()
    call.write('one')
    await once(call, 'readable')
    return (await call.end('two').toArray()).join()
  }
  t.same(
    (await Promise.all(Array.from({ length: 6 }, talk))).sort(),
    ['a', 'a', 'b', 'b', 'far', 'far'].map((name) => `${name} one,${name} two`),
  )
})

t.test('channels that make only one call take turns', async (t) => {
  const { openChannel } = await open(t, ['a', 'b', 'c'])
  const names = await Promise.all([1, 2, 3].map(() => openChannel().ask()))
  t.same(names.sort(), ['a', 'b', 'c'])
})

t.test('errors keep their status and trailers, and a deadline cancels the call', async (t) => {
  const { tasks, channel } = await open(t, ['a', 'far'])
  for (const _ of tasks) {
    const error = await channel.ask('fail no such user: Zoë').catch((thrown) => thrown)
    t.has(error, { code: status.NOT_FOUND, details: 'no such user: Zoë' })
    t.same(error.metadata.get('x-reason'), ['unknown user'])
  }
  await until('a call with a deadline reaches a task and is cancelled there', async () => {
    const error = await channel.ask('wait', { deadline: Date.now() + 100 }).catch((one) => one)
    if (error.code !== status.DEADLINE_EXCEEDED) throw error
    return tasks.some(({ cancelled }) => cancelled.length > 0)
  })
  t.same(await channel.count(2), { a: 1, far: 1 })
})

t.test('a final space in an error message or in metadata does not fail the call', async (t) => {
  const { channel } = await open(t, ['a'])
  const error = await channel.ask('fail no such user: ').catch((thrown) => thrown)
  t.has(error, { code: status.NOT_FOUND, details: 'no such user:' })
  const metadata = new Metadata()
  metadata.set('x-name', 'Bob ')
  t.equal(await channel.ask('greet', {}, metadata), 'hello Bob')
})

t.test('a task that refuses connections loses no call, and is used once it listens', async (t) => {
  const { tasks, channel } = await open(t, ['a', 'b'])
  tasks[1]?.server.forceShutdown()
  t.same(await channel.count(20), { a: 20 })
  const { server } = await startGrpcServer('b', `127.0.0.1:${tasks[1]?.port}`)
  t.teardown(() => server.forceShutdown())
  await until('the task answers', async () => (await channel.ask()) === 'b')
})

t.test('a draining task finishes its stream and gets no new calls', async (t) => {
  const { web, channel } = await open(t, ['a', 'b'])
  const call = channel.chat()
  call.write('one')
  await once(call, 'readable')
  const drained = web.ingress.drain(asId<TaskId>('a'), Date.now() + 60_000)
  await until('only the other task answers', async () => (await channel.count(2))['b'] === 2)
  t.same(await channel.count(10), { b: 10 })
  t.same(await call.end('two').toArray(), ['a one', 'a two'])
  await drained
})

t.test('client affinity sends all calls of an address to one task', async (t) => {
  const { channel, openChannel } = await open(t, ['a', 'b', 'far'], { affinity: 'client' })
  const name = await openChannel().ask()
  t.same(await channel.count(12), { [name]: 12 })
})

t.test('prefer=local uses other nodes only if this node has no task', async (t) => {
  const { tasks, channel } = await open(t, ['a', 'b', 'far'], { prefer: 'local' })
  t.same(await channel.count(12), { a: 6, b: 6 })
  for (const { server } of tasks.slice(0, 2)) await new Promise((done) => server.tryShutdown(done))
  t.same(await channel.count(6), { far: 6 })
})

t.test('a channel reaches more tasks than it keeps connections to', async (t) => {
  const { tasks, serve, channel } = await open(t, ['a'])
  const reached = new Set<number>()
  let openCount = 0
  const relays = Array.from({ length: 3 * windowTasksMax }, async (_, at) => {
    const relay = createServer({ noDelay: true }, (socket) => {
      const onward = connect({ host: '127.0.0.1', port: tasks[0]?.port ?? 0, noDelay: true })
      reached.add(at)
      openCount += 1
      socket.pipe(onward.on('error', () => undefined)).pipe(socket)
      socket.on('close', () => {
        openCount -= 1
        onward.destroy()
      })
    })
    return { backend: await asTask(t, `task${at}`, relay) }
  })
  await serve(await Promise.all(relays))
  await until('the window has moved', async () => {
    await channel.count(windowTasksMax)
    return reached.size > windowTasksMax
  })
  await until('the surplus connections are closed', () => openCount <= windowTasksMax)
  t.equal(openCount, windowTasksMax)
})
