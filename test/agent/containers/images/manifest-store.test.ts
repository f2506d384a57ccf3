// Tests what the store of manifests keeps, and which requests to a registry it saves.

import { readdirSync, utimesSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import { describeRemoteImage } from '../../../../agent/containers/images/image-pull.ts'
import { RegistryClient } from '../../../../agent/containers/images/registry/registry-client.ts'
import { digestOf } from '../../../support/images/image-store.ts'
import { startRegistry } from '../../../support/images/local-registry.ts'
import { indexOf, makeManifestStore, manifestOf } from '../../../support/images/manifests.ts'
import { scratchDirectory } from '../../../support/scratch.ts'

const config = Buffer.from('{}')
const manifest = manifestOf(config)
const index = indexOf(manifest)
const fileOf = (bytes: Uint8Array): string => digestOf(bytes).slice(7)

t.test('only the offered documents that belong to the chain are stored', async (t) => {
  const directory = scratchDirectory(t)
  const offered = [manifestOf(Buffer.from('other')), index, manifest]
  const chain = await makeManifestStore(t, { directory }).follow(digestOf(index), { offered })
  t.has(chain, { type: 'complete', imageId: digestOf(config) })
  t.same(readdirSync(directory).sort(), [index, manifest].map(fileOf).sort())
})

t.test('a damaged file counts as missing, and is replaced', async (t) => {
  const directory = scratchDirectory(t)
  const store = makeManifestStore(t, { directory })
  writeFileSync(`${directory}/${fileOf(index)}`, manifest)
  t.equal(await store.read(digestOf(index)), undefined)
  await store.add(index)
  t.same(await store.read(digestOf(index)), index)
})

t.test("an engine's manifests are read, and its other blobs are not", async (t) => {
  const blobs = scratchDirectory(t)
  for (const bytes of [manifest, config]) writeFileSync(`${blobs}/${fileOf(bytes)}`, bytes)
  const store = makeManifestStore(t, { engineDirectories: async () => [`${blobs}/none`, blobs] })
  t.same(await store.read(digestOf(manifest)), manifest)
  t.equal(await store.read(digestOf(config)), undefined)
})

t.test('a full store removes the file that has been unused for the longest time', async (t) => {
  const directory = scratchDirectory(t)
  const write = (name: string, bytes: Uint8Array, usedAt: number): void => {
    writeFileSync(`${directory}/${name}`, bytes)
    utimesSync(`${directory}/${name}`, usedAt, usedAt)
  }
  write(fileOf(manifest), manifest, 1)
  for (let number = 2; number <= 2_000; number++) write(String(number), config, number)
  const store = makeManifestStore(t, { directory })
  await store.read(digestOf(manifest))
  await store.add(index)
  const names = readdirSync(directory)
  t.equal(names.length, 2_000)
  t.same(
    [fileOf(manifest), '2', '3'].map((name) => names.includes(name)),
    [true, false, true],
  )
})

t.test('a lookup fetches only a changed manifest, and always checks the access', async (t) => {
  let isDenied = false
  const registry = await startRegistry(t, (_, response) => {
    if (isDenied) response.writeHead(403).end()
    return isDenied
  })
  const publish = (content: string): string => {
    const layer = { plain: Buffer.from(content), packed: Buffer.from(content) }
    return registry.pushIndex('web', '1', { arm64: registry.push('web', 'arm', [layer], 'arm64') })
  }
  const settings = { clock: systemClock, insecure: [], mirrors: [], proxies: {} }
  const client = new RegistryClient({ ...settings, manifests: makeManifestStore(t) })
  t.teardown(() => client.close())
  const { signal } = new AbortController()
  const look = (name: object) =>
    describeRemoteImage(client, { image: { domain: registry.host, path: 'web', ...name }, signal })
  const fetchCount = (): number =>
    registry.requests.filter(({ line }) => /^GET .*manifests/.test(line)).length
  const digest = publish('one')
  const first = await look({ tag: '1' })
  t.strictSame([await look({ tag: '1' }), await look({ digest })], [first, first])
  t.equal(fetchCount(), 1)
  const next = publish('two')
  t.equal((await look({ tag: '1' })).digest, next)
  t.equal(fetchCount(), 2)
  isDenied = true
  await t.rejects(look({ digest }), { message: /pull access denied/ })
})
