// Tests locks, and the handling of damaged or invalid repositories.

import { randomBytes } from 'node:crypto'
import * as fs from 'node:fs'
import t from 'tap'
import { Lock, withLock } from '../../../../agent/volume/restic/lock.ts'
import { Packs } from '../../../../agent/volume/restic/packs.ts'
import { openOrCreateRepository } from '../../../../agent/volume/restic/repository.ts'
import { restore } from '../../../../agent/volume/restic/restore.ts'
import { listBackups, writeSnapshot } from '../../../../agent/volume/restic/snapshots.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { dayMs, minuteMs } from '../../../../core/base/time.ts'
import { nextStamp } from '../../../../core/object/volume/retention.ts'
import { describeTree, openSite, origin, writeAt } from './support.ts'

t.test('a wrong password or a lost configuration never starts a new repository', async (t) => {
  const site = openSite(t)
  await site.backUp()
  const keys = await site.access.store.list('keys')
  const sources = [{ ...site.source, access: { ...site.access, password: 'wrong' } }]
  await t.rejects(site.backUp({ sources }), { code: 'unauthenticated' })
  await site.access.store.remove('config')
  await t.rejects(site.backUp(), { code: 'damaged-data', message: /config is missing/ })
  t.same(await site.access.store.list('keys'), keys)
})

t.test('a restore detects damage, and the next backup replaces a lost pack', async (t) => {
  const site = openSite(t)
  fs.writeFileSync(`${site.directory}/file`, randomBytes(100_000))
  site.time.aheadMs = 60_000
  await site.backUp()
  const pack = (await site.access.store.list('data')).find((file) => file.sizeBytes > 100_000)
  writeAt(`${site.repository}/${pack?.name}`, 5000, randomBytes(8))
  await t.rejects(site.restore(), { code: 'damaged-data', message: /does not match/ })
  fs.rmSync(`${site.repository}/${pack?.name}`)
  await t.rejects(site.restore(), { code: 'damaged-data', message: /is missing/ })
  await site.backUp()
  t.same(describeTree(await site.restore()), describeTree(site.directory))
})

t.test('a damaged snapshot does not hide the others', async (t) => {
  const site = openSite(t)
  const [first, second] = [await site.backUp(), await site.backUp()]
  fs.truncateSync(`${site.repository}/snapshots/${second.id}`, 10)
  t.same(await listBackups(site.access), { snapshots: [first], damagedIds: [second.id] })
})

t.test('a snapshot from a clock that was far ahead is not the latest', async (t) => {
  const site = openSite(t)
  site.time.aheadMs = 1000 * dayMs
  const future = await site.backUp()
  site.time.aheadMs = 5 * minuteMs
  const present = await site.backUp()
  t.same((await listBackups(site.access)).snapshots, [future, present])
})

t.test('a restore needs an empty directory, but no writable store', async (t) => {
  const site = openSite(t)
  fs.writeFileSync(`${site.directory}/file`, 'data')
  const { id: snapshotId } = await site.backUp()
  const { access, directory } = site
  await t.rejects(restore({ access, snapshotId, directory }), { code: 'conflict' })
  const write = () => Promise.reject(new CodedError('permission-denied', 'read-only'))
  t.same(
    describeTree(await site.restore('latest', site.through({ write }))),
    describeTree(directory),
  )
})

t.test('an invalid tree is refused, and nothing is written outside the directory', async (t) => {
  const site = openSite(t)
  const repository = await openOrCreateRepository(site.access)
  const file = (name: string) => ({ name, type: 'file', content: [] })
  const addTree = async (packs: Packs, nodes: unknown) =>
    packs.index.idOf(await packs.add('tree', Buffer.from(JSON.stringify({ nodes }))))
  const subtree = await withLock(repository, 'append', async (lock) => {
    const packs = await Packs.open(lock)
    return addTree(packs, [file('escaped')]).finally(() => packs.flush())
  })
  const link = { name: 'link', type: 'symlink', linktarget: site.directory }
  const cases = {
    'a parent directory': [{ name: '..', type: 'dir', subtree }],
    'an escaped slash': [file('..\\x2fvolume\\u002fescaped')],
    'a path through a link': [link, file('link/escaped')],
    'a link and a directory of one name': [link, { name: 'link', type: 'dir', subtree }],
    'an unknown type': [{ name: 'x', type: 'door' }],
    'a missing blob': [{ ...file('x'), content: ['0'.repeat(64)] }],
    'no list': 7,
  }
  for (const [name, nodes] of Object.entries(cases)) {
    const { id } = await withLock(repository, 'append', async (lock) => {
      const packs = await Packs.open(lock)
      const tree = await addTree(packs, nodes)
      const fields = { timeMs: 0, path: '/data', tree, sizeBytes: 0, isStream: false }
      const stamp = nextStamp([], { ...fields, origin, weightBytes: 0, bootId: '', bootMs: 0 })
      return writeSnapshot(packs, fields, stamp)
    })
    await t.rejects(site.restore(id), { code: 'damaged-data' }, name)
  }
  t.same(fs.readdirSync(site.directory), [])
})

