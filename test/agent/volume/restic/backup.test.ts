// Tests backups of directories and streams by restoring them.

import { execFileSync } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import * as fs from 'node:fs'
import t from 'tap'
import { backUp, backUpStream } from '../../../../agent/volume/restic/backup.ts'
import { dump } from '../../../../agent/volume/restic/restore.ts'
import { findSnapshot } from '../../../../agent/volume/restic/snapshots.ts'
import { CodedError } from '../../../../core/base/error.ts'
import {
  describeTree,
  fillTree,
  listSnapshots,
  openQuickSite,
  openSite,
  origin,
  writeAt,
} from './support.ts'

const mebibyte = 1024 * 1024

t.test('a restore reproduces names, modes, times, links and holes', async (t) => {
  const site = openSite(t)
  fillTree(site.directory, randomBytes)
  fs.symlinkSync(Buffer.of(0xff), `${site.directory}/raw-link`)
  t.same(await listSnapshots(site.access), [])
  const snapshot = await site.backUp({ sources: [{ ...site.source, name: '/srv/größe' }] })
  t.same(await listSnapshots(site.access), [snapshot])
  const restored = await site.restore(snapshot.id)
  t.same(describeTree(restored), describeTree(site.directory))
  t.ok(fs.statSync(`${restored}/sparse`).blocks < 1000)
  t.same(await site.access.store.list('locks'), [])
  t.throws(() => findSnapshot([snapshot], 'xyz'), { code: 'not-found' })
  t.throws(() => findSnapshot([snapshot, snapshot], ''), { code: 'invalid-argument' })
})

t.test('a backup reads only changed files, and stores only changed blobs', async (t) => {
  const site = openQuickSite(t)
  const video = randomBytes(20 * mebibyte + 1)
  fs.writeFileSync(`${site.directory}/video`, video)
  fs.writeFileSync(`${site.directory}/pages`, randomBytes(4 * mebibyte))
  // The files must be older than the snapshot for their times to count.
  site.time.aheadMs = 60_000
  await site.backUp()
  const measure = async () => {
    const last = { readBytes: -1, sentBytes: -1 }
    await site.backUp({ onProgress: (progress) => Object.assign(last, progress) })
    return last
  }
  t.match(await measure(), { readBytes: 0, sentBytes: 0 })
  writeAt(`${site.directory}/pages`, mebibyte, randomBytes(8192))
  const paged = await measure()
  t.equal(paged.readBytes, 4 * mebibyte)
  t.ok(paged.sentBytes < 80_000, `${paged.sentBytes}`)
  fs.writeFileSync(`${site.directory}/video`, Buffer.concat([Buffer.from('new'), video]))
  t.ok((await measure()).sentBytes < 15 * mebibyte)
  t.same(describeTree(await site.restore()), describeTree(site.directory))
})

t.test('a file that changed just before the previous snapshot is read again', async (t) => {
  const site = openQuickSite(t)
  fs.writeFileSync(`${site.directory}/file`, 'recent')
  const { ctimeMs } = fs.statSync(`${site.directory}/file`)
  const access = {
    ...site.access,
    clock: { ...site.access.clock, nowMs: () => Math.ceil(ctimeMs) },
  }
  await site.backUp({ sources: [{ ...site.source, access }] })
  const last = { readBytes: -1 }
  await site.backUp({ onProgress: (progress) => Object.assign(last, progress) })
  t.equal(last.readBytes, 6)
})

t.test('the snapshots of two volumes hold their state during one pause', async (t) => {
  const [tables, log] = [openSite(t), openSite(t)]
  fillTree(tables.directory, randomBytes)
  fs.writeFileSync(`${log.directory}/log`, randomBytes(3_000_001))
  let [isPaused, pauses] = [false, 0]
  let expected: string[][] = []
  const access = tables.through({
    write: (name, bytes) => {
      if (isPaused) t.fail('the store is used during the pause')
      return tables.access.store.write(name, bytes)
    },
  })
  const snapshots = await backUp({
    sources: [{ ...tables.source, access }, log.source],
    spoolDirectory: `${tables.root}/spool`,
    paused: async (work) => {
      pauses++
      writeAt(`${tables.directory}/sub/video`, pauses * 1_000_000, randomBytes(10))
      writeAt(`${tables.directory}/sparse`, pauses * 5_000_000, randomBytes(10))
      fs.truncateSync(`${tables.directory}/sub/deep/pages`, 500_000 - pauses)
      fs.writeFileSync(`${tables.directory}/new-${pauses}`, randomBytes(700_000))
      fs.rmSync(`${tables.directory}/empty`, { force: true })
      fs.appendFileSync(`${log.directory}/log`, randomBytes(100_000))
      expected = [describeTree(tables.directory), describeTree(log.directory)]
      isPaused = true
      const result = await work()
      isPaused = false
      fs.appendFileSync(`${log.directory}/log`, 'after the pause')
      if (pauses === 1) throw new CodedError('timeout', 'the pause took too long')
      return result
    },
  })
  t.equal(pauses, 2)
  t.equal(snapshots[0]?.timeMs, snapshots[1]?.timeMs)
  t.same([describeTree(await tables.restore()), describeTree(await log.restore())], expected)
  t.same(fs.readdirSync(`${tables.root}/spool`), [])
})

