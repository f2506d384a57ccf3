// Tests the server for --metrics-addr.

import { once } from 'node:events'
import { mkdtempSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { connect, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { openMetricsServer } from '../../../../agent/api/skep/metrics-server.ts'
import { request } from '../../../support/unix-http.ts'
import { waitFor } from '../../../support/wait.ts'

const directory = mkdtempSync(join(tmpdir(), 'skep-metrics-'))
t.teardown(() => rmSync(directory, { recursive: true }))
const log = (): void => undefined

t.test('the server serves only /metrics, and only after the agent has started', async (t) => {
  const socket = join(directory, 'new', 'a.sock')
  const server = await openMetricsServer(socket, log)
  t.teardown(server.close)
  t.equal(statSync(socket).mode & 0o777, 0o666)
  t.equal((await request({ socket, path: '/metrics' })).status, 503)
  server.serve(async () => 'a 1\n')
  t.match(await request({ socket, path: '/metrics' }), {
    status: 200,
    body: 'a 1\n',
    headers: { 'content-type': 'text/plain; version=0.0.4' },
  })
  for (const path of ['/', '/_ping', '/skep/metrics', '/v1.46/services', '/metrics/../info']) {
    t.equal((await request({ socket, path })).status, 404, path)
  }
  t.equal((await request({ socket, path: '/metrics', method: 'POST' })).status, 405)
})

t.test('concurrent requests share one scrape, and a failed scrape is retried later', async (t) => {
  const socket = join(directory, 'b.sock')
  const server = await openMetricsServer(socket, log)
  t.teardown(server.close)
  const first = Promise.withResolvers<string>()
  let made = 0
  server.serve(() => (++made === 1 ? first.promise : Promise.resolve('a 2\n')))
  const asked = Array.from({ length: 20 }, () => request({ socket, path: '/metrics' }))
  await waitFor({ what: 'a scrape', timeoutMs: 60_000 }, () => made > 0)
  await request({ socket, path: '/behind-them' })
  t.equal(made, 1)
  first.reject(new Error('no descriptors'))
  t.same([...new Set((await Promise.all(asked)).map(({ status }) => status))], [500])
  const isNew = async () => (await request({ socket, path: '/metrics' })).body === 'a 2\n'
  await waitFor({ what: 'a new text', timeoutMs: 60_000 }, isNew)
})

t.test('the number of connections is limited', async (t) => {
  const socket = join(directory, 'c.sock')
  t.teardown((await openMetricsServer(socket, log)).close)
  const held = Array.from({ length: 32 }, () => connect(socket).on('error', () => undefined))
  await Promise.all(held.map((one) => once(one, 'connect')))
  await t.rejects(request({ socket, path: '/metrics' }))
})

t.test('the error for an address that is in use names the flag', async (t) => {
  const other = createServer().listen(0, '127.0.0.1')
  await once(other, 'listening')
  t.teardown(() => other.close())
  const { port } = other.address() as { port: number }
  await t.rejects(openMetricsServer({ host: '127.0.0.1', port }, log), {
    message: `cannot listen on 127.0.0.1:${port}: address already in use; choose another --metrics-addr`,
  })
  writeFileSync(join(directory, 'file'), '')
  await t.rejects(
    openMetricsServer(join(directory, 'file'), log),
    /is not a socket: .* --metrics-addr/,
  )
})
