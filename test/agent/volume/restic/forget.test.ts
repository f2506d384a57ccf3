// Tests the retention rules, and that pruning never loses data.

import { randomBytes } from 'node:crypto'
import * as fs from 'node:fs'
import t, { type Test } from 'tap'
import { expiredOf, forget } from '../../../../agent/volume/restic/forget.ts'
import { listSnapshots, type Snapshot } from '../../../../agent/volume/restic/snapshots.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { describeTree, keepNothing, openSite, writeAt } from './support.ts'

// Each opening of a repository runs scrypt, which is slow on a loaded machine.
t.setTimeout(300_000)

const keep = { ...keepNothing, last: 1 }

function snapshotAt(time: string, fields: Partial<Snapshot> = {}): Snapshot {
  const timeMs = Date.parse(`${time}:00Z`)
  const common = { hostname: 'n1', paths: ['/data'], tree: '', isStream: false, isOwn: true }
  return { id: time, timeMs, ...common, ...fields }
}

t.test('each count keeps the newest snapshot of that many periods', async (t) => {
  const times = [
    ...['2025-12-31T23', '2026-11-30T03', '2026-12-19T03', '2026-12-20T23', '2026-12-21T00'],
    '2026-12-21T03',
  ]
  const snapshots = times.map((time) => snapshotAt(`${time}:00`))
  const cases = [
    [{ last: 2 }, [4, 5]],
    [{ hourly: 3 }, [3, 4, 5]],
    [{ daily: 4 }, [1, 2, 3, 5]],
    [{ weekly: 3 }, [1, 3, 5]],
    [{ monthly: 2, last: 2 }, [1, 4, 5]],
    [{ yearly: 9 }, [0, 5]],
    [{}, [0, 1, 2, 3, 4, 5]],
  ] as const
  for (const [counts, kept] of cases) {
    const expired = expiredOf(snapshots, { ...keepNothing, ...counts }, Date.parse('2040-01-01'))
    t.same(
      expired,
      snapshots.filter((_, at) => !kept.some((each) => each === at)),
      JSON.stringify(counts),
    )
  }
})

t.test('future, foreign and unrelated snapshots displace no other snapshot', async (t) => {
  const snapshots = [
    snapshotAt('2026-01-01T00:00'),
    snapshotAt('2026-01-02T00:00', { paths: ['/dump'] }),
    snapshotAt('2026-01-03T00:00', { isOwn: false }),
    snapshotAt('2026-01-04T00:00', { isOwn: false }),
    snapshotAt('2036-01-01T00:00'),
  ]
  t.same(expiredOf(snapshots, keep, Date.parse('2026-02-01')), [])
})

/** Makes two backups. The second needs a quarter of the first one's pack. */
async function twoBackups(t: Test) {
  const site = openSite(t)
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
    await forget({ access, keep }).catch((error) => t.match(error, { code: 'unavailable' }))
    isDone = steps < failAt
    t.same(describeTree(await site.restore()), describeTree(site.directory))
    await forget({ access: site.access, keep })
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
  t.same(await forget({ access, keep }), { removedCount: 0, isDeletionForbidden: true })
  t.same(fs.readdirSync(site.repository, { recursive: true }), files)
  t.equal((await listSnapshots(access)).length, 3)
})

t.test('no pack is deleted while a snapshot is unusable', async (t) => {
  const site = await twoBackups(t)
  const sizeBytes = await site.packBytes()
  for (const { name } of await site.access.store.list('snapshots')) {
    fs.truncateSync(`${site.repository}/${name}`, 50)
  }
  await t.rejects(forget({ access: site.access, keep }), { code: 'damaged-data' })
  t.equal(await site.packBytes(), sizeBytes)
})
