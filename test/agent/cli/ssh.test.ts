// Tests `--host ssh://...` with a real ssh and sshd.

import { spawnSync } from 'node:child_process'
import t from 'tap'
import { openUpgradedConnection } from '../../../agent/cli/client/http-upgrade.ts'
import { parseHost } from '../../../agent/cli/daemon-host.ts'
import { isRecentClient } from '../../../scripts/lab/engines.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { hasSsh, prepareSsh } from '../../support/ssh.ts'
import { startApiServer } from './support/api-server.ts'
import { run } from './support/memory-io.ts'

const skip = !hasSsh && 'no ssh or sshd here'
const far = hasSsh ? prepareSsh(t).url : ''

t.test('a command reaches the remote agent through ssh', { skip }, async (t) => {
  const server = await startApiServer({
    'GET /secrets': () => ({ body: [{ ID: 'a', Spec: { Name: 'far-secret' } }] }),
    'POST /secrets/create': () => ({ status: 201, body: { ID: 'b' } }),
  })
  t.teardown(server.close)
  const host = server.host.replace('unix://', far)
  const list = ['secret', 'ls', '--format', '{{.Name}}']
  t.match(await run(['-H', host, ...list]), { out: 'far-secret\n' })
  const created = await run(['-H', host, 'secret', 'create', 's', '-'], {
    input: 'x'.repeat(90_000),
  })
  t.match(created, { out: 'b\n', err: '', exitCode: 0 })
  await t.test(
    "Docker's CLI also reaches the remote agent",
    { skip: !isRecentClient() && 'no recent one here' },
    async (t) => t.equal(await mustDocker({ host }, ...list), 'far-secret'),
  )
})

t.test('an unreachable machine or agent causes an error', { skip }, async (t) => {
  const { err, exitCode } = await run(['-H', 'ssh://nowhere', 'secret', 'ls'])
  t.match(err, /ssh exited with code 255/)
  t.equal(exitCode, 1)
  const ended = spawnSync('ssh', ['far', 'agent', '-H', 'unix:///nowhere', 'dial-stdio'])
  t.match(
    String(ended.stderr),
    /^Cannot connect to the Skep agent at unix:\/\/\/nowhere\. .*\n.*\n$/,
  )
  t.equal(ended.status, 1)
})

t.test('an ssh:// address cannot inject ssh options', async (t) => {
  t.strictSame(parseHost('ssh://me@[::1]:2222'), {
    type: 'program',
    words: [
      ...['ssh', '-o', 'ConnectTimeout=30', '-T', '-l', 'me', '-p', '2222'],
      ...['--', '::1', 'agent', 'dial-stdio'],
    ],
  })
  for (const host of [
    'ssh://',
    'ssh://-oProxyCommand=x',
    'ssh://a/$(x)',
    'ssh://-l@a',
    'ssh://a b',
  ]) {
    t.throws(() => parseHost(host), { message: /^unable to parse host/ }, host)
  }
})

t.test('text from a login script is named as the likely cause', { skip }, async (t) => {
  const { url } = prepareSsh(t, 'echo Welcome; cat')
  const message = /unexpected text "Welcome", probably from a login script/
  t.match(await run(['-H', url, 'secret', 'ls']), { err: message, exitCode: 1 })
  await t.rejects(openUpgradedConnection(parseHost(url), { path: '/exec/a/start' }), { message })
})
