// Tests which refusals of a registry are retried, and for how long.

import type { IncomingHttpHeaders } from 'node:http'
import t from 'tap'
import { RegistryClient } from '../../../../../agent/containers/images/registry/registry-client.ts'
import { retryPauseMs } from '../../../../../agent/containers/images/registry/registry-retries.ts'
import { digestOf } from '../../../../support/images/image-store.ts'
import { startRegistry } from '../../../../support/images/local-registry.ts'
import { scratchDirectory } from '../../../../support/scratch.ts'

const doubling = [200, 400, 800, 1_600, 3_200]
const hub = { 'ratelimit-limit': '100;w=21600' }
const date = 'Mon, 21 Dec 2026 01:00:00 GMT'
const rows: readonly (readonly [number, IncomingHttpHeaders, readonly number[]])[] = [
  [429, {}, doubling],
  [429, { 'retry-after': '0' }, doubling],
  [429, { 'retry-after': '0.001' }, doubling],
  [429, { 'retry-after': 'soon' }, doubling],
  [429, { 'retry-after': '5' }, [5_000, 5_000, 5_000]],
  [429, { date, 'retry-after': 'Mon, 21 Dec 2026 01:00:08 GMT' }, [8_000]],
  [429, { 'retry-after': '60' }, []],
  [429, { ...hub, 'ratelimit-remaining': '0;w=21600' }, []],
  [429, { ...hub, 'ratelimit-remaining': '76;w=21600' }, doubling],
  [503, hub, [200, 400, 800]],
  [503, { 'retry-after': '3600' }, []],
  [501, {}, []],
  [404, {}, []],
]

t.test('a brief refusal is retried a few times, and a long wait is never started', async (t) => {
  for (const [status, headers, want] of rows) {
    const pausesMs: number[] = []
    const next = (): number | undefined => retryPauseMs({ status, headers }, pausesMs)
    for (let ms = next(); ms !== undefined; ms = next()) pausesMs.push(ms)
    t.strictSame(pausesMs, want, `${status} ${JSON.stringify(headers)}`)
  }
})

for (const status of [429, 503]) {
  t.test(`a token, a manifest and a blob each arrive after one ${status}`, async (t) => {
    const refused = new Set<string>()
    const registry = await startRegistry(t, ({ url = '', headers }, response) => {
      const [, kind = ''] = /(token|manifests|blobs)/.exec(url) ?? []
      if (kind !== 'token' && headers.authorization === undefined) {
        const challenge = `Bearer realm="http://${headers.host}/token"`
        response.writeHead(401, { 'WWW-Authenticate': challenge }).end()
      } else if (!refused.has(kind)) {
        refused.add(kind)
        response.writeHead(status).end()
      } else if (kind === 'token') response.end('{"token":"T"}')
      return response.writableEnded
    })
    const layer = Buffer.from('layer')
    const digest = registry.push('web', '1', [{ plain: layer, packed: layer }])
    const pausesMs: number[] = []
    const clock = { steadyMs: () => 0, sleep: async (ms: number) => void pausesMs.push(ms) }
    const client = new RegistryClient({ clock, insecure: [], mirrors: [], proxies: {} })
    t.teardown(() => client.close())
    const from = { domain: registry.host, path: 'web' }
    const access = { credentials: undefined, signal: new AbortController().signal }
    t.equal((await client.manifest(from, '1', access)).digest, digest)
    const into = { ...access, path: `${scratchDirectory(t)}/blob`, onBytes: () => {} }
    await client.download(from, { digest: digestOf(layer), size: layer.length }, into)
    t.strictSame(pausesMs, [200, 200, 200])
  })
}
