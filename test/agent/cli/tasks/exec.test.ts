// Tests how `agent exec` chooses a container, and how it handles streams and the exit code.

import type { Duplex } from 'node:stream'
import t, { type Test } from 'tap'
import { encodeFrame } from '../../../../agent/base/log-frames.ts'
import { type Routes, startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

const task = (slot: number, state = 'running') => ({
  ID: `task${slot}`,
  Slot: slot,
  NodeID: 'n1',
  Status: { State: state, ContainerStatus: { ContainerID: `container${slot}` } },
})

const member = {
  ID: 'm',
  Spec: {
    Name: 'shop_web',
    Labels: { 'com.docker.stack.namespace': 'shop' },
    TaskTemplate: { ContainerSpec: { Image: 'a' } },
  },
}

async function start(
  t: Test,
  tasks: readonly object[],
  talk: (socket: Duplex) => void,
  routes: Routes = {},
) {
  const server = await startApiServer(
    {
      ...routes,
      'GET /tasks/': () => ({ status: 404, body: { message: 'no such task' } }),
      'GET /tasks': () => ({ body: tasks }),
      'GET /services/web': () => ({ body: { ID: 's', Spec: { Name: 'web' } } }),
      'GET /services/s': () => ({ body: { Spec: { Name: 'web' } } }),
      'GET /nodes': () => ({
        body: [
          { ID: 'n2', Description: { Hostname: 'n1' } },
          { ID: 'n1abc', Description: { Hostname: 'edge.example.com' } },
        ],
      }),
      'POST /containers/': () => ({ body: { Id: 'e1' } }),
      'GET /exec/e1/json': () => ({ body: { ExitCode: 3 } }),
    },
    undefined,
    talk,
  )
  t.teardown(server.close)
  return server
}

const text = (text: string): Uint8Array => new TextEncoder().encode(text)

t.test("exec forwards stdout and stderr, and exits with the command's exit code", async (t) => {
  const server = await start(t, [task(1), task(2)], (socket) => {
    socket.write(encodeFrame('stdout', text('one\n')))
    socket.end(encodeFrame('stderr', text('two\n')))
  })
  const ended = await run(['-H', server.host, 'exec', '-e', 'A=1', 'web.2', 'ls', '-l'])
  t.strictSame(ended, { exitCode: 3, out: 'one\n', err: 'two\n' })
  const created = server.requests.find(({ method }) => method === 'POST')
  t.equal(created?.path, '/containers/container2/exec')
  t.match(created?.body, { Cmd: ['ls', '-l'], Env: ['A=1'], AttachStdin: false, Tty: false })
})

t.test('with --interactive, stdin is forwarded to the command', async (t) => {
  const server = await start(t, [task(1)], (socket) => {
    let typed = ''
    socket.on('data', (bytes) => {
      typed += bytes
      if (typed === 'typed') socket.end(encodeFrame('stdout', text(typed)))
    })
  })
  const ended = await run(['-H', server.host, 'exec', '-i', 'web', 'cat'], { input: 'typed' })
  t.equal(ended.out, 'typed')
})

t.test('a service with several tasks has to be named with a slot', async (t) => {
  const server = await start(t, [task(1), task(2)], () => undefined)
  const ask = async (name: string) => (await run(['-H', server.host, 'exec', name, 'ls'])).err
  t.equal(await ask('web'), 'web has 2 tasks; specify one of them: web.1, web.2\n')
  t.equal(await ask('web.7'), 'no such task or slot: web.7\n')
  const updated = await start(t, [task(1), { ...task(1), ID: 'newer' }], () => undefined)
  const both = await run(['-H', updated.host, 'exec', 'web.1', 'ls'])
  t.equal(both.err, 'web.1 has 2 tasks; specify one of them: newer, task1\n')
  const away = { ...task(1, 'orphaned'), ID: 'away' }
  const waiting = await start(t, [task(1, 'pending'), away], () => undefined)
  const none = await run(['-H', waiting.host, 'exec', 'web.1', 'ls'])
  t.match(none.err, /^task task1 is pending: /)
  const other = await start(t, [task(1, 'preparing')], () => undefined)
  t.match(
    (await run(['-H', other.host, 'exec', 'web.1', 'ls'])).err,
    'task task1 is preparing: commands can only be run in a task that is starting or running',
  )
})

t.test('exec chooses the live task of a slot or node, even if it is not healthy', async (t) => {
  const dead = { ...task(1, 'failed'), ID: 'dead', DesiredState: 'shutdown', CreatedAt: '2030' }
  const global = [
    { ...task(1, 'starting'), Slot: 0, NodeID: 'n2' },
    { ...task(2, 'starting'), Slot: 0, NodeID: 'n1abc' },
  ]
  const table = [
    ['web.1', [dead, task(2), task(1, 'starting')], 'container1'],
    ['web', [dead, task(1, 'starting')], 'container1'],
    ['web.1', [{ ...task(1), DesiredState: 'complete' }], 'container1'],
    ['web.1', [{ ...task(1), DesiredState: 'shutdown' }, task(1, 'ready')], 'container1'],
    ['web.1', [{ ...task(1), ServiceID: 's', Status: { State: 'starting' } }], 'web.1.task1'],
    ['web.n1', global, 'container1'],
    ['web.n1a', global, 'container2'],
    ['web.edge.example.com', global, 'container2'],
  ] as const
  for (const [name, tasks, container] of table) {
    const server = await start(t, tasks, (socket) => socket.end())
    await run(['-H', server.host, 'exec', name, 'ls'])
    const created = server.requests.find(({ method }) => method === 'POST')
    t.equal(created?.path, `/containers/${container}/exec`, name)
  }
})

t.test('exec warns about input that it does not pass, and keeps the exit code', async (t) => {
  const server = await start(t, [task(1)], (socket) => socket.resume().end())
  const exec = (...flags: string[]) =>
    run(['-H', server.host, 'exec', ...flags, 'web', 'psql'], { input: 'SELECT 1' })
  t.match(await exec(), { exitCode: 3, err: /^WARNING: .* did not receive .* add --interactive/ })
  for (const flag of ['-i', '-T', '--interactive=false']) t.equal((await exec(flag)).err, '', flag)
})

t.test('stack exec has the defaults of Compose for the replica and the streams', async (t) => {
  const files = { 'compose.yaml': 'name: shop\nservices: {web: {image: a}}' }
  const routes = {
    'GET /services/': () => ({ body: member }),
    'GET /services': () => ({ body: [member] }),
  }
  const tasks = [task(3), task(2), task(1, 'pending')]
  for (const [line, options, container, AttachStdin, Tty] of [
    ['web', { files, input: 'dump' }, 2, true, false],
    ['-it web', { files, input: 'dump' }, 2, true, false],
    ['web', { files, isTty: true }, 2, true, true],
    ['-T web', { files, isTty: true }, 2, true, false],
    ['--interactive=false web', { files }, 2, false, false],
    ['-p shop --index 3 web', {}, 3, true, false],
    ['-p shop shop_web.3', {}, 3, true, false],
  ] as const) {
    const server = await start(t, tasks, (socket) => socket.resume().end(), routes)
    const words = ['-H', server.host, 'stack', 'exec', ...line.split(' '), 'ls', '-l']
    t.equal((await run(words, options)).exitCode, 3, line)
    t.hasStrict(
      server.requests.find(({ method }) => method === 'POST'),
      {
        path: `/containers/container${container}/exec`,
        body: { Cmd: ['ls', '-l'], AttachStdin, Tty },
      },
      line,
    )
  }
})
