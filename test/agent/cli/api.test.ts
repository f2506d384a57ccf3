// Tests the API client that the commands use.

import t from 'tap'
import { startApiServer } from './support/api-server.ts'
import { run } from './support/memory-io.ts'

t.test('an empty object name is rejected instead of listing all objects', async (t) => {
  const server = await startApiServer({
    'GET /': () => ({ body: [{ ID: 'all-of-them', Name: 'x', Id: 'x' }] }),
    'DELETE /': () => ({ status: 204 }),
  })
  t.teardown(server.close)
  const verbs: Readonly<Record<string, readonly string[]>> = {
    service: ['inspect', 'rm', 'update', 'rollback', 'logs'],
    node: ['inspect', 'rm', 'update', 'promote', 'ps'],
    secret: ['inspect', 'rm'],
    config: ['inspect', 'rm'],
    network: ['inspect', 'rm'],
  }
  for (const [kind, names] of Object.entries(verbs)) {
    for (const verb of names) {
      const { err, exitCode } = await run(['-H', server.host, kind, verb, ''])
      t.match(err, `invalid ${kind} name or ID: value is empty\n`, `${kind} ${verb}`)
      t.equal(exitCode, 1)
    }
  }
})
