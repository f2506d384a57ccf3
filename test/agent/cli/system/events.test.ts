// Tests the output formats of `events`.

import t from 'tap'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

t.test('an event is printed on one line, with nanosecond precision', async (t) => {
  const line =
    '{"Type":"network","Action":"create","Actor":{"ID":"o","Attributes":{"name":"n","b":"x"}},"scope":"swarm","time":1795357504,"timeNano":1795357504915709338}'
  const server = await startApiServer({ 'GET /events': () => ({ body: Buffer.from(`${line}\n`) }) })
  t.teardown(server.close)
  const at = (...args: readonly string[]) => run(['-H', server.host, 'events', ...args])
  t.match((await at()).out, /^\S+T\S+:\d\d:04\.915709338\S+ network create o \(b=x, name=n\)\n$/)
  t.equal((await at('--format', 'json')).out, `${line}\n`)
  t.equal((await at('--format', '{{.Type}} {{.Actor.Attributes.name}}')).out, 'network n\n')
  t.strictSame(await at('--format', '{{.Nope}}'), {
    exitCode: 64,
    out: '',
    err: 'Error parsing format: template: :1:2: executing "" at <.Nope>: can\'t evaluate field Nope in type *events.Message\n',
  })
  await at('--since', '1', '--until', '2', '-f', 'type=network')
  t.equal(
    server.requests.at(-1)?.query.toString(),
    'filters=%7B%22type%22%3A%7B%22network%22%3Atrue%7D%7D&since=1&until=2',
  )
})
