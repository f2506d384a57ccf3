// Tests which nodes a volume command applies to.

import t from 'tap'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

t.test('an empty --node removes nothing', async (t) => {
  const server = await startApiServer({})
  t.teardown(server.close)
  for (const words of [
    ['rm', 'data'],
    ['prune', '-af'],
  ]) {
    const ended = await run(['-H', server.host, 'volume', ...words, '--node', ''])
    t.match(ended, { exitCode: 1, err: /--node is empty/ })
  }
  t.same(server.requests, [])
})
