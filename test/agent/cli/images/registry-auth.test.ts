// Tests how registry credentials are found in config files, the environment and real credential
// helpers.

import { chmodSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { runProgram } from '../../../../agent/base/child.ts'
import { findStoredCredentials, registryAuth } from '../../../../agent/cli/images/registry-auth.ts'
import { parseRegistryAuth } from '../../../../core/spec/registry-login.ts'
import { startApiServer } from '../support/api-server.ts'
import { memoryIo, run } from '../support/memory-io.ts'

const none = { user: '', password: '', identityToken: '', registryToken: '' }
const basic = (text: string): string => Buffer.from(text).toString('base64')
const path = '/home/me/.docker/config.json'

function ioWith(config: object | string, env: Readonly<Record<string, string>> = {}) {
  const text = typeof config === 'string' ? config : JSON.stringify(config)
  return memoryIo(
    { out: '', err: '' },
    { env: { HOME: '/home/me', ...env }, files: { [path]: text } },
  )
}

/** A directory of credential helpers, which is placed first in PATH. */
const directory = mkdtempSync(join(tmpdir(), 'skep-helpers-'))
const pathBefore = process.env['PATH']
process.env['PATH'] = `${directory}:${pathBefore}`
t.teardown(() => {
  process.env['PATH'] = pathBefore
  rmSync(directory, { recursive: true })
})
const helpers = {
  good: `read -r at; echo "{\\"ServerURL\\":\\"$at\\",\\"Username\\":\\"ann\\",\\"Secret\\":\\"for $at\\"}"`,
  token: `echo '{"Username":"<token>","Secret":"T1"}'`,
  empty: 'echo "credentials not found in native keychain"; exit 1',
  locked: 'echo "the keychain is locked"; exit 2',
  odd: 'echo hello',
}
for (const [name, script] of Object.entries(helpers)) {
  writeFileSync(join(directory, `docker-credential-${name}`), `#!/bin/sh\n${script}\n`)
  chmodSync(join(directory, `docker-credential-${name}`), 0o755)
}

t.test('credentials are found in the same places as Docker finds them', async (t) => {
  const ann = { ...none, user: 'ann', password: 'x' }
  const auths = {
    'https://old.example/v2/': { auth: basic('ann:x') },
    'plain.example': { username: 'ann', password: 'x' },
    'token.example': { registrytoken: 'T' },
    'https://index.docker.io/v1/': { auth: basic('<token>:'), identitytoken: 'I' },
    'empty.example': {},
  }
  const cases = [
    ['old.example', ann],
    ['plain.example', ann],
    ['token.example', { ...none, registryToken: 'T' }],
    ['docker.io', { ...none, user: '<token>', identityToken: 'I' }],
    ['empty.example', undefined],
    ['other.example', undefined],
  ] as const
  for (const [registry, want] of cases) {
    t.strictSame(await findStoredCredentials(ioWith({ auths }), registry), want, registry)
  }
  t.equal(await findStoredCredentials(memoryIo({ out: '', err: '' }, {}), 'a.example'), undefined)
  t.equal(await findStoredCredentials(ioWith('\n'), 'a.example'), undefined, 'an empty file')
  const env = {
    DOCKER_AUTH_CONFIG: JSON.stringify({ auths: { 'plain.example': { auth: basic('bob:y') } } }),
  }
  const bob = { ...none, user: 'bob', password: 'y' }
  t.strictSame(
    await findStoredCredentials(ioWith({ auths }, env), 'plain.example'),
    bob,
    'DOCKER_AUTH_CONFIG takes precedence',
  )
  t.strictSame(
    await findStoredCredentials(ioWith({ auths }, env), 'old.example'),
    ann,
    'other registries still use the config file',
  )
})

t.test('a credential helper is called in the same way as Docker calls it', async (t) => {
  const credHelpers = { 'token.example': 'token', 'file.example': '' }
  const auths = { 'file.example': { auth: basic('ann:x') } }
  const io = ioWith({ auths, credHelpers, credsStore: 'good' })
  const found = async (registry: string) => await findStoredCredentials(io, registry)
  t.match(await found('reg.example:5000'), { user: 'ann', password: 'for reg.example:5000' })
  t.match(await found('docker.io'), { password: 'for https://index.docker.io/v1/' })
  t.strictSame(await found('token.example'), { ...none, identityToken: 'T1' })
  t.match(await found('file.example'), { password: 'x' })
  t.equal(await findStoredCredentials(ioWith({ credsStore: 'empty' }), 'reg.example'), undefined)
})

t.test('the error names the credential helper or file that failed', async (t) => {
  const cases = [
    [
      { credsStore: 'locked' },
      /docker-credential-locked.*exited with code 2: the keychain is locked/,
    ],
    [{ credsStore: 'odd' }, /docker-credential-odd.*did not print JSON/],
    [
      { credsStore: 'missing' },
      /docker-credential-missing, which is configured in \/home.*json, is not inst/,
    ],
    [
      { auths: { 'a.example': { auth: 'x' } } },
      /config\.json, a\.example: "auth" is not USER:PASSWORD encoded in base64/,
    ],
    ['{"auths":', /config\.json is not JSON/],
  ] as const
  for (const [config, message] of cases) {
    const asked = registryAuth(ioWith(config), 'a.example/web')
    await t.rejects(asked, { code: 'invalid-argument', message }, String(message))
  }
  const slow = await runProgram(['sh', '-c', 'sleep 1 & sleep 1'], { input: '', timeoutMs: 100 })
  t.equal(slow.failure, 'did not respond within 0.1 seconds')
})

t.test('a public image is pulled even if the credential helper fails', async (t) => {
  const server = await startApiServer({ 'POST /images/create': () => ({ body: {} }) })
  t.teardown(server.close)
  for (const [helper, warning] of [
    ['empty', /^$/],
    ['locked', /^WARNING: .*docker-credential-locked.*; pulling without credentials\n$/],
  ] as const) {
    const files = { [path]: JSON.stringify({ credsStore: helper }) }
    const env = { HOME: '/home/me' }
    const ended = await run(['-H', server.host, 'image', 'pull', 'nginx:1'], { env, files })
    t.match(ended, { exitCode: 0, err: warning })
    t.equal(
      parseRegistryAuth(String(server.requests.at(-1)?.headers['x-registry-auth'])),
      undefined,
    )
  }
})

t.test('a UTF-16 config file is read, and a Latin-1 file is rejected with its name', async (t) => {
  const text = JSON.stringify({ auths: { 'r.example': { username: 'ann', password: 'é' } } })
  const find = (bytes: Uint8Array) => {
    const options = { env: { HOME: '/home/me' }, files: { [path]: bytes } }
    return findStoredCredentials(memoryIo({ out: '', err: '' }, options), 'r.example')
  }
  t.has(await find(Buffer.from(`\ufeff${text}`, 'utf16le')), { password: 'é' })
  await t.rejects(find(Buffer.from(text, 'latin1')), { message: /config\.json:1: .*as UTF-8$/ })
})
