// Tests that pruning never loses data.

import { randomBytes } from 'node:crypto'
import * as fs from 'node:fs'
import t, { type Test } from 'tap'
import { CodedError } from '../../../../core/base/error.ts'
import {
  describeTree,
  expire,
  keepNothing,
  listSnapshots,
  openQuickSite,
  writeAt,
} from './support.ts'

const keep = { ...keepNothing, last: 1 }

/** Makes two backups. The second needs a quarter of the first one's pack. */
async function twoBackups(t: Test) {
  const site = openQuickSite(t)
  fs.writeFileSync(`${site.directory}/pages`, randomBytes(1 << 20))
  await site.backUp()
  writeAt(`${site.directory}/pages`, 0, randomBytes(3 << 18))
  await site.backUp()
  return site
}

t.test('a prune that is interrupted at any step loses nothing and can be repeated', async (t) => {
  const site = await twoBackups(t)
  const { store } = site.access
  fs.cpSync(site.repository, `${site.root}/original`, { recursive: true })
  for (let failAt = 1, isDone = false; !isDone; failAt++) {
    fs.rmSync(site.repository, { recursive: true })
    fs.cpSync(`${site.root}/original`, site.repository, { recursive: true })
    let steps = 0
    const step = async (work: () => Promise<void>) => {
      if (++steps >= failAt) throw new CodedError('unavailable', 'the power failed')
      await work()
    }
    const access = site.through({
      write: (name, bytes) => step(() => store.write(name, bytes)),
      remove: (name) => step(() => store.remove(name)),
    })
    await expire({ access, keep }).catch((error) => t.match(error, { code: 'unavailable' }))
    isDone = steps < failAt
    t.same(describeTree(await site.restore()), describeTree(site.directory))
    await expire({ access: site.access, keep })
    t.same(describeTree(await site.restore()), describeTree(site.directory))
    t.equal((await store.list('snapshots')).length, 1)
    t.ok((await site.packBytes()) < 1_060_000, `the repository is pruned after step ${failAt}`)
  }
})

t.test('a store that forbids deletion keeps its backups, and gets no exclusive lock', async (t) => {
  const site = await twoBackups(t)
  const remove = () => Promise.reject(new CodedError('permission-denied', 'the object is locked'))
  const access = site.through({ remove })
  await site.backUp({ sources: [{ ...site.source, access }] })
  const files = fs.readdirSync(site.repository, { recursive: true })
  t.same(await expire({ access, keep }), { removedCount: 0, isDeletionForbidden: true })
  t.same(fs.readdirSync(site.repository, { recursive: true }), files)
  t.equal((await listSnapshots(access)).length, 3)
})

t.test('no pack is deleted while a snapshot is unusable', async (t) => {
  const site = await twoBackups(t)
  const sizeBytes = await site.packBytes()
  for (const { name } of await site.access.store.list('snapshots')) {
    fs.truncateSync(`${site.repository}/${name}`, 50)
  }
  await expire({ access: site.access, keep })
  t.equal(await site.packBytes(), sizeBytes)
})
