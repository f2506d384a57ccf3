// Tests the index with more blobs than its memory holds, and with large index files.

import * as fs from 'node:fs'
import { zstdCompressSync } from 'node:zlib'
import t from 'tap'
import { BlobIndex } from '../../../../agent/volume/restic/blob-index.ts'
import { parseIndexFile } from '../../../../agent/volume/restic/index-file.ts'
import { idOf } from '../../../../agent/volume/restic/keys.ts'
import { withLock } from '../../../../agent/volume/restic/lock.ts'
import { Packs } from '../../../../agent/volume/restic/packs.ts'
import { openRepository } from '../../../../agent/volume/restic/repository.ts'
import { describeTree, openQuickSite } from './support.ts'

const idAt = (at: number) => idOf(Buffer.from(String(at)))
const blobAt = (at: number) => ({ id: idAt(at), type: 'data', offset: at, length: 40 }) as const

t.test('the index finds and updates blobs that have left its memory', async (t) => {
  const index = new BlobIndex()
  t.teardown(() => index.close())
  const pack = index.packs.add(idAt(0), 0)
  // Some IDs differ only in their last bytes.
  const ids = Array.from({ length: 80_000 }, (_, at) =>
    at % 1000 === 0 ? idAt(at).slice(0, 8).padStart(64, 'f') : idAt(at),
  )
  const put = (id: string, offset: number) =>
    index.put({ id, type: 'data', offset, length: 40 }, pack)
  t.ok(ids.every((id, row) => put(id, 0) === row))
  t.ok([...ids.entries()].reverse().every(([row, id]) => put(id, row) === row))
  t.ok(ids.every((id, row) => index.positionOf(index.rowOf('data', id)).offset === row))
  t.ok(ids.every((id, row) => index.idOf(row) === id && index.find('tree', id) === undefined))
})

t.test('a large index file is parsed in parts, and any valid layout is accepted', async (t) => {
  const packs = [3000, ...Array(1000).fill(1), 0, 700].map((length, at) => ({
    id: idAt(at),
    blobs: Array.from({ length }, (_, at) => blobAt(at)),
  }))
  const json = JSON.stringify({ supersedes: [idAt(0)], packs })
  const compressed = Buffer.concat([Buffer.of(2), zstdCompressSync(json)])
  const parse = (file: string | Buffer) => Array.fromAsync(parseIndexFile('x', Buffer.from(file)))
  const flatten = (all: Awaited<ReturnType<typeof parse>> | typeof packs) =>
    all.flatMap(({ id, blobs }) => blobs.map((blob) => `${id} ${blob.id} ${blob.offset}`)).join()
  const reordered = JSON.stringify({ packs: packs.map(({ id, blobs }) => ({ blobs, id })) })
  for (const file of [json, compressed, reordered, JSON.stringify({ packs }, null, 1)]) {
    const parts = await parse(file)
    t.ok(flatten(parts) === flatten(packs))
    t.equal(parts.filter(({ isLast }) => isLast).length, packs.length)
  }
  t.ok((await parse(compressed)).every(({ blobs }) => blobs.length < 2000))
  for (const file of [json.slice(0, -1), compressed.subarray(0, -9), json.replace('data', 'x')]) {
    await t.rejects(parse(file), { code: 'damaged-data' })
  }
})

t.test('pruning keeps every blob of a large pack, and lists many packs by directory', async (t) => {
  const site = openQuickSite(t)
  await site.backUp()
  // The next backup lists this unused pack in the same index file as its own packs.
  await withLock(await openRepository(site.access), 'append', async (lock) => {
    const packs = await Packs.open(lock)
    await packs.add('data', Buffer.from('unused'))
    await packs.flush()
  })
  fs.rmSync(`${site.repository}/index`, { recursive: true })
  for (let at = 0; at < 1500; at++) fs.writeFileSync(`${site.directory}/${at}`, String(at))
  await site.backUp()
  const before = await site.packBytes()
  await site.prune()
  t.ok((await site.packBytes()) < before)
  const list = async (directory: string) => {
    if (directory === 'data') throw new Error('the listing is too long')
    const files = await site.access.store.list(directory)
    return directory === 'index' ? files.map((file) => ({ ...file, sizeBytes: 1e7 })) : files
  }
  const restored = await site.restore('latest', site.through({ list }))
  t.equal(describeTree(restored).join(), describeTree(site.directory).join())
  t.same(site.warnings, [])
})
