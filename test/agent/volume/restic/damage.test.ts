// Tests that damage is reported and stays local, and that new backups do not inherit it.

import { randomBytes } from 'node:crypto'
import * as fs from 'node:fs'
import t, { type Test } from 'tap'
import { idOf } from '../../../../agent/volume/restic/keys.ts'
import { withLock } from '../../../../agent/volume/restic/lock.ts'
import { readHeader } from '../../../../agent/volume/restic/pack-header.ts'
import { Packs } from '../../../../agent/volume/restic/packs.ts'
import { openRepository, writeJsonFile } from '../../../../agent/volume/restic/repository.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { describeTree, openQuickSite, writeAt } from './support.ts'

/** The clock is ahead, so that the next backup takes the unchanged file from its parent. */
async function oneBackup(t: Test, sizeBytes: number) {
  const site = openQuickSite(t)
  fs.writeFileSync(`${site.directory}/file`, randomBytes(sizeBytes))
  site.time.aheadMs = 60_000
  const first = await site.backUp()
  const files = (await site.access.store.list('data')).toSorted((a, b) => a.sizeBytes - b.sizeBytes)
  const [trees = '', ...data] = files.map(({ name }) => `${site.repository}/${name}`)
  const index = `${site.repository}/${(await site.access.store.list('index'))[0]?.name}`
  return { ...site, first, trees, data, pack: data[0] ?? '', index }
}

const corrupt = (path: string) => writeAt(path, 50, randomBytes(8))
const faults: Record<string, (site: Awaited<ReturnType<typeof oneBackup>>) => void> = {
  'a changed data pack': ({ pack }) => corrupt(pack),
  'a changed tree pack': ({ trees }) => corrupt(trees),
  'a truncated pack header': ({ pack }) => fs.truncateSync(pack, fs.statSync(pack).size - 1),
  'a missing pack': ({ pack }) => fs.rmSync(pack),
  'a truncated index': ({ index }) => fs.truncateSync(index, 50),
}
for (const [name, inject] of Object.entries(faults)) {
  t.test(`a backup reports ${name}, and pruning completes the repair`, async (t) => {
    const site = await oneBackup(t, 100_000)
    inject(site)
    await site.backUp()
    t.match(site.warnings.splice(0), [/is damaged or missing.*Repair a repository/])
    await site.prune()
    t.same(describeTree(await site.restore(site.first.id)), describeTree(site.directory))
    t.same([site.warnings, await site.access.store.list('damaged')], [[], []])
  })
}

t.test(
  'after a restore has found one damaged pack, the next backup finds the others',
  async (t) => {
    const site = await oneBackup(t, 20 << 20)
    for (const pack of site.data) corrupt(pack)
    await t.rejects(site.restore(), { code: 'damaged-data' })
    const { id } = await site.backUp()
    t.same(describeTree(await site.restore(id)), describeTree(site.directory))
  },
)

t.test('a restore does not need an intact index', async (t) => {
  const site = await oneBackup(t, 100_000)
  fs.truncateSync(site.index, 50)
  t.same(describeTree(await site.restore()), describeTree(site.directory))
  t.match(site.warnings, [/index/])
})

t.test('pruning keeps a damaged pack while a backup needs it', async (t) => {
  for (const inject of [corrupt, (path: string) => fs.truncateSync(path, 99_000)]) {
    const site = await oneBackup(t, 100_000)
    inject(site.pack)
    fs.writeFileSync(`${site.directory}/file`, 'new')
    await site.backUp()
    await site.prune()
    t.match(site.warnings.at(-1), /Some backups need data/)
    t.ok(fs.existsSync(site.pack))
    await site.prune(site.first.id)
    t.notOk(fs.existsSync(site.pack))
  }
})

t.test('pruning never keeps the damaged one of two duplicates', async (t) => {
  const site = await oneBackup(t, 100_000)
  await withLock(await openRepository(site.access), 'append', async (lock) => {
    const packs = await Packs.open(lock)
    const id = packs.index.idOf(0)
    await packs.append('data', id, fs.readFileSync(`${site.directory}/file`))
    await packs.flush()
    const { index } = await Packs.open(lock)
    const { packId } = index.positionOf(index.rowOf('data', id))
    corrupt(`${site.repository}/data/${packId.slice(0, 2)}/${packId}`)
  })
  await t.rejects(site.prune(), { code: 'damaged-data' })
  await site.prune()
  t.same(describeTree(await site.restore()), describeTree(site.directory))
})

