// Tests how log frames from the API are printed for services, tasks and nodes.

import t from 'tap'
import { readFrames } from '../../../../agent/cli/containers/conversation.ts'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

function frame(stream: number, text: string): Buffer {
  const header = Buffer.alloc(8)
  header[0] = stream
  header.writeUInt32BE(Buffer.byteLength(text), 4)
  return Buffer.concat([header, Buffer.from(text)])
}

const context =
  'com.docker.swarm.node.id=n,com.docker.swarm.service.id=s,com.docker.swarm.task.id=taskid,x%3D=1%2C2'

t.test('a log line is shown with its task and node', async (t) => {
  const server = await startApiServer({
    'GET /services/web/logs': ({ query }) => {
      const time = query.get('timestamps') === '1' ? '2026-11-22T14:22:13.400579155Z ' : ''
      const from = query.get('details') === '1' ? `${context} ` : ''
      return {
        body: Buffer.concat([frame(1, `${time}${from}out ü\n`), frame(2, `${time}${from}err\n`)]),
      }
    },
    'GET /services/web': () => ({
      body: { ID: 's', Spec: { Name: 'web', Mode: { Replicated: { Replicas: 10 } } } },
    }),
    'GET /services/s': () => ({ body: { ID: 's', Spec: { Name: 'web' } } }),
    'GET /nodes/n': () => ({ body: { ID: 'n', Description: { Hostname: 'n1' } } }),
    'GET /tasks/taskid': () => ({ body: { ID: 'taskid7890123456', Slot: 4 } }),
  })
  t.teardown(server.close)
  const at = (...args: readonly string[]) => run(['-H', server.host, 'logs', ...args, 'web'])
  t.strictSame(await at(), {
    exitCode: 0,
    out: 'web.4.taskid789012@n1     | out ü\n',
    err: 'web.4.taskid789012@n1     | err\n',
  })
  t.equal(
    (await at('-t', '--no-trunc', '--details')).out,
    '2026-11-22T14:22:13.400579155Z web.4.taskid7890123456@n1     | x==1,2 out ü\n',
  )
  t.equal((await at('--no-task-ids', '--no-resolve')).out, 's.4@n     | out ü\n')
  t.equal((await at('--raw')).out, 'out ü\n')
  t.equal((await at('--since', '10m', '-n', '5')).exitCode, 0)
  const asked = server.requests.findLast((request) => request.path === '/services/web/logs')
  t.match(asked?.query.toString(), /^details=1&since=\d+&stderr=1&stdout=1&tail=5$/)
  t.equal((await run(['-H', server.host, 'logs', 'no'])).err, 'no such task or service: no\n')
})

t.test('the logs of a slot come from its newest task that had a container', async (t) => {
  const task = (ID: string, more: object) => ({ ID, Slot: 2, ...more })
  const ran = { Status: { ContainerStatus: { ContainerID: 'c' } } }
  const server = await startApiServer({
    'GET /services/web': () => ({ body: { ID: 's', Spec: { Name: 'web' } } }),
    'GET /tasks/new/logs': () => ({ body: frame(1, 'why it failed\n') }),
    'GET /tasks/': () => ({ status: 404, body: { message: 'no such task' } }),
    'GET /tasks': () => ({
      body: [
        task('new', { CreatedAt: '2026-11-22T14:22:13Z', ...ran }),
        task('old', { CreatedAt: '2026-11-22T14:20:00Z', ...ran }),
        task('next', { CreatedAt: '2026-11-22T14:23:00Z' }),
        { ...task('other', { CreatedAt: '2026-11-22T14:23:00Z', ...ran }), Slot: 1 },
      ],
    }),
  })
  t.teardown(server.close)
  const shown = await run(['-H', server.host, 'logs', '--raw', 'web.2'])
  t.match(shown, { exitCode: 0, out: 'why it failed\n' })
  t.match(await run(['-H', server.host, 'logs', 'web.3']), {
    exitCode: 1,
    err: 'no such task or service: web.3\n',
  })
})

t.test("without a task or service, logs shows the agent's own log", async (t) => {
  const server = await startApiServer({
    'GET /nodes/edge7': () => ({ body: { ID: 'e7id' } }),
    'GET /skep/nodes/e7id/logs': ({ query }) => ({ body: Buffer.from(`edge7 ${query}\n`) }),
    'GET /skep/nodes/self/logs': ({ query }) => ({ body: Buffer.from(`here ${query}\n`) }),
  })
  t.teardown(server.close)
  const at = (...args: readonly string[]) => run(['-H', server.host, ...args])
  t.equal((await at('logs', '--tail', '3')).out, 'here tail=3\n')
  t.equal((await at('node', 'logs')).out, 'here tail=all\n')
  t.equal((await at('node', 'logs', '-f', 'edge7')).out, 'edge7 follow=1&tail=all\n')
  t.strictSame(await at('logs', '--details'), {
    exitCode: 125,
    out: '',
    err: '--details applies only to the logs of a service or task: specify a service or task\n',
  })
})

t.test('frames are decoded regardless of how the stream is split into chunks', async (t) => {
  const bytes = Buffer.concat([frame(1, 'first\n'), frame(2, ''), frame(1, 'second\n')])
  for (let size = 1; size <= bytes.length; size++) {
    async function* chunks() {
      for (let at = 0; at < bytes.length; at += size) yield bytes.subarray(at, at + size)
    }
    const got: string[] = []
    for await (const one of readFrames(chunks()))
      got.push(`${one.isError}${Buffer.from(one.bytes)}`)
    t.strictSame(got, ['falsefirst\n', 'true', 'falsesecond\n'], `${size} bytes at a time`)
  }
  async function* broken() {
    yield frame(3, 'incomplete log stream')
  }
  await t.rejects(readFrames(broken()).next(), {
    message: 'error from daemon in stream: incomplete log stream',
  })
})
