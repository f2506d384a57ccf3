// Checks that an update is retried with the new version if the daemon rejects it as out of
// sequence.

import t from 'tap'
import { type Routes, startApiServer } from './support/api-server.ts'
import { run } from './support/memory-io.ts'

/**
 * Returns routes that accept an update only at version `isTaken`. Each read increments the version.
 */
function routesOf(path: string, isTaken: number): Routes {
  let index = 0
  const Spec = { Name: 'a', Role: 'worker', Mode: { Replicated: { Replicas: 1 } } }
  return {
    [`GET ${path}`]: () => ({ body: { ID: 'a-id', Version: { Index: ++index }, Spec } }),
    [`POST ${path}`]: ({ query }) =>
      query.get('version') === String(isTaken)
        ? { body: {} }
        : {
            status: 500,
            body: { message: 'rpc error: code = Unknown desc = update out of sequence' },
          },
  }
}

const commands = {
  'node promote a': ['/nodes/', 'Node a promoted to a manager in the swarm.\n'],
  'node update --availability drain a': ['/nodes/', 'a\n'],
  'service update --detach --label-add x=y a': ['/services/', 'a\n'],
  'service scale --detach a=3': ['/services/', 'a scaled to 3\n'],
} as const

for (const [line, [path, out]] of Object.entries(commands)) {
  t.test(line, async (t) => {
    const server = await startApiServer(routesOf(path, 3))
    t.teardown(server.close)
    t.same(await run(['-H', server.host, ...line.split(' ')]), { exitCode: 0, out, err: '' })
    const busy = await startApiServer(routesOf(path, -1))
    t.teardown(busy.close)
    const refused = await run(['-H', busy.host, ...line.split(' ')])
    t.match(
      refused,
      { exitCode: 1, err: /update out of sequence/ },
      'the number of retries is limited',
    )
  })
}

t.test('a rollback is not retried, because it could undo a concurrent change', async (t) => {
  const server = await startApiServer(routesOf('/services/', 2))
  t.teardown(server.close)
  const refused = await run(['-H', server.host, 'service', 'update', '--detach', '--rollback', 'a'])
  t.match(refused, { exitCode: 1, err: /update out of sequence/ })
})