t.test('locks', async (t) => {
  const open = async (t: Parameters<typeof openSite>[0]) => {
    const site = openSite(t)
    const ours = await openOrCreateRepository(site.access)
    return { site, ours, theirs: { ...ours, nodeId: 'b', hostname: 'n2' } }
  }
  const nothing = async () => {}

  await t.test('only an exclusive lock conflicts with other locks', async (t) => {
    const { ours, theirs } = await open(t)
    await withLock(theirs, 'append', async () => {
      await t.resolves(withLock(ours, 'append', nothing))
      await t.rejects(withLock(ours, 'exclusive', nothing), { code: 'conflict', message: /on n2/ })
    })
    await withLock(theirs, 'exclusive', () => t.rejects(withLock(ours, 'read', nothing), /locked/))
    t.same(await ours.store.list('locks'), [])
  })

  await t.test('a lock that an earlier job of this node left is removed', async (t) => {
    const { ours } = await open(t)
    await new Lock(ours, 'exclusive').acquire()
    await withLock(ours, 'exclusive', nothing)
    t.same(await ours.store.list('locks'), [])
  })

  await t.test("the cleanup after a cancelled job keeps other nodes' locks", async (t) => {
    const { ours, theirs } = await open(t)
    await withLock(theirs, 'append', async (lock) => {
      await new Lock(ours, 'append').acquire()
      await new Lock(ours, 'read').removeEarlier()
      await t.resolves(lock.confirm())
    })
    t.same(await ours.store.list('locks'), [])
  })

  await t.test('a damaged lock counts as held, and the error says how to remove it', async (t) => {
    const { ours } = await open(t)
    await ours.store.write(`locks/${'0'.repeat(64)}`, Buffer.from('damaged'))
    await t.rejects(withLock(ours, 'append', nothing), { code: 'conflict', message: /unlock/ })
  })

  await t.test("a holder's wrong clock does not make its lock stale", async (t) => {
    const { ours, theirs } = await open(t)
    await withLock({ ...theirs, clock: { ...theirs.clock, nowMs: () => 0 } }, 'append', () =>
      t.rejects(withLock(ours, 'exclusive', nothing), { code: 'conflict' }),
    )
  })

  await t.test('pruning a full store stops when another process uses the store', async (t) => {
    const { site, ours, theirs } = await open(t)
    const write = () => Promise.reject(new CodedError('disk-full', 'the disk is full'))
    await withLock({ ...ours, ...site.through({ write }) }, 'exclusive', async (lock) => {
      await lock.confirm()
      await withLock(theirs, 'append', () => t.rejects(lock.confirm(), { code: 'conflict' }))
      await site.backUp()
      await t.rejects(lock.confirm(), { code: 'conflict' })
    })
  })

  await t.test('a lock lasts while it is renewed, and its holder notices a loss', async (t) => {
    const { site, ours, theirs } = await open(t)
    const pass = async (ms: number) => {
      site.time.aheadMs += ms
      for (const { name, modifiedMs = 0 } of await ours.store.list('locks')) {
        fs.utimesSync(`${site.repository}/${name}`, 1, new Date(modifiedMs - ms))
      }
    }
    await withLock(theirs, 'append', async (lock) => {
      await pass(20 * minuteMs)
      await lock.renew()
      await pass(20 * minuteMs)
      await t.rejects(withLock(ours, 'exclusive', nothing), { code: 'conflict' })
      await pass(20 * minuteMs)
      await withLock(ours, 'exclusive', nothing)
      await t.rejects(lock.confirm(), { code: 'conflict', message: /removed this job's lock/ })
    })
  })
})
