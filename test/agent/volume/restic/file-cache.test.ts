// Tests that the cache saves reads, and that it neither hides damage nor causes any.

import * as fs from 'node:fs'
import t, { type Test } from 'tap'
import { type CacheOptions, openCache } from '../../../../agent/volume/restic/file-cache.ts'
import { forget } from '../../../../agent/volume/restic/forget.ts'
import type { RepositoryAccess } from '../../../../agent/volume/restic/repository.ts'
import { listBackups } from '../../../../agent/volume/restic/snapshots.ts'
import { expiredOf } from '../../../../core/object/volume/retention.ts'
import { addSnapshots, serveHistory } from './long-history.ts'
import { describeTree, keepNothing, openQuickSite, origin, writeAt } from './support.ts'

async function openHistory(t: Test, count: number) {
  const site = openQuickSite(t)
  fs.writeFileSync(`${site.directory}/file`, 'data')
  await site.backUp()
  const [treePack] = (await site.access.store.list('data')).toSorted(
    (a, b) => b.sizeBytes - a.sizeBytes,
  )
  await addSnapshots(site, count - 1)
  const root = `${site.root}/cache`
  const run = <T>(job: CacheOptions['job'], work: (access: RepositoryAccess) => Promise<T>) => {
    const cache = openCache({ store: site.access.store, root, repository: 'repository', job })
    return work({ ...site.access, cache }).finally(() => cache?.close())
  }
  const cached = (kind: string) => fs.globSync(`${root}/repository/${kind}-*`)
  return {
    ...site,
    /** The pack with the trees of the volume. */
    treePack: treePack?.name ?? '',
    run,
    cached,
    list: () => run('other', listBackups),
    backUp: () => run('backup', (access) => site.backUp({ sources: [{ ...site.source, access }] })),
    expire: (last: number, mayPostpone = true) => {
      const policy = { keep: { ...keepNothing, last }, own: origin, isConfirmed: true }
      return run('prune', (access) =>
        forget({
          access,
          mayPostpone,
          select: (all, hasDamage) => (hasDamage ? [] : expiredOf(all, policy)),
        }),
      )
    },
    /** Damages a file as a failing disk does, without changing its size or time. */
    rot: (name: string) => {
      const path = `${site.repository}/${name}`
      const seconds = (Math.floor(fs.statSync(path).mtimeMs) + 0.5) / 1000
      writeAt(path, 20, Buffer.alloc(8))
      fs.utimesSync(path, seconds, seconds)
    },
  }
}

t.test('a backup, its pruning and its test read at most 100 files of a long history', async (t) => {
  const site = await openHistory(t, 110)
  const target = await serveHistory(site)
  t.teardown(target.close)
  t.ok((await target.countReads(() => target.backUp(110))) > 330, 'the cache starts empty')
  fs.writeFileSync(`${site.directory}/file`, 'changed')
  const count = await target.countReads(() => target.backUp(95, { isTested: true }))
  t.ok(count <= 100, `${count} reads`)
  t.same([site.cached('snapshots').length, site.cached('index').length], [95, 95])
})

t.test('pruning a long history waits for several changes, unless it is urgent', async (t) => {
  const site = await openHistory(t, 104)
  const counts: number[] = []
  for (const last of [103, 102, 101, 100]) {
    await site.expire(last, last > 100)
    counts.push((await site.access.store.list('index')).length)
  }
  t.same(counts, [103, 103, 101, 100])
})

t.test('damage to a snapshot is found immediately or within one round', async (t) => {
  const site = await openHistory(t, 30)
  const ids = (await site.list()).snapshots.map(({ id }) => id)
  const latest = ids.pop()
  const modified = ids.splice(0, 8)
  for (const id of modified) {
    site.rot(`snapshots/${id}`)
    fs.utimesSync(`${site.repository}/snapshots/${id}`, 5, 5)
  }
  site.rot(`snapshots/${latest}`)
  t.same((await site.list()).damagedIds.toSorted(), [...modified, latest].sort())
  for (const id of ids) site.rot(`snapshots/${id}`)
  for (let job = 0; job < 5; job++) await site.list()
  t.same((await site.list()).snapshots, [])
})

t.test('no backup expires or passes a test because of a cached snapshot', async (t) => {
  const site = await openHistory(t, 30)
  const ids = (await site.list()).snapshots.map(({ id }) => id)
  // These snapshots are the last to have their turn.
  const [successor = '', restored = ''] = (await site.access.store.list('snapshots'))
    .map(({ name }) => name.slice(-64))
    .filter((id) => ids.slice(1, -1).includes(id))
    .reverse()
  site.rot(`snapshots/${successor}`)
  t.has(await site.expire(ids.length - ids.indexOf(successor)), { removedCount: 0 })
  site.rot(`snapshots/${restored}`)
  await t.rejects(
    site.run('other', (access) => site.restore(restored, access)),
    { code: 'damaged-data' },
  )
})

for (const job of ['backup', 'restore']) {
  t.test(`a ${job} notices damage to a cached tree of the latest backup`, async (t) => {
    const site = await openHistory(t, 30)
    await site.backUp()
    await site.expire(31)
    t.equal(site.cached('data').length, 30)
    site.rot(site.treePack)
    const restore = () => site.run('other', (access) => site.restore('latest', access))
    if (job === 'restore') await t.rejects(restore(), { code: 'damaged-data' })
    await site.backUp()
    t.equal((await site.access.store.list('damaged')).length, 1)
    t.same(describeTree(await restore()), describeTree(site.directory))
  })
}

t.test('a corrupted or unusable cache changes no result', async (t) => {
  const site = await openHistory(t, 20)
  await site.expire(20)
  for (const path of fs.globSync(`${site.root}/cache/*/*`)) writeAt(path, 20, Buffer.alloc(8))
  await site.backUp()
  t.has(await site.expire(20), { removedCount: 1 })
  fs.rmSync(`${site.root}/cache`, { recursive: true })
  fs.writeFileSync(`${site.root}/cache`, '')
  await site.backUp()
  t.has(await site.expire(20), { removedCount: 1 })
  t.same(site.warnings, [])
})

t.test('the cache has one limit, and drops repositories that are unused or gone', async (t) => {
  const site = await openHistory(t, 2)
  const other = `${site.root}/cache/other`
  fs.mkdirSync(other, { recursive: true })
  for (const name of ['used.note', `index-0-${2 ** 28}-0`]) fs.writeFileSync(`${other}/${name}`, '')
  await site.list()
  t.same(site.cached('snapshots'), [])
  fs.utimesSync(`${other}/used.note`, 5, 5)
  await site.list()
  t.equal(site.cached('snapshots').length, 2)
  fs.rmSync(site.repository, { recursive: true })
  await site.list()
  t.same(fs.readdirSync(`${site.root}/cache`), [])
})
