// Tests reading image archives from their headers and manifests.

import {
  closeSync,
  ftruncateSync,
  mkdtempSync,
  openSync,
  rmSync,
  statSync,
  writeSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import t from 'tap'
import { readArchive } from '../../../../agent/containers/images/image-archive.ts'
import { architectureName } from '../../../../agent/containers/images/platform.ts'
import { tarEnd, tarHeader } from '../../../../agent/containers/images/tar/tar-writer.ts'
import { configOf, digestOf } from '../../../support/images/image-store.ts'
import { type TarMember, tarOf } from '../../../support/images/tar.ts'

const directory = mkdtempSync(`${tmpdir()}/skep-archive-`)
t.teardown(() => rmSync(directory, { recursive: true, force: true }))

/** Writes the pieces to a file in order. A number stands for a hole of that many bytes. */
function fileOf(name: string, pieces: readonly (Uint8Array | number)[]) {
  const path = `${directory}/${name}`
  const fd = openSync(path, 'w')
  let at = 0
  for (const piece of pieces) {
    if (typeof piece === 'number') at += piece
    else at += writeSync(fd, piece, 0, piece.length, at)
  }
  ftruncateSync(fd, at)
  closeSync(fd)
  return { path, offset: 0, size: statSync(path).size }
}

/** Returns tar members without the end-of-archive marker. */
const members = (...all: readonly TarMember[]) => tarOf(all).subarray(0, -1024)

t.test('a file that is not a tar archive is reported as such', async (t) => {
  for (const [name, first] of Object.entries({ program: '\x7fELF', text: 'FROM web\n' })) {
    const file = fileOf(name, [Buffer.alloc(2048, `${first}9\x18 `)])
    await t.rejects(readArchive(file), { message: /it is damaged or is not a tar archive/ }, name)
  }
})

t.test('a 9 GiB layer is read in the formats of docker save and GNU tar', async (t) => {
  const bytes = 9 * 1024 ** 3
  const source = configOf([Buffer.from('x')])
  const path = 'layer/layer.tar'
  const manifest = JSON.stringify([{ Config: 'config.json', RepoTags: ['big:1'], Layers: [path] }])
  const heads = {
    // The size does not fit in the header, which contains 0. The preceding pax record has the real
    // size.
    pax: members(
      { path: 'PaxHeaders.0/layer.tar', type: 'x', content: `19 size=${bytes}\n` },
      { path },
    ),
    gnu: tarHeader({ type: 'file', path, size: bytes }),
  }
  for (const [name, head] of Object.entries(heads)) {
    const rest = members({ path: 'manifest.json', content: manifest })
    const config = members({ path: 'config.json', content: source })
    const [image, ...more] = await readArchive(fileOf(name, [config, head, bytes, rest, tarEnd]))
    t.equal(more.length, 0)
    t.strictSame(image?.references, ['big:1'])
    const start = config.length + head.length
    t.match(image?.layers, [{ offset: start, size: bytes }], name)
  }
})

t.test("this machine's platform is selected from a multi-platform OCI layout", async (t) => {
  const blobs: TarMember[] = []
  const put = (value: object | Uint8Array) => {
    const content = value instanceof Uint8Array ? value : Buffer.from(JSON.stringify(value))
    const digest = digestOf(content)
    blobs.push({ path: `blobs/${digest.replace(':', '/')}`, content })
    return { digest, size: content.length }
  }
  const imageFor = (architecture: string, name: string, os = 'linux') => ({
    ...put({ config: put(configOf([], { Labels: { architecture } })), layers: [] }),
    platform: { os, architecture },
    annotations: { 'org.opencontainers.image.ref.name': name },
  })
  const other = architectureName() === 'amd64' ? 'aarch64' : 'x86_64'
  const manifests = [
    imageFor(architectureName(), 'web:1'),
    imageFor(other, 'web:1'),
    imageFor('unknown', 'web:1', 'unknown'),
    imageFor(other, 'other:1'),
  ]
  const index = { path: 'index.json', content: JSON.stringify({ manifests }) }
  const images = await readArchive(fileOf('several', [tarOf([...blobs, index])]))
  t.strictSame(
    images.map(({ source, references }) => [
      JSON.parse(Buffer.from(source).toString()).config.Labels.architecture,
      ...references,
    ]),
    [
      [architectureName(), 'web:1'],
      [other, 'other:1'],
    ],
  )
})

t.test('a layer is found through hard links, symbolic links and chains of links', async (t) => {
  const Layers = ['a', 'b', 'c', 'd', 'e'].map((name) => `${name}/layer.tar`)
  const archive = tarOf([
    { path: './a/layer.tar', content: 'x' },
    { path: './b/layer.tar', link: './a/layer.tar', type: '1' },
    { path: './c/layer.tar', link: '../a/layer.tar' },
    { path: './d/layer.tar', link: '../b/layer.tar' },
    { path: './e/layer.tar', link: 'layer.tar' },
    { path: './config.json', content: '{}' },
    { path: './manifest.json', content: JSON.stringify([{ Config: 'config.json', Layers }]) },
  ])
  const [image] = await readArchive(fileOf('links', [archive]))
  const offsets = image?.layers.map((layer) => layer?.offset)
  t.strictSame(offsets, [512, 512, 512, 512, undefined])
})

t.test('the metadata of a single member is limited in size', async (t) => {
  const pax = (content: string): TarMember => ({ path: 'pax', type: 'x', content })
  const digits = { path: 'a', content: `1\n${'0'.repeat(5_000)}` }
  const line = tarOf([pax('22 GNU.sparse.major=1\n'), digits])
  await t.rejects(readArchive(fileOf('line', [line])), {
    message: /a number with more than 20 digits/,
  })
  const long = pax(`600000 comment=${'x'.repeat(599_984)}\n`)
  await t.rejects(readArchive(fileOf('records', [tarOf([long, long, { path: 'a' }])])), {
    message: /one file has 1200000 bytes of names and attributes/,
  })
})
