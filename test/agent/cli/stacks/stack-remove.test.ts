// Tests what `stack rm` says about nodes that cannot stop their containers.

import t from 'tap'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

t.test('the removal of a stack names the lost nodes that may still run it', async (t) => {
  const rows = [
    ['n1', 'ready', 'running'],
    ['n2', 'down', 'orphaned'],
    ['n3', 'down', 'shutdown'],
  ]
  const server = await startApiServer({
    'GET /nodes': () => ({ body: rows.map(([ID, State]) => ({ ID, Status: { State } })) }),
    'GET /tasks': () => ({
      body: rows.map(([NodeID, , State]) => ({ NodeID, Status: { State } })),
    }),
    'GET /services': () => ({ body: [{ ID: 'web', Spec: { Name: 'shop_web' } }] }),
    'GET /': () => ({ body: [] }),
    'DELETE /': () => ({ status: 204 }),
  })
  t.teardown(server.close)
  t.has(await run(['-H', server.host, 'stack', 'rm', 'shop']), {
    exitCode: 0,
    err: 'WARNING: Containers of stack shop may keep running until these nodes reconnect: n2.\n',
  })
})

t.test('the removal fails if the key is for another stack', async (t) => {
  const message = 'this key is for stack blog: use a key for stack shop'
  const server = await startApiServer({
    'GET /skep/stacks/shop/rules': () => ({ status: 403, body: { message } }),
    'GET /': () => ({ body: [] }),
  })
  t.teardown(server.close)
  t.match(await run(['-H', server.host, 'stack', 'rm', 'shop']), { exitCode: 1, err: message })
})

for (const fate of ['keeps', 'deletes']) {
  t.test(
    `the wait ends with a warning if the leader ${fate} the task of a node that it loses`,
    async (t) => {
      let polls = 0
      const server = await startApiServer({
        'GET /nodes': () => ({
          body: [{ ID: 'n2', Status: { State: ++polls > 2 ? 'down' : 'ready' } }],
        }),
        'GET /tasks': () => ({
          body:
            fate === 'deletes' && polls > 1
              ? []
              : [{ ID: 'task', NodeID: 'n2', Status: { State: 'running' } }],
        }),
        'GET /services': () => ({ body: [{ ID: 'web', Spec: { Name: 'shop_web' } }] }),
        'GET /': () => ({ body: [] }),
        'DELETE /': () => ({ status: 204 }),
      })
      t.teardown(server.close)
      const result = await run(['-H', server.host, 'stack', 'rm', '--detach=false', 'shop'])
      t.match(result, { exitCode: 0, err: /^WARNING: .* n2\.\n$/ })
      t.equal(polls, 3)
    },
  )
}