t.test('a file from the previous snapshot may first change just before the pause', async (t) => {
  const site = openQuickSite(t)
  fs.writeFileSync(`${site.directory}/file`, randomBytes(5_000_001))
  site.time.aheadMs = 60_000
  await site.backUp()
  await site.backUp({
    paused: async (work) => {
      fs.renameSync(`${site.directory}/file`, `${site.directory}/renamed`)
      writeAt(`${site.directory}/renamed`, 2_500_000, randomBytes(10))
      return work()
    },
  })
  t.same(describeTree(await site.restore()), describeTree(site.directory))
  t.ok((await site.packBytes()) < 7_200_000)
})

t.test('a backup whose pauses all take too long writes no snapshot', async (t) => {
  const site = openSite(t)
  const paused = async () => {
    fs.appendFileSync(`${site.directory}/log`, 'line')
    throw new CodedError('timeout', 'the pause took too long')
  }
  await t.rejects(site.backUp({ paused }), { code: 'timeout' })
  t.same(await listSnapshots(site.access), [])
  t.same(await site.access.store.list('locks'), [])
})

t.test('a stream becomes a snapshot only if it ends without an error', async (t) => {
  const { access, restore } = openSite(t)
  const parts = [randomBytes(10), randomBytes(5 * mebibyte), Buffer.alloc(0), randomBytes(70_000)]
  function* failing() {
    yield* parts
    throw new Error('the command failed')
  }
  await t.rejects(
    backUpStream({ origin, access, fileName: 'dump', stream: failing() }),
    /command failed/,
  )
  t.same(await listSnapshots(access), [])
  const snapshot = await backUpStream({ origin, access, fileName: 'dump', stream: parts })
  const expected = Buffer.concat(parts)
  t.match(snapshot, { isStream: true, sizeBytes: expected.length })
  const output: Uint8Array[] = []
  await dump({
    access,
    snapshotId: snapshot.id,
    write: (bytes) => void output.push(Buffer.from(bytes)),
  })
  t.ok(Buffer.concat(output).equals(expected))
  t.ok(fs.readFileSync(`${await restore()}/dump`).equals(expected))
})

t.test('tar extracts the dump of a directory', async (t) => {
  const site = openQuickSite(t)
  fillTree(site.directory, randomBytes)
  const { id } = await site.backUp()
  const [archive, extracted] = [`${site.root}/dump.tar`, `${site.root}/extracted`]
  const write = (bytes: Uint8Array) => fs.appendFileSync(archive, bytes)
  await dump({ access: site.access, snapshotId: id, write })
  fs.mkdirSync(extracted)
  execFileSync('tar', ['-xpf', archive, '-C', extracted, '--warning=no-timestamp'])
  const options = { hasTimes: false }
  t.same(describeTree(extracted, options), describeTree(site.directory, options))
})

t.test('a backup that fails at any write leaves a repository that works', async (t) => {
  for (let failAt = 1, isDone = false; !isDone; failAt++) {
    const site = openQuickSite(t)
    fs.writeFileSync(`${site.directory}/file`, randomBytes(100_000))
    let writes = 0
    const access = site.through({
      write: async (name, bytes) => {
        if (++writes >= failAt) throw new CodedError('disk-full', 'the target is full')
        await site.access.store.write(name, bytes)
      },
      remove: () => Promise.reject(new CodedError('unavailable', 'the connection was lost')),
    })
    await site.backUp({ sources: [{ ...site.source, access }] }).catch(() => {})
    isDone = writes < failAt
    t.equal((await listSnapshots(site.access)).length, isDone ? 1 : 0)
    await site.backUp()
    t.same(describeTree(await site.restore()), describeTree(site.directory))
    t.equal((await site.access.store.list('keys')).length, 1)
  }
})
