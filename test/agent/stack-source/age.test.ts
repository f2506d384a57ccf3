// Tests encrypted secrets through the CLI and the API, with files from the real `age` program.

import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { identityOf } from '../../../agent/stack-source/age.ts'
import { limits } from '../../../core/base/limits.ts'
import { learnLevel, startCluster } from '../api/api.ts'
import { run } from '../cli/support/memory-io.ts'

const { signal } = new AbortController()
const seed = new Uint8Array(32).fill(7)
const shop = identityOf(seed, 'shop')
const shopRecipient = await shop.recipient(signal)
const blogRecipient = await identityOf(seed, 'blog').recipient(signal)

function encrypt(input: string | Uint8Array, ...args: readonly string[]): Buffer {
  return execFileSync('age', args, { input })
}

const decrypt = async (file: Uint8Array): Promise<Buffer> =>
  Buffer.from(await shop.decrypt(file, 'secret x', signal))

t.test('a seed and a stack name always give the same recipient', async (t) => {
  t.equal(shopRecipient, 'age1854wknzj7wngqhsvfe9963fywmgx4cw5vj7wygjdqnj9pz43eg3szugsvm')
  t.not(blogRecipient, shopRecipient)
})

t.test('binary and armored files with several recipients are decrypted', async (t) => {
  const largest = Buffer.alloc(limits.secretBytesMax - 1, 'ab\0\xff')
  for (const flags of [[], ['--armor']]) {
    const file = encrypt(largest, ...flags, '-r', blogRecipient, '-r', shopRecipient)
    t.ok((await decrypt(file)).equals(largest))
  }
  const armored = encrypt('pw', '--armor', '-r', shopRecipient).toString()
  t.equal(String(await decrypt(Buffer.from(`\n${armored.replaceAll('\n', '\r\n')}\n`))), 'pw')
})

t.test('each kind of unusable file is rejected with its cause', async (t) => {
  const file = encrypt(Buffer.alloc(70_000), '-r', shopRecipient)
  const flipped = (at: number): Uint8Array => file.map((byte, i) => (i === at ? byte ^ 1 : byte))
  const headerBytes = file.indexOf('\n', file.indexOf('\n---') + 1) + 1
  const crowd = Array.from({ length: 1_001 }, () => ['-r', shopRecipient]).flat()
  const cases: readonly (readonly [Uint8Array, string])[] = [
    [Buffer.from('hunter2'), `not an age file; encrypt the secret with "age -r ${shopRecipient}"`],
    [encrypt('pw', '-r', blogRecipient), 'encrypted for other recipients'],
    [encrypt('pw', ...crowd), 'more than 1000 recipients'],
    [Buffer.concat([file, Buffer.alloc(900_000)]), 'but the limit is 921600'],
    [flipped(headerBytes - 10), 'damaged'],
    [flipped(headerBytes + 3), 'damaged'],
    [flipped(file.length - 1), 'damaged'],
    [file.subarray(0, 40), 'damaged'],
    [file.subarray(0, headerBytes), 'damaged'],
    [file.subarray(0, headerBytes + 16), 'damaged'],
    // This file ends exactly after its first chunk.
    [file.subarray(0, headerBytes + 16 + 65_536 + 16), 'damaged'],
    [Buffer.concat([file, Buffer.from('\n')]), 'damaged'],
    [encrypt('pw', '--armor', '-r', shopRecipient).subarray(0, -20), 'damaged'],
    [Buffer.from(`age-encryption.org/${'x'.repeat(900_000)}`), 'damaged'],
  ]
  for (const [bytes, cause] of cases) {
    await t.rejects(decrypt(bytes), { code: 'invalid-argument', message: cause }, cause)
  }
})

t.test('a cancelled request does not block the next request', async (t) => {
  const stop = new AbortController()
  const cancelled = shop.recipient(stop.signal)
  const next = shop.recipient(signal)
  setImmediate(() => stop.abort(new Error('cancelled')))
  await t.rejects(cancelled, { message: 'cancelled' })
  t.equal(await next, shopRecipient)
})

const composeFile = `services:
  web:
    image: web:1
    secrets: [password]
secrets:
  password:
    file: ./password.age
    labels: { skep.encrypted: age }
`

