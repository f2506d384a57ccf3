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

t.test('the list shows copies and backups, and never calls a copy used', async (t) => {
  const volume = (Hostname: string, Role: string, Tasks: string[], Text: string) => {
    return { Name: 'data', State: 'used', Node: { Hostname }, Role, Tasks, Notes: [{ Text }] }
  }
  const Volumes = [
    volume('n1', 'primary', ['db.1'], 'backup 9 hours ago'),
    volume('n2', 'copy', [], 'copy from n1'),
  ]
  const server = await startApiServer({ 'GET /skep/volumes': () => ({ body: { Volumes } }) })
  t.teardown(server.close)
  const { out } = await run(['-H', server.host, 'volume', 'ls', '--format', '{{.Status}}'])
  t.equal(out, 'In use by db.1, backup 9 hours ago\nCopy from n1\n')
})
