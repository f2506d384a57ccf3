// Tests that single paths are listed and restored without reading the rest of a backup.

import { randomBytes } from 'node:crypto'
import * as fs from 'node:fs'
import t from 'tap'
import { dump, listEntries, restore } from '../../../../agent/volume/restic/restore.ts'
import { describeTree, openQuickSite } from './support.ts'

const site = openQuickSite(t)
const { directory } = site
for (const each of ['many', 'größe/deep']) fs.mkdirSync(`${directory}/${each}`, { recursive: true })
// The tree of this directory alone has more than 30 kB.
for (let at = 0; at < 300; at++)
  fs.writeFileSync(`${directory}/many/${randomBytes(100).toString('hex')}`, '')
fs.writeFileSync(`${directory}/größe/video`, randomBytes(2_000_000))
fs.writeFileSync(`${directory}/first`, 'wanted')
fs.linkSync(`${directory}/first`, `${directory}/größe/deep/note`)
fs.symlinkSync('größe', `${directory}/link`)
const { id: snapshotId } = await site.backUp()
let readBytes = 0
const access = site.through({
  read: async (name, range) => {
    const bytes = await site.access.store.read(name, range)
    readBytes += bytes.length
    return bytes
  },
})
t.beforeEach(() => {
  readBytes = 0
})

t.test('a path is restored with its parents, from only its own trees and blobs', async (t) => {
  const restored = fs.mkdtempSync(`${site.root}/restored-`)
  await restore({ access, snapshotId, paths: ['größe/deep'], directory: restored })
  t.same(fs.readdirSync(restored, { recursive: true }), ['größe', 'größe/deep', 'größe/deep/note'])
  t.equal(fs.readFileSync(`${restored}/größe/deep/note`, 'utf8'), 'wanted')
  t.equal(describeTree(restored)[1], describeTree(directory)[2], 'the parent has its metadata')
  t.ok(readBytes < 10_000, `${readBytes} bytes were read`)
})

t.test('a listing reads no file and no other directory', async (t) => {
  const sizes: number[] = []
  await listEntries({
    access,
    snapshotId,
    paths: ['größe'],
    write: async (entries) => void sizes.push(...entries.map(({ size }) => size)),
  })
  t.same(sizes, [0, 0, 6, 2_000_000])
  t.ok(readBytes < 10_000, `${readBytes} bytes were read`)
})

t.test(
  'one file is written as it is, a directory as an archive, and a wrong path not at all',
  async (t) => {
    const save = async (...paths: string[]): Promise<string> => {
      const parts: Uint8Array[] = []
      await dump({
        access,
        snapshotId,
        paths,
        write: (bytes) => void parts.push(Buffer.from(bytes)),
      })
      return Buffer.concat(parts).toString()
    }
    t.equal(await save('größe/deep/note'), 'wanted')
    t.match(await save('größe/deep'), /ustar.*wanted/s)
    for (const path of ['grö', 'link/video', 'first/x'])
      await t.rejects(save('first', path), { code: 'not-found' })
  },
)

t.test('the trees of one level are read together', async (t) => {
  const wide = openQuickSite(t)
  for (let at = 0; at < 200; at++) fs.mkdirSync(`${wide.directory}/${at}/a/b`, { recursive: true })
  const { id } = await wide.backUp()
  let requests = 0
  const read = (name, range) => {
    if (name.startsWith('data/')) requests++
    return wide.access.store.read(name, range)
  }
  t.same(describeTree(await wide.restore(id, wide.through({ read }))), describeTree(wide.directory))
  t.equal(requests, 5)
})
