// Checks that `inspect` finds objects of every kind, and that templates see the same fields as in
// Docker.

import t from 'tap'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

const server = await startApiServer({
  'GET /containers/web/json': () => ({ body: { Id: 'container' } }),
  'GET /services/web': () => ({ body: { ID: 'service' } }),
  'GET /images/T1/json': () => ({ status: 400, body: { message: 'that is no name' } }),
  'GET /tasks/T1': () => ({ body: { ID: 'task' } }),
  'GET /skep/volumes/web': () => ({ body: [{ Name: 'far' }] }),
  'GET /skep/volumes/data': () => ({ body: [{ Name: 'data' }] }),
  'GET /version': () => ({ body: { ApiVersion: '1.46' } }),
})
t.teardown(server.close)
const agent = (...words: readonly string[]) => run(['-H', server.host, ...words])

t.test(
  'inspect prints the first kind of object that matches, and reports missing names',
  async (t) => {
    t.match(await agent('inspect', '-f', '{{.ID}}', 'web', 'none', 'T1'), {
      exitCode: 1,
      out: 'container\ntask\n',
      err: 'No such object: none\n',
    })
  },
)

t.test('--type limits the search to one kind of object', async (t) => {
  t.equal((await agent('inspect', '--type', 'service', '-f', '{{.ID}}', 'web')).out, 'service\n')
  t.match((await agent('inspect', '--type', 'bee', 'web')).err, /use container, image/)
})

t.test("another node's volume is found after all other kinds", async (t) => {
  t.equal((await agent('inspect', '-f', '{{.Name}}', 'data')).out, 'data\n')
  t.equal((await agent('inspect', '--type', 'volume', '-f', '{{.Name}}', 'web')).out, 'far\n')
})

t.test('a version template can use the Go field name APIVersion', async (t) => {
  t.equal((await agent('version', '--format', '{{.Server.APIVersion}}')).out, '1.46\n')
})

t.test(
  'a worker explains that only managers know cluster objects, and a manager reports its own error',
  async (t) => {
    const elsewhere = /^No such object: x \(only managers/
    const cases = [
      { Swarm: { LocalNodeState: 'active', ControlAvailable: false }, want: elsewhere },
      { Swarm: { LocalNodeState: 'inactive', ControlAvailable: false }, want: elsewhere },
      { Swarm: { LocalNodeState: 'locked', ControlAvailable: false }, want: /daemon: not now/ },
      { Swarm: { LocalNodeState: 'active', ControlAvailable: true }, want: /daemon: not now/ },
    ]
    for (const { Swarm, want } of cases) {
      const node = await startApiServer({
        'GET /services': () => ({ status: 503, body: { message: 'not now' } }),
        'GET /info': () => ({ body: { Swarm } }),
      })
      t.teardown(node.close)
      t.match((await run(['-H', node.host, 'inspect', 'x'])).err, want, JSON.stringify(Swarm))
    }
  },
)
