// inspect finds objects of every kind, and templates see them as docker's do.

import t from 'tap'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

const server = await startApiServer({
  'GET /containers/web/json': () => ({ body: { Id: 'container' } }),
  'GET /services/web': () => ({ body: { ID: 'service' } }),
  'GET /images/T1/json': () => ({ status: 400, body: { message: 'invalid reference format' } }),
  'GET /tasks/T1': () => ({ body: { ID: 'task' } }),
  'GET /version': () => ({ body: { ApiVersion: '1.46' } }),
})
t.teardown(server.close)
const agent = (...words: readonly string[]) => run(['-H', server.host, ...words])

t.test('the first kind that has the name is shown, and what nobody has is named', async (t) => {
  t.match(await agent('inspect', '-f', '{{.ID}}', 'web', 'none', 'T1'), {
    ...{ exitCode: 1, out: 'container\ntask\n', err: 'No such object: none\n' },
  })
})

t.test('--type asks for one kind', async (t) => {
  t.equal((await agent('inspect', '--type', 'service', '-f', '{{.ID}}', 'web')).out, 'service\n')
  t.match((await agent('inspect', '--type', 'bee', 'web')).err, /use container, image/)
})

t.test("the version of the API has Go's name in a template", async (t) => {
  t.equal((await agent('version', '--format', '{{.Server.APIVersion}}')).out, '1.46\n')
})

t.test('a worker says that there is no such object, and where else it may be', async (t) => {
  const message = 'This node is not a swarm manager.'
  const worker = await startApiServer({
    'GET /services': () => ({ status: 503, body: { message } }),
  })
  t.teardown(worker.close)
  t.match(
    (await run(['-H', worker.host, 'inspect', 'x'])).err,
    /^No such object: x \(only managers/,
  )
})
