// Tests the S3 store against a server that checks signatures, and against the examples of AWS.

import dns from 'node:dns'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:https'
import { createServer as createTcpServer } from 'node:net'
import t, { type Test } from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import { openStore } from '../../../../agent/volume/stores/open-store.ts'
import { encodeUri, signRequest } from '../../../../agent/volume/stores/s3-signature.ts'
import { s3Credentials, s3Error, startS3Server } from '../../../support/backups/s3-server.ts'
import { checkStore, targetAt } from '../../../support/backups/store-contract.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { testAuthority, testServer } from '../../../support/web/certificates.ts'

const bytes = Buffer.from('x')

async function start(
  t: Test,
  { region = 'us-east-1', path = 'bucket', more = '', skewMs = 0 } = {},
) {
  const server = await startS3Server({ region })
  const delaysMs: number[] = []
  const clock = {
    ...systemClock,
    nowMs: () => Date.now() + skewMs,
    sleep: async (ms: number) => void delaysMs.push(ms),
  }
  const target = targetAt(`s3:${server.origin}/${path}`, s3Credentials + more)
  const store = openStore(target, 'db', { clock })
  t.teardown(() => store.close().then(server.close))
  return { server, target, store, delaysMs }
}

t.test("the signatures are those of the examples in Amazon's S3 API reference", async (t) => {
  const sign = (method: string, path: string, headers = {}, body = '') => {
    const url = new URL(`https://examplebucket.s3.amazonaws.com/${path}`)
    const atMs = Date.parse('2013-05-24T00:00:00Z')
    return signRequest(
      { method, url, headers, body: Buffer.from(body), region: 'us-east-1', atMs },
      { keyId: 'AKIAIOSFODNN7EXAMPLE', secretKey: 'wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY' },
    ).authorization?.slice(-64)
  }
  t.equal(
    sign('GET', 'test.txt', { range: 'bytes=0-9' }),
    'f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41',
  )
  const headers = {
    date: 'Fri, 24 May 2013 00:00:00 GMT',
    'x-amz-storage-class': 'REDUCED_REDUNDANCY',
  }
  t.equal(
    sign('PUT', encodeUri('test$file.text'), headers, 'Welcome to Amazon S3.'),
    '98ad721746da40c64f1a55b78f14c238d841ea1380cd77a1b5971af0ece108bd',
  )
  t.equal(
    sign('GET', '?max-keys=2&prefix=J'),
    '34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7',
  )
})

t.test('a bucket stores a repository below a prefix with special characters', async (t) => {
  const { target } = await start(t, { path: "bucket/Zoë's (a+b) & 100%" })
  await checkStore(t, (name) => openStore(target, name))
})

t.test("the store adopts the bucket's region and the server's date", async (t) => {
  const { store, server, delaysMs } = await start(t, { region: 'eu-west-3', skewMs: -3e10 })
  await Promise.all(['a', 'b', 'c'].map((name) => store.write(name, bytes)))
  t.same([...server.objects.keys()].sort(), ['db/a', 'db/b', 'db/c'])
  t.same(delaysMs, [])
})

t.test('temporary failures are retried, but not forever', async (t) => {
  const { store, server, delaysMs } = await start(t)
  const slowDown = { ...s3Error(503, 'SlowDown'), headers: { 'retry-after': '7' } }
  const faults = ['reset', slowDown, s3Error(500, 'InternalError')] as const
  const pending = [...faults]
  server.intercept = () => pending.shift()
  await store.write('config', bytes)
  t.same(delaysMs, [250, 7000, 2000])
  server.intercept = () => faults[2]
  await t.rejects(store.read('config'), { code: 'unavailable', message: /500 InternalError/ })
  server.close()
  await t.rejects(store.read('config'), { code: 'unavailable', message: /cannot reach 127/ })
})

t.test('permanent failures have their own codes and are not retried', async (t) => {
  const { store, server, delaysMs } = await start(t)
  server.intercept = () => s3Error(403, 'AccessDenied')
  await t.rejects(store.remove('config'), { code: 'permission-denied' })
  const body =
    '<Code>AccessDenied</Code><Message>Cannot upload files, storage cap exceeded.</Message>'
  server.intercept = () => ({ status: 403, body })
  await t.rejects(store.write('config', bytes), { code: 'disk-full' })
  server.intercept = () => s3Error(507, 'XMinioStorageFull')
  await t.rejects(store.write('config', bytes), { code: 'disk-full' })
  t.same(delaysMs, [])
  const wrongKey = await start(t, { more: 'AWS_SECRET_ACCESS_KEY=wrong' })
  await t.rejects(wrongKey.store.read('config'), { code: 'unauthenticated' })
  const noBucket = await start(t, { path: 'other' })
  await t.rejects(noBucket.store.read('config'), { code: 'failed-precondition' })
})

