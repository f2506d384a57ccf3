// Tests the ways in which a script can pass a password to `login`.

import t from 'tap'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

const server = await startApiServer({ 'POST /skep/logins/create': () => ({ body: {} }) })
t.teardown(server.close)
const logIn = (...words: readonly string[]) =>
  run(['-H', server.host, 'login', ...words, 'reg.example'], { input: '\ufeffhoney\r\n' })

t.test('a password is read from a file that Windows has saved', async (t) => {
  t.equal((await logIn('-u', 'bee', '--password-stdin')).err, '')
  t.has(server.requests.at(-1)?.body, { username: 'bee', password: 'honey' })
})

t.test('-p is accepted as in Docker, with a warning', async (t) => {
  t.match(await logIn('-u', 'bee', '-p', 'wax'), { exitCode: 0, err: /Use --password-stdin/ })
  t.has(server.requests.at(-1)?.body, { username: 'bee', password: 'wax' })
  t.match(await logIn('-p', 'wax'), { exitCode: 1, err: /requires --username/ })
  t.match(await logIn('-u', 'bee', '-p', 'wax', '--password-stdin'), { exitCode: 1, err: /both/ })
})

t.test(
  'a UTF-16 password is read, and an oversized password is rejected instead of truncated',
  async (t) => {
    const words = ['-H', server.host, 'login', '-u', 'bee', '--password-stdin']
    await run(words, { input: Buffer.from('comb\r\n', 'utf16le').toString() })
    t.has(server.requests.at(-1)?.body, { password: 'comb' })
    t.match(await run(words, { input: 'x'.repeat(65_537) }), {
      exitCode: 1,
      err: /limit of 65536 bytes/,
    })
  },
)
