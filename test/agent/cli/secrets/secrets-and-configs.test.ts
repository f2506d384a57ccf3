// Tests the requests and the output of the secret and config commands.

import t from 'tap'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

const object = (name: string) => ({
  ID: `${name}-id`,
  CreatedAt: '2026-11-22T16:59:30Z',
  UpdatedAt: '2026-11-22T16:59:30Z',
  Spec: { Name: name, Labels: { a: '1' }, Data: Buffer.from('hello\n').toString('base64') },
})

t.test('secrets and configs are created from a file or from stdin', async (t) => {
  const server = await startApiServer({
    'POST /secrets/create': () => ({ status: 201, body: { ID: 's-id' } }),
    'POST /configs/create': () => ({ status: 201, body: { ID: 'c-id' } }),
  })
  t.teardown(server.close)
  const files = { '/f': 'top', '/empty': '' }
  const at = (line: string) =>
    run(['-H', server.host, ...line.split(' ')], { files, input: 'piped' })
  t.equal((await at('secret create -l a=b s /f')).out, 's-id\n')
  t.strictSame(server.requests.at(-1)?.body, { Name: 's', Labels: { a: 'b' }, Data: 'dG9w' })
  t.equal((await at('config create --template-driver golang c -')).out, 'c-id\n')
  t.strictSame(server.requests.at(-1)?.body, {
    Name: 'c',
    Labels: {},
    Data: 'cGlwZWQ=',
    Templating: { Name: 'golang' },
  })
  t.equal((await at('secret create s')).err, 'secret file is required\n')
  t.equal(
    (await at('secret create s /nope')).err,
    'error reading from /nope: open /nope: no such file or directory\n',
  )
  t.equal(
    (await at('config create c /empty')).err,
    'Error reading content from "/empty": error reading from /empty: data is empty\n',
  )
  t.equal(
    (await at('secret create -d drv s /f')).err,
    'When using secret driver secret data must be empty\n',
  )
})

t.test('secrets and configs are listed, inspected and removed alike', async (t) => {
  const server = await startApiServer({
    'GET /secrets/': () => ({ body: object('s') }),
    'GET /secrets': () => ({ body: [object('s10'), object('s2')] }),
    'GET /configs/': () => ({ body: object('c') }),
    'DELETE /secrets/s2': () => ({ status: 204 }),
    'DELETE /secrets/': () => ({ status: 404, body: { message: 'secret nope not found' } }),
  })
  t.teardown(server.close)
  const at = (line: string) => run(['-H', server.host, ...line.split(' ')])
  t.equal(
    (await at('secret ls')).out,
    [
      'ID        NAME      DRIVER    CREATED          UPDATED',
      's2-id     s2                  30 seconds ago   30 seconds ago',
      's10-id    s10                 30 seconds ago   30 seconds ago',
      '',
    ].join('\n'),
  )
  t.equal(
    (await at('secret inspect --pretty s')).out,
    'ID:              s-id\nName:              s\nLabels:\n - a=1\nDriver:            \nCreated at:        2026-11-22 16:59:30 +0000 utc\nUpdated at:        2026-11-22 16:59:30 +0000 utc\n',
  )
  t.equal(
    (await at('config inspect --pretty c')).out,
    'ID:\t\t\tc-id\nName:\t\t\tc\nLabels:\n - a=1\nCreated at:            \t2026-11-22 16:59:30 +0000 utc\nUpdated at:            \t2026-11-22 16:59:30 +0000 utc\nData:\nhello\n\n',
  )
  const removed = await at('secret rm s2 nope')
  t.strictSame(removed, {
    exitCode: 1,
    out: 's2\n',
    err: 'Error response from daemon: secret nope not found\n',
  })
})