t.test('an incomplete listing is an error', async (t) => {
  const { store, server } = await start(t)
  const truncated = '<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>'
  for (const body of ['<html>Please log in</html>', truncated]) {
    server.intercept = () => ({ status: 200, body })
    await t.rejects(store.list('snapshots'), { message: /incomplete listing/ })
  }
})

t.test('a server that stalls twice fails this request and all later requests', async (t) => {
  const { target, server } = await start(t)
  let count = 0
  server.intercept = () => {
    count++
    return 'reset'
  }
  const clock = { ...systemClock, steadyMs: () => count * 300_000 }
  const store = openStore(target, 'db', { clock })
  await t.rejects(store.read('config'), { code: 'timeout' })
  await t.rejects(store.remove('locks/a'), { code: 'timeout' })
  t.equal(count, 2)
  await store.close()
})

t.test('a bucket can be a host name with a certificate from RESTIC_CACERT', async (t) => {
  const server = createServer(testServer, ({ headers, url }, response) =>
    response.end(`${headers.host}${url}`),
  )
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => server.close())
  t.capture(dns, 'lookup', (_name, _options, done) =>
    process.nextTick(done, null, [{ address: '127.0.0.1', family: 4 }]),
  )
  // The request must not go to a proxy of the test machine.
  process.env['NO_PROXY'] = process.env['no_proxy'] = '*'
  const { port } = server.address() as { port: number }
  const path = `${scratchDirectory(t)}/ca.pem`
  const more = `${s3Credentials}SKEP_BUCKET_LOOKUP=dns\nRESTIC_CACERT=${path}`
  const read = () => {
    const clock = { ...systemClock, sleep: async () => undefined }
    const store = openStore(targetAt(`s3:example:${port}/reg/site`, more), 'db', { clock })
    return store.read('config').finally(() => store.close())
  }
  await t.rejects(read(), { message: /certificate.*RESTIC_CACERT=\S+ cannot be read/ })
  writeFileSync(path, testAuthority)
  t.equal(String(await read()), `reg.example:${port}/site/db/config`)
})

t.test('an upload ends when the server refuses it before it is complete', async (t) => {
  const server = createTcpServer({ pauseOnConnect: true }).listen(0, '127.0.0.1')
  await once(server, 'listening')
  const target = targetAt(`s3:http://127.0.0.1:${server.address().port}/bucket`, s3Credentials)
  const store = openStore(target, 'db')
  t.teardown(() => store.close().then(() => server.close()))
  const pack = Buffer.alloc(30_000_000)
  const refused = t.rejects(store.write('a', pack), { code: 'permission-denied' })
  const [socket] = await once(server, 'connection')
  await once(socket, 'readable')
  socket.write('HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n')
  await refused
  await once(socket.resume(), 'close')
  t.ok(socket.bytesRead < pack.length)
})

t.test('a range is found in every form in which servers send it', async (t) => {
  const { store, server } = await start(t)
  const read = () => store.read('pack', { offset: 4, sizeBytes: 3 })
  const from = (first: number) => ({ 'content-range': `bytes ${first}-6/10` })
  const replies = [
    { status: 206, body: '456', headers: from(4) },
    { status: 200, body: '456', headers: from(4) },
    { status: 200, body: '456' },
    { status: 206, body: '23456', headers: from(2) },
    { status: 200, body: '0123456789' },
  ]
  for (const reply of replies) {
    server.intercept = () => reply
    t.equal(String(await read()), '456', JSON.stringify(reply))
  }
  server.intercept = () => ({ status: 206, body: '56', headers: from(5) })
  await t.rejects(read(), { code: 'unavailable', message: /wrong part/ })
})

t.test('a listing may have namespaces and another root, but no unreadable entry', async (t) => {
  const { store, server } = await start(t)
  const list = async (body: string) => {
    server.intercept = () => ({ status: 200, body })
    return (await store.list('keys')).map(({ name }) => name)
  }
  const entry = '<Contents xmlns=""><Key>db/keys/a</Key><Size>1</Size></Contents>'
  const page = (root: string, text: string) => `<${root} xmlns="http://s3/">${text}</${root}>`
  t.same(await list(page('ListBucketResult', entry)), ['keys/a'])
  t.same(await list(page('ListObjectsV2Output', entry).replace(/<\/?/g, '$&s3:')), ['keys/a'])
  t.same(await list('<ListBucketResult xmlns="http://s3/" />'), [])
  for (const body of [
    page('ListAllMyBucketsResult', ''),
    page('ListBucketResult', `<IsTruncated>True</IsTruncated>${entry}`),
    page('ListBucketResult', '<Contents><Key><![CDATA[db/keys/a]]></Key></Contents>'),
  ])
    await t.rejects(list(body), { message: /incomplete listing/ })
})
