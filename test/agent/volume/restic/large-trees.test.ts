// Tests directories whose trees are too large for memory. test/long has one with a million entries.

import { randomBytes } from 'node:crypto'
import * as fs from 'node:fs'
import t from 'tap'
import {
  describeTree,
  fillLargeDirectory,
  openQuickSite,
  runInSmallHeap,
  writeAt,
} from './support.ts'

t.test('no job keeps the entries of a volume in its heap', async (t) => {
  const site = openQuickSite(t)
  await site.backUp()
  // The targets alone have 32 MB.
  for (let at = 0; at < 8000; at++) {
    const path = `${site.directory}/${at}`
    if (at % 100 === 0) fs.symlinkSync(`${at}`.padEnd(4000, 'x'), path)
    else fs.linkSync(`${site.directory}/${at - 1}`, path)
  }
  const result = runInSmallHeap(site)
  t.has(result, { sentBytes: 0, listedCount: 8000 })
  t.ok(describeTree(result.directory).join() === describeTree(site.directory).join())
})

t.test('a large tree is checked before use, stored again after damage, and repacked', async (t) => {
  const site = openQuickSite(t)
  const { store } = site.access
  fillLargeDirectory(`${site.directory}/large`)
  let pack = ''
  const access = site.through({
    write: (name, contents) => {
      if ('fd' in contents) pack = name
      return store.write(name, contents)
    },
  })
  const backUp = () => site.backUp({ sources: [{ ...site.source, access }] })
  const { id } = await backUp()
  // Only the MAC is damaged, which ends where the header of 77 bytes starts.
  const path = `${site.repository}/${pack}`
  writeAt(path, fs.statSync(path).size - 85, randomBytes(8))
  await t.rejects(site.restore(id), { code: 'damaged-data' })
  await backUp()
  await site.prune()
  await store.write(`damaged/${pack.slice(-64)}`, new Uint8Array(0))
  await site.prune()
  t.notOk(fs.existsSync(`${site.repository}/${pack}`))
  t.ok(describeTree(await site.restore(id)).join() === describeTree(site.directory).join())
})