async function openSite(t: Test, stateLevel = 4) {
  const api = await startCluster()
  t.teardown(() => api.close())
  await learnLevel(api, stateLevel)
  const agent = (...args: string[]) =>
    run(['-H', `unix://${api.socket}`, ...args], { isReadingFiles: true })
  const compose = join(api.directory, 'compose.yml')
  writeFileSync(compose, composeFile)
  const view = () => api.backend.stale().view
  return {
    api,
    agent,
    view,
    compose,
    recipient: async (...args: string[]) => (await agent('stack', 'recipient', ...args)).out.trim(),
    write: (file: string | Uint8Array) => writeFileSync(join(api.directory, 'password.age'), file),
    deploy: (stack = 'shop') =>
      agent('stack', 'deploy', '-d', '--resolve-image=never', '-c', compose, stack),
    mounted: () => {
      const [used] = view().named('service', 'shop_web')?.spec.task.container.secrets ?? []
      return Buffer.from(view().get('secret', used?.secretId ?? '')?.spec.data ?? []).toString()
    },
    taskIds: () =>
      view()
        .all('task')
        .map(({ id }) => id),
  }
}

t.test('a stack receives the plaintext, and the same file replaces no task', async (t) => {
  const site = await openSite(t)
  t.match((await site.agent('stack', 'recipient', 'shop')).err, 'Run "agent backup"')
  t.equal((await site.agent('stack', 'recipient', 'shop')).err, '')
  const recipient = await site.recipient('shop')
  t.equal(await site.recipient('shop'), recipient)
  for (const password of ['first', 'second']) {
    site.write(encrypt(password, '-r', recipient))
    t.match(await site.deploy(), { exitCode: 0 })
    t.equal(site.mounted(), password)
    const before = site.view().named('service', 'shop_web')?.spec
    t.match(await site.deploy(), { exitCode: 0 })
    t.same(site.view().named('service', 'shop_web')?.spec, before)
    t.match(await site.agent('stack', 'diff', '--exit-code', '-c', site.compose, 'shop'), {
      exitCode: 0,
    })
  }
  t.match(await site.deploy('blog'), { exitCode: 1, err: 'encrypted for other recipients' })
  t.equal(site.view().named('service', 'blog_web'), undefined)
})

t.test('adding a forgotten label replaces the stored ciphertext', async (t) => {
  const site = await openSite(t)
  const recipient = await site.recipient('shop')
  writeFileSync(site.compose, composeFile.replace(/ +labels.*\n/, ''))
  for (const password of ['first', 'second']) {
    site.write(encrypt(password, '-r', recipient))
    await site.deploy()
  }
  writeFileSync(site.compose, composeFile)
  await site.deploy()
  t.equal(site.mounted(), 'second')
})

t.test('a rotation asks first, keeps stored secrets and invalidates old files', async (t) => {
  const site = await openSite(t)
  const recipient = await site.recipient('shop')
  site.write(encrypt('pw', '-r', recipient))
  await site.deploy()
  t.match(await site.agent('stack', 'recipient', '--rotate', 'shop'), {
    exitCode: 1,
    err: 'WARNING',
  })
  t.equal(await site.recipient('shop'), recipient)
  const next = await site.recipient('--rotate', '--force', 'shop')
  t.not(next, recipient)
  const refusal = { exitCode: 1, err: `age -r ${next}` }
  t.match(await site.deploy(), refusal)
  t.match(await site.agent('stack', 'diff', '-c', site.compose, 'shop'), refusal)
  t.equal(site.mounted(), 'pw')
  const before = site.taskIds()
  site.write(encrypt('pw', '-r', next))
  t.match(await site.deploy(), { exitCode: 0 })
  t.same(site.taskIds(), before)
})

t.test('a secret is refused without a seed or a stack, and never stored encrypted', async (t) => {
  const site = await openSite(t, 3)
  site.write(encrypt('pw', '-r', shopRecipient))
  t.match(await site.deploy(), { exitCode: 1, err: 'agent stack recipient shop' })
  t.match(await site.agent('stack', 'recipient', 'shop'), { exitCode: 1, err: 'state version 4' })
  const labels = { 'skep.encrypted': 'age' }
  const body = { Name: 'x', Labels: labels, Data: btoa('x') }
  t.match(await site.api.json('POST', '/secrets/create', body), { message: 'needs a stack' })
  // A released manager would forward the file to the leader without decrypting it.
  const spec = { name: 'x', labels, data: Uint8Array.of(1) }
  await t.rejects(site.api.backend.submit({ type: 'secret.create', spec }), {
    code: 'failed-precondition',
  })
  t.same(site.view().all('secret'), [])
})
