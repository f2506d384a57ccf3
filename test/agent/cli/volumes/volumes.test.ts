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
    volume('n3', 'primary', [], 'no backup'),
  ]
  const server = await startApiServer({ 'GET /skep/volumes': () => ({ body: { Volumes } }) })
  t.teardown(server.close)
  const { out } = await run(['-H', server.host, 'volume', 'ls', '--format', '{{.Status}}'])
  t.equal(
    out,
    'In use by db.1, backup 9 hours ago\nCopy from n1\nAttached to a container, no backup\n',
  )
})

t.test('the default table fits 120 columns, and keeps the problems visible', async (t) => {
  const texts = ['copy on n3 (about a minute old)', 'backup 9 hours ago', 'test restore 3 days ago']
  const notes = texts.map((Text) => ({ Text, IsProblem: false }))
  const common = {
    Driver: 'local',
    State: 'used',
    Node: { Hostname: 'n1' },
    Tasks: ['shop_db.1'],
    Protection: ['copy', 'backup'],
  }
  const Volumes = [
    { ...common, Name: 'a', Notes: notes.slice(1, 2) },
    { ...common, Name: 'b', Notes: notes },
    { ...common, Name: 'c', Notes: [...notes, { Text: 'latest backup failed', IsProblem: true }] },
    { ...common, Name: 'shop_data_before-20270102-030000', Notes: [{ Text: 'long '.repeat(30) }] },
  ]
  const server = await startApiServer({ 'GET /skep/volumes': () => ({ body: { Volumes } }) })
  t.teardown(server.close)
  const list = async (...flags: string[]) =>
    (await run(['-H', server.host, 'volume', 'ls', ...flags])).out.split('\n')
  for (const lines of [await list(), await list('--size')])
    t.equal(Math.max(...lines.map(({ length }) => length)), 120)
  t.match((await list()).slice(1), [
    'In use by shop_db.1, backup 9 hours ago',
    'In use, copy on n3 (1m old), backup 9h ago, …',
    'In use, latest backup failed, …',
  ])
  for (const format of ['table', 'json'])
    t.match((await list('--format', format)).join(), texts.join(', '))
})

t.test('a long list of files is one table, which starts before the list has ended', async (t) => {
  const files = Array.from({ length: 4500 }, (_, at) => ({
    Path: `${10_000 + at}`,
    Type: at === 0 ? 'directory' : 'file',
    Size: 1,
    ModifiedAt: '2027-01-01T00:00:00Z',
  }))
  const list = async (messages: object[]) => {
    const body = Buffer.from(messages.map((each) => `${JSON.stringify(each)}\n`).join(''))
    const server = await startApiServer({ 'POST /skep/volumes/data/files': () => ({ body }) })
    t.teardown(server.close)
    return (await run(['-H', server.host, 'volume', 'backups', '--files', 'data'])).out
  }
  const messages = files.map((File) => ({ File }))
  const [heading, ...rows] = (await list(messages)).trimEnd().split('\n')
  const column = heading.indexOf('PATH')
  t.ok(rows.map((row) => row.slice(column)).join() === files.map(({ Path }) => Path).join())
  t.match(await list([...messages, { Error: 'the connection was lost' }]), /^TYPE.*\n.* 10000\n/)
})
