// Runs the S3 store against SeaweedFS, which is a real S3 server.

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { rmSync, writeFileSync } from 'node:fs'
import { type AddressInfo, createServer } from 'node:net'
import t from 'tap'
import { openStore } from '../../../agent/volume/stores/open-store.ts'
import { signRequest } from '../../../agent/volume/stores/s3-signature.ts'
import { seaweedProgram } from '../../../scripts/lab/conda-programs.ts'
import { s3Credentials } from '../../support/backups/s3-server.ts'
import { checkStore, checkWithRestic, targetAt } from '../../support/backups/store-contract.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { waitFor } from '../../support/wait.ts'

const directory = scratchDirectory(t)
const keys = { keyId: 'skep', secretKey: 's3/cr+et' }
const origin = await startServer()
await waitFor({ what: 'creation of a bucket', timeoutMs: 120_000, everyMs: 500 }, () =>
  send('PUT', 'bucket').then(
    ({ ok }) => ok,
    () => false,
  ),
)

t.test('SeaweedFS stores a repository', async (t) => {
  const target = targetAt(`s3:${origin}/bucket/Zoë's site`, s3Credentials)
  await checkStore(t, (name) => openStore(target, name))
})

t.test('restic shares a repository in SeaweedFS', (t) =>
  checkWithRestic(t, `s3:${origin}/bucket/shared`, s3Credentials),
)

t.test('a listing of more than one page is complete', async (t) => {
  const store = openStore(targetAt(`s3:${origin}/bucket`, s3Credentials), 'many')
  t.teardown(() => store.close())
  const names = Array.from({ length: 1100 }, (_, at) => `data/${at % 7}/${at}`)
  await Promise.all(names.map((name) => store.write(name, Buffer.from(name))))
  t.same((await store.list('data')).map(({ name }) => name).sort(), names.sort())
})

t.test('a bucket with object lock keeps the data of a removed file', async (t) => {
  t.ok((await send('PUT', 'locked', { 'x-amz-bucket-object-lock-enabled': 'true' })).ok)
  const rule = '<DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention>'
  const settings = `<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>${rule}</Rule></ObjectLockConfiguration>`
  t.ok((await send('PUT', 'locked?object-lock=', {}, settings)).ok)
  const store = openStore(targetAt(`s3:${origin}/locked`, s3Credentials), 'db')
  t.teardown(() => store.close())
  await store.write('data/a', Buffer.from('abc'))
  await store.remove('data/a')
  t.same(await store.list('data'), [])
  t.match(await (await send('GET', 'locked?versions=')).text(), '<Size>3</Size>')
})

t.test('a wrong key is rejected', async (t) => {
  const target = targetAt(`s3:${origin}/bucket`, `${s3Credentials}AWS_SECRET_ACCESS_KEY=wrong`)
  const store = openStore(target, 'db')
  t.teardown(() => store.close())
  await t.rejects(store.read('config'), { code: 'unauthenticated' })
})

function send(method: string, path: string, more = {}, text = ''): Promise<Response> {
  const [url, body] = [new URL(`${origin}/${path}`), Buffer.from(text)]
  const request = { method, url, headers: more, body, region: 'us-east-1', atMs: Date.now() }
  return fetch(url, { method, headers: signRequest(request, keys), ...(text && { body }) })
}

async function startServer(): Promise<string> {
  const weed = await seaweedProgram()
  const credentials = [{ accessKey: keys.keyId, secretKey: keys.secretKey }]
  const identities = [{ name: 'skep', credentials, actions: ['Admin', 'Read', 'Write', 'List'] }]
  writeFileSync(`${directory}/s3.json`, JSON.stringify({ identities }))
  const flags = ['s3', 'master', 'volume', 'filer'].flatMap((n) => [`${n}.port`, `${n}.port.grpc`])
  const listeners = flags.map(() => createServer().listen(0, '127.0.0.1'))
  await Promise.all(listeners.map((listener) => once(listener, 'listening')))
  const ports = listeners.map((listener) => (listener.address() as AddressInfo).port)
  await Promise.all(listeners.map((listener) => once(listener.close(), 'close')))
  const args = [
    ...['server', '-s3', '-ip=127.0.0.1', '-master.telemetry=false', '-s3.port.iceberg=0'],
    ...[`-dir=${directory}`, `-s3.config=${directory}/s3.json`, '-volume.max=100'],
    ...[`-s3.localSocket=${directory}/s3.sock`, `-filer.localSocket=${directory}/filer.sock`],
    ...flags.map((flag, at) => `-${flag}=${ports[at]}`),
  ]
  const server = spawn(weed, args, { cwd: directory, stdio: 'ignore' })
  process.once('exit', () => {
    server.kill('SIGKILL')
    // These sockets have no flag that would move them into the test's directory.
    for (const [at, flag] of flags.entries()) {
      rmSync(`/tmp/seaweedfs-${flag.replace('.port.', '-')}-${ports[at]}.sock`, { force: true })
    }
  })
  t.teardown(() => void server.kill('SIGKILL'))
  return `http://127.0.0.1:${ports[0]}`
}