t.test('a backup reuses the packs of an interrupted backup', async (t) => {
  const site = openQuickSite(t)
  fs.writeFileSync(`${site.directory}/file`, randomBytes(1_000_000))
  const access = site.through({
    write: async (name, bytes) => {
      if (name.startsWith('index/')) throw new CodedError('unavailable', 'the link dropped')
      await site.access.store.write(name, bytes)
    },
  })
  await t.rejects(site.backUp({ sources: [{ ...site.source, access }] }), { code: 'unavailable' })
  const sizeBytes = await site.packBytes()
  await site.backUp()
  t.equal(await site.packBytes(), sizeBytes)
  t.equal((await site.access.store.list('index')).length, 1)
  t.same(describeTree(await site.restore()), describeTree(site.directory))
  t.same(site.warnings, [])
})

/** Returns an access whose server sends nothing for a range, except at the start of a file. */
function withBrokenRanges(site: ReturnType<typeof openQuickSite>) {
  const read: typeof site.access.store.read = async (name, range) =>
    range?.offset ? new Uint8Array(0) : site.access.store.read(name, range)
  return site.through({ read })
}

t.test('no backup is made at a target that cannot return it', async (t) => {
  const site = openQuickSite(t)
  fs.writeFileSync(`${site.directory}/file`, 'rows')
  const sources = [{ ...site.source, access: withBrokenRanges(site) }]
  await t.rejects(site.backUp({ sources }), { message: /does not return the contents/ })
  t.same(await site.access.store.list('snapshots'), [])
})

for (const job of ['restore', 'backUp'] as const) {
  t.test(`the next ${job} clears the mark of a pack that is readable again`, async (t) => {
    const site = await oneBackup(t, 3_000_000)
    const marks = async () => (await site.access.store.list('damaged')).length
    await t.rejects(site.restore('latest', withBrokenRanges(site)), { code: 'damaged-data' })
    t.equal(await marks(), 1)
    const sizeBytes = await site.packBytes()
    await site[job]()
    t.same([site.warnings, await marks(), await site.packBytes()], [[], 0, sizeBytes])
  })
}

t.test('a backup and a restore warn about the same damage in the same words', async (t) => {
  const site = await oneBackup(t, 100_000)
  corrupt(site.pack)
  await site.backUp()
  await site.restore()
  t.same([site.warnings.length, new Set(site.warnings).size], [2, 1])
})

t.test('a pack keeps its mark if a blob was damaged before the pack got its name', async (t) => {
  const site = openQuickSite(t)
  await site.backUp()
  // Faulty memory has changed one bit.
  await withLock(await openRepository(site.access), 'exclusive', async (lock) => {
    const packs = await Packs.open(lock)
    await packs.append('data', idOf(Buffer.from('rows')), Buffer.from('rowS'))
    await packs.flush()
  })
  fs.writeFileSync(`${site.directory}/file`, 'rows')
  await site.backUp()
  await site.backUp()
  t.equal((await site.access.store.list('damaged')).length, 1)
  t.same(describeTree(await site.restore()), describeTree(site.directory))
})

t.test('a target that forbids deletions loses its marks, and can get them again', async (t) => {
  const site = await oneBackup(t, 100_000)
  const remove = () => Promise.reject(new CodedError('permission-denied', 'no deletions'))
  const sources = [{ ...site.source, access: site.through({ remove }) }]
  for (const path of [site.trees, site.pack])
    await site.access.store.write(`damaged/${path.slice(-64)}`, new Uint8Array(0))
  await site.backUp({ sources })
  t.same(site.warnings, [])
  corrupt(site.pack)
  await t.rejects(site.restore(), { code: 'damaged-data' })
  await site.backUp({ sources })
  t.same(describeTree(await site.restore()), describeTree(site.directory))
})

t.test('a false index entry is not trusted again, and pruning removes it', async (t) => {
  const site = await oneBackup(t, 100_000)
  const repository = await openRepository(site.access)
  const id = site.pack.slice(-64)
  const [blob] = await readHeader(repository, id, fs.statSync(site.pack).size)
  fs.rmSync(site.index)
  await writeJsonFile(repository, 'index', { packs: [{ id, blobs: [{ ...blob, offset: 1 }] }] })
  await t.rejects(site.restore(), { code: 'damaged-data' })
  const isRestored = async () =>
    t.same(describeTree(await site.restore(site.first.id)), describeTree(site.directory))
  await isRestored()
  await site.backUp()
  await isRestored()
  await site.prune()
  site.warnings.length = 0
  await isRestored()
  t.same([site.warnings, await site.access.store.list('damaged')], [[], []])
})
