// Tests the messages of `agent port-forward`. test/e2e/network/port-forward.test.ts tests its connections.

import { once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import t, { type Test } from 'tap'
import { type Answer, startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

async function start(t: Test, check: Answer, State = 'running') {
  const Status = { State, ContainerStatus: { ContainerID: 'c1' } }
  const server = await startApiServer({
    'GET /tasks/': () => ({ status: 404 }),
    'GET /tasks': () => ({ body: [{ ID: 't1', Slot: 1, ServiceID: 's', NodeID: 'n', Status }] }),
    'GET /services/': () => ({ body: { ID: 's', Spec: { Name: 'db' } } }),
    'GET /services': () => ({ body: [{ ID: 's', Spec: { Name: 'db' } }] }),
    'GET /nodes/n': () => ({ body: { Description: { Hostname: 'n2' } } }),
    'GET /nodes': () => ({ body: [{ Description: { Hostname: 'n2' } }] }),
    'POST /skep/containers/c1/dial': () => check,
  })
  t.teardown(server.close)
  return (...args: readonly string[]) => run(args, { env: { AGENT_HOST: server.host } })
}

t.test('an invalid port is refused', async (t) => {
  const cli = await start(t, { status: 204 })
  for (const ports of ['0', '80:0', '65536', '65536:80', 'http', '53/udp', '0.0.0.0:80:80', '']) {
    t.match(await cli('port-forward', 'db', ports), {
      exitCode: 1,
      err: /^invalid port .* LOCAL:PORT/,
    })
  }
})

t.test('the command fails immediately if the local port is in use', async (t) => {
  const holder = createServer().listen(0, '127.0.0.1')
  await once(holder, 'listening')
  t.teardown(() => void holder.close())
  const { port } = holder.address() as AddressInfo
  t.strictSame(await (await start(t, { status: 204 }))('port-forward', 'db', `${port}:80`), {
    exitCode: 1,
    out: '',
    err: `cannot listen on 127.0.0.1:${port}: the port is in use; choose another local port with LOCAL:80, or any free port with 0:80\n`,
  })
})

t.test('the command fails immediately if the task cannot be reached', async (t) => {
  const rows = [
    [{ status: 404 }, 'running', /^the agent of this manager is too old/],
    [{ status: 501 }, 'running', /^the agent of this manager is too old/],
    [
      { status: 409, body: { message: 'why' } },
      'running',
      /^cannot forward to db\.1 on n2: why\n$/,
    ],
    [
      { status: 204 },
      'pending',
      /^task t1 is pending: a port can only be forwarded to a task that/,
    ],
  ] as const
  for (const [check, state, err] of rows) {
    const cli = await start(t, check, state)
    t.match(await cli('port-forward', 'db', '0:80'), { exitCode: 1, out: /^$/, err })
  }
})

t.test('the shell completes services, slots and nodes', async (t) => {
  const cli = await start(t, { status: 204 })
  t.equal((await cli('__complete', '--', 'port-forward', '')).out, 'db\ndb.1\nn2\n')
})

t.test('a node that is down causes a warning, and an unknown name causes a hint', async (t) => {
  const holder = createServer().listen(0, '127.0.0.1')
  await once(holder, 'listening')
  // The port is taken, so the command ends after its checks.
  const { port } = holder.address() as AddressInfo
  const server = await startApiServer({
    'POST /skep/nodes/': ({ path }) => ({
      body: { ID: 'n', Name: 'shop7', State: path.includes('off') ? 'down' : 'ready' },
    }),
    'GET /services/': () => ({ status: 404 }),
    'GET /tasks/': () => ({ status: 404 }),
    'GET /services': () => ({ body: [] }),
    'GET /tasks': () => ({ body: [] }),
  })
  t.teardown(() => {
    holder.close()
    return server.close()
  })
  const errorOf = async (...args: readonly string[]): Promise<string> =>
    (await run(['-H', server.host, 'port-forward', ...args])).err
  t.match(await errorOf('off', `${port}:printer:80`), /^WARNING: shop7 is down/)
  t.match(await errorOf('on', `${port}:printer:80`), /^cannot listen/)
  t.match(await errorOf('shop7', '80'), /\nTo reach a node or its LAN/)
})
