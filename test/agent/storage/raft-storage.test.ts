// Tests the log and snapshots together as Raft uses them, on real files and with simulated power
// failures.

import {
  copyFileSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { isDeepStrictEqual } from 'node:util'
import t, { type Test } from 'tap'
import { type DataKeys, makeDataKey } from '../../../agent/storage/data-key.ts'
import { type Disk, realDisk } from '../../../agent/storage/disk.ts'
import { openRaftStorage, type RaftStorage } from '../../../agent/storage/raft-storage.ts'
import type { LevelKeeper } from '../../../agent/storage/state-level.ts'
import { numberedRandom } from '../../../core/base/random.ts'
import { bootstrapState, recoverState } from '../../../core/raft/bootstrap.ts'
import { raftLimits } from '../../../core/raft/limits.ts'
import { createRaft } from '../../../core/raft/raft.ts'
import type { Entry, Snapshot, SnapshotHead, StorageOperation } from '../../../core/raft/types.ts'
import { createPowerDisk } from './power-disk.ts'
import { entriesOf, hardState, snapshotAt } from './wal-model.ts'

const keys = [makeDataKey()] as const
const membership = { members: [{ id: 'm1', address: 'a', isVoter: true }], removed: [] }

function directoryOf(test: Test): string {
  const directory = mkdtempSync(`${tmpdir()}/skep-raft-`)
  test.teardown(() => rmSync(directory, { recursive: true, force: true }))
  return `${directory}/raft`
}

function openOn(
  directory: string,
  disk: Disk = realDisk,
  more: { acceptLossAtTail?: boolean; levels?: LevelKeeper; keys?: DataKeys } = {},
): Promise<RaftStorage> {
  return openRaftStorage({
    disk,
    directory,
    keys,
    levels: { known: 1, mark: async () => undefined },
    ...more,
    log: () => {},
    onFatal: (error) => t.fail(error.message),
    onSpace: () => {},
    snapshotsInUse: () => [],
  })
}

function headAt(index: number): SnapshotHead {
  const { id: _, sizeBytes: __, ...head } = snapshotAt(index)
  return head
}

async function valuesIn(storage: RaftStorage, id: string): Promise<unknown[]> {
  const values: unknown[] = []
  for await (const value of storage.readSnapshot(id)) values.push(value)
  return values
}

const values = Array.from({ length: 3_000 }, (_, at) => ({ id: `object-${at}`, size: at }))

t.test(
  'a member is restored after it has begun, taken a snapshot and compacted its log',
  async (t) => {
    const directory = directoryOf(t)
    const storage = await openOn(directory)
    t.equal(storage.restored, undefined)
    const epoch = { counter: 1, id: 'e', parent: undefined }
    await storage.begin(bootstrapState({ membership, epoch }))
    await storage.save({
      id: 1,
      commit: 0,
      hardState: hardState(2, 1),
      entries: entriesOf(2, 20, { term: 2 }),
    })
    const snapshot = await storage.takeSnapshot(headAt(15), values)
    await storage.save({ id: 2, commit: 0, compactTo: 12, hardState: hardState(2, 18) })
    await storage.close()
    const again = await openOn(directory)
    t.same(again.restored, {
      hardState: hardState(2, 18),
      snapshot,
      entries: entriesOf(13, 20, { term: 2 }),
    })
    t.same(await valuesIn(again, snapshot.id), values)

    const id = { id: 'm1', address: 'b', epochId: 'f' }
    const recovered = recoverState(again.restored ?? bootstrapState({ membership, epoch }), id)
    await again.begin(recovered)
    await again.close()
    const third = await openOn(directory)
    t.same(third.restored, recovered)
    t.same(await valuesIn(third, snapshot.id), values)
    await third.close()
  },
)

t.test(
  'a damaged newest snapshot is skipped if the log reaches back to an older one',
  async (t) => {
    const directory = directoryOf(t)
    const storage = await openOn(directory)
    await storage.save({ id: 1, commit: 0, hardState: hardState(1, 30), entries: entriesOf(1, 30) })
    const older = await storage.takeSnapshot(headAt(10), values.slice(0, 5))
    await storage.takeSnapshot(headAt(20), values)
    await storage.save({ id: 2, commit: 0, compactTo: 10 })
    await storage.close()
    const name = readdirSync(`${directory}/snapshots`).at(-1)
    const path = `${directory}/snapshots/${name}`
    const bytes = readFileSync(path)
    bytes[1000] = (bytes[1000] ?? 0) ^ 1
    writeFileSync(path, bytes)
    const again = await openOn(directory)
    t.same(again.restored?.snapshot, older)
    t.equal(again.restored?.entries[0]?.index, 11)
    await again.save({ id: 3, commit: 0, compactTo: 15 })
    await again.close()
    await t.rejects(openOn(directory), {
      code: 'damaged-data',
      message: /no intact snapshot covers the entries up to it/,
    })
  },
)

/**
 * Returns the operations that deliver a snapshot in chunks, install it, and append two entries
 * after it.
 */
async function operationsOf(from: RaftStorage, snapshot: Snapshot): Promise<StorageOperation[]> {
  const operations: StorageOperation[] = []
  let id = 2
  for (let offset = 0; offset < snapshot.sizeBytes; offset += 50_000) {
    const sizeBytes = Math.min(50_000, snapshot.sizeBytes - offset)
    const data = await from.readPiece(snapshot.id, { offset, count: sizeBytes })
    const isLast = offset + sizeBytes === snapshot.sizeBytes
    const chunk = { snapshotId: snapshot.id, offset, sizeBytes, data }
    const install: Partial<StorageOperation> = isLast
      ? { install: snapshot, hardState: hardState(3, snapshot.index) }
      : {}
    operations.push({ id: id++, commit: 0, chunk, ...install })
  }
  const entries = entriesOf(snapshot.index + 1, snapshot.index + 2)
  operations.push({ id: id++, commit: 0, entries })
  return operations
}

async function saveAll(to: RaftStorage, operations: readonly StorageOperation[]): Promise<void> {
  const done: number[] = []
  await Promise.all(operations.map((each) => to.save(each).then(() => done.push(each.id))))
  t.same(
    done,
    operations.map(({ id }) => id),
    'completed in order',
  )
}

t.test(
  'an incoming snapshot is installed completely or not at all, whenever the power fails',
  async (t) => {
    const source = await openOn(directoryOf(t))
    await source.save({
      id: 1,
      commit: 0,
      hardState: hardState(3, 100),
      entries: entriesOf(1, 100),
    })
    const snapshot = await source.takeSnapshot(headAt(90), values)
    const random = numberedRandom(20)
    const outcomes = new Map<string, number>()
    for (let round = 0; round < 4; round++) {
      const disk = createPowerDisk()
      const target = await openOn('/state/raft', disk)
      await target.save({ id: 1, commit: 0, hardState: hardState(2, 5), entries: entriesOf(1, 40) })
      disk.onSync = async () => {
        const found = await openOn('/state/raft', disk.cut(random))
        const { hardState: hard, snapshot: has, entries = [] } = found.restored ?? {}
        const ends = `${entries[0]?.index}-${entries.at(-1)?.index}`
        const outcome = `term ${hard?.term} snapshot ${has?.index} entries ${ends}`
        outcomes.set(outcome, (outcomes.get(outcome) ?? 0) + 1)
        // t.same would format all 3,000 values before comparing them, and this runs at every sync.
        if (has !== undefined) t.ok(isDeepStrictEqual(await valuesIn(found, has.id), values))
        await found.close()
      }
      await saveAll(target, await operationsOf(source, snapshot))
      disk.onSync = undefined
      t.same(target.stats().snapshots, 1)
      await target.close()
    }
    await source.close()
    t.comment(JSON.stringify([...outcomes]))
    const allowed = [
      'term 2 snapshot undefined entries 1-40',
      'term 3 snapshot 90 entries undefined-undefined',
      'term 3 snapshot 90 entries 91-92',
    ]
    for (const outcome of outcomes.keys()) t.ok(allowed.includes(outcome), outcome)
    t.ok(outcomes.size >= 2)
  },
)

t.test('a snapshot waits for entries that are queued behind an install', async (t) => {
  const source = await openOn(directoryOf(t))
  await source.save({ id: 1, commit: 0, hardState: hardState(3, 100), entries: entriesOf(1, 100) })
  const snapshot = await source.takeSnapshot(headAt(90), values)
  const disk = createPowerDisk()
  const target = await openOn('/state/raft', disk)
  await target.save({ id: 1, commit: 0, hardState: hardState(2, 5), entries: entriesOf(1, 40) })
  // Raft has the entries after the install and its host has applied them, but neither is on disk
  // yet.
  const sent = saveAll(target, await operationsOf(source, snapshot))
  const taken = await target.takeSnapshot(headAt(92), values)
  const found = await openOn('/state/raft', disk.cut(numberedRandom(1)))
  t.equal(found.restored?.snapshot?.id, taken.id)
  t.equal(found.restored?.snapshot?.index, 92)
  t.equal(found.restored?.entries.at(-1)?.index, 92)
  await found.close()
  await sent
  await target.close()
  await source.close()
})

t.test(
  'a member can restart after its installed snapshot has been replaced by newer ones',
  async (t) => {
    const source = await openOn(directoryOf(t))
    await source.save({
      id: 1,
      commit: 0,
      hardState: hardState(3, 100),
      entries: entriesOf(1, 100),
    })
    const snapshot = await source.takeSnapshot(headAt(90), values)
    const directory = directoryOf(t)
    const target = await openOn(directory)
    await saveAll(target, await operationsOf(source, snapshot))
    const entries = entriesOf(93, 100)
    await target.save({ id: 90, commit: 100, hardState: hardState(3, 100), entries })
    await target.close()
    const names = (): readonly string[] => readdirSync(`${directory}/snapshots`)
    const [installed = ''] = names()

    const again = await openOn(directory)
    // Raft keeps thousands of entries before a snapshot, so these snapshots do not compact the log.
    for (const index of [95, 99]) await again.takeSnapshot(headAt(index), [{ at: index }])
    await again.close()
    t.notOk(names().includes(installed))
    const third = await openOn(directory)
    t.same([third.restored?.snapshot?.index, third.restored?.entries[0]?.index], [99, 92])
    await third.close()

    // Recreate the state that the first release left: the log starts at 90, but that snapshot is
    // missing.
    const left = directoryOf(t)
    const first = await openOn(left)
    await saveAll(first, await operationsOf(source, snapshot))
    await first.save({ id: 90, commit: 100, hardState: hardState(3, 100), entries })
    await first.close()
    for (const name of names())
      copyFileSync(`${directory}/snapshots/${name}`, `${left}/snapshots/${name}`)
    rmSync(`${left}/snapshots/${installed}`)
    for (const entry of [91, 92]) {
      const opened = await openOn(left)
      t.same([opened.restored?.snapshot?.index, opened.restored?.entries[0]?.index], [99, entry])
      await opened.close()
    }
    await source.close()
  },
)

/** Flips a bit in the last record of the only segment in use. */
function damageTail(directory: string): void {
  for (const name of readdirSync(`${directory}/wal`)) {
    const path = `${directory}/wal/${name}`
    const bytes = readFileSync(path)
    const at = bytes.findLastIndex((byte) => byte !== 0)
    if (at < 0) continue
    bytes[at] = (bytes[at] ?? 0) ^ 1
    writeFileSync(path, bytes)
  }
}

t.test('a log that lost its tail is replaced by a snapshot that is ahead of it', async (t) => {
  const directory = directoryOf(t)
  const storage = await openOn(directory)
  await storage.begin(bootstrapState({ membership, epoch: hardState(1).epoch }))
  await storage.save({ id: 1, commit: 9, hardState: hardState(2, 1), entries: entriesOf(2, 10) })
  await storage.takeSnapshot(headAt(8), values.slice(0, 3))
  await storage.save({ id: 2, commit: 10, compactTo: 8 })
  await storage.save({ id: 3, commit: 30, entries: entriesOf(11, 30) })
  // These snapshots prune the one at index 8, which is the only one within the truncated log.
  for (const index of [20, 30]) await storage.takeSnapshot(headAt(index), [{ at: index }])
  await storage.close()
  damageTail(directory)
  await t.rejects(openOn(directory), { code: 'damaged-data', message: /fails its checksum/ })

  const again = await openOn(directory, realDisk, { acceptLossAtTail: true })
  const { restored } = again
  t.equal(restored?.snapshot?.index, 30)
  t.equal(restored?.entries.at(-1)?.index, 10)
  if (restored === undefined) return
  const timing = { heartbeatTicks: 1, electionTicks: 10 }
  const config = { id: 'm1', ...timing, limits: raftLimits, random: numberedRandom(1) }
  const raft = createRaft(config, restored)
  const { save } = raft.step({ type: 'started' })
  t.equal(save?.install?.index, 30)
  if (save === undefined) return
  await again.save(save)
  await again.save({ id: 2, commit: 30, entries: entriesOf(31, 33, { term: 2 }) })
  await again.close()

  const last = await openOn(directory)
  t.equal(last.restored?.snapshot?.index, 30)
  t.equal(last.restored?.hardState.incarnation.counter, 2)
  t.same(
    last.restored?.entries.map(({ index }) => index),
    [31, 32, 33],
  )
  t.same(await valuesIn(last, restored.snapshot?.id ?? ''), [{ at: 30 }])
  await last.close()
})

/** Returns a cluster object with only the fields that the storage reads. */
const clusterAt = (stateLevel: number): object => ({ kind: 'cluster', id: 'c', stateLevel })

t.test(
  'the state directory is marked before data that needs a newer agent is written',
  async (t) => {
    const disk = createPowerDisk()
    const marks: string[] = []
    const levelOnDisk = async (): Promise<number> => {
      const levels = { known: 2, mark: async () => undefined }
      const found = await openOn('/state/raft', disk.cut(numberedRandom(1)), { levels })
      await found.close()
      return found.level
    }
    const levels = {
      known: 2,
      mark: async (level: number) => {
        marks.push(`marked ${level}, found ${await levelOnDisk()}`)
      },
    }
    const rise = entriesOf(11, 11).map((entry) => ({
      ...entry,
      data: { changes: [{ type: 'put', object: clusterAt(2) }] },
    })) as readonly Entry[]

    const storage = await openOn('/state/raft', disk, { levels })
    await storage.save({ id: 1, commit: 0, hardState: hardState(1, 10), entries: entriesOf(1, 10) })
    const old = await storage.takeSnapshot(headAt(9), [clusterAt(1), ...values])
    const saved = storage.save({ id: 2, commit: 0, entries: rise })
    t.equal(
      storage.level,
      2,
      'the level rises immediately, so that older agents are sent no later entries',
    )
    await Promise.all([saved, storage.save({ id: 3, commit: 0, entries: entriesOf(12, 13) })])
    t.same(marks, ['marked 1, found 1', 'marked 2, found 1'])
    t.equal(await levelOnDisk(), 2)
    const snapshot = await storage.takeSnapshot(headAt(12), [clusterAt(2), ...values])

    for (const [from, wanted] of [
      [old, 1],
      [snapshot, 2],
    ] as const) {
      const marked: number[] = []
      const mark = async (level: number): Promise<void> => void marked.push(level)
      const follower = await openOn(directoryOf(t), realDisk, { levels: { known: 2, mark } })
      await saveAll(follower, await operationsOf(storage, from))
      t.same(
        [follower.level, marked],
        [wanted, wanted === 1 ? [1] : [1, 2]],
        'a follower marks its directory too',
      )
      await follower.close()
    }

    const directory = directoryOf(t)
    const older = await openOn(directory)
    const pieces = (await operationsOf(storage, snapshot)).slice(0, -1)
    const install = pieces.pop()
    for (const piece of pieces) await older.save(piece)
    const refusal = {
      code: 'not-supported',
      message: /state version 2, .* versions up to 1; run the newer/,
    }
    if (install !== undefined) await t.rejects(older.save(install), refusal)
    await t.rejects(older.save({ id: 9, commit: 0, entries: rise }), refusal)
    await older.close()
    const clean = await openOn(directory)
    t.equal(clean.restored, undefined, 'none of the rejected data was stored')
    await clean.close()
    await storage.close()
    await t.rejects(openOn('/state/raft', disk), refusal)
  },
)

/** Returns a sample of the encrypted bytes from every used sector of these files. */
function sealedIn(files: ReadonlyMap<string, Uint8Array>): ReadonlySet<string> {
  const pieces = new Set<string>()
  for (const bytes of files.values()) {
    for (let at = 512; at < bytes.length; at += 512) {
      const piece = Buffer.from(bytes.subarray(at + 16, at + 48))
      if (piece.some((byte) => byte !== 0)) pieces.add(piece.toString('latin1'))
    }
  }
  return pieces
}

for (const [what, count, bytes, step] of [
  ['a few entries', 20, 100, 2],
  ['entries of two files', 20, 240_000, 7],
] as const) {
  t.test(`a key change re-encrypts ${what}, whenever the power fails`, async (t) => {
    const disk = createPowerDisk()
    const random = numberedRandom(count)
    const storage = await openOn('/state/raft', disk)
    const entries = entriesOf(1, count, { bytes })
    for (let at = 0; at < count; at += 10) {
      await storage.save({
        id: 1,
        commit: 0,
        hardState: hardState(1),
        entries: entries.slice(at, at + 10),
      })
    }
    const snapshots = [5, 8].map((index) => storage.takeSnapshot(headAt(index), [{ at: index }]))
    await Promise.all(snapshots)
    await storage.save({ id: 2, commit: 9, compactTo: 4 })
    const want = storage.stats().keyIds
    t.same(want, [keys[0].id])
    const old = sealedIn(disk.files())
    const both: DataKeys = [makeDataKey(), ...keys]
    let cuts = 0
    const check = async (found: RaftStorage): Promise<void> => {
      const { restored } = found
      t.equal(restored?.snapshot?.index, 8)
      t.ok(isDeepStrictEqual(restored?.entries, entries.slice(4)), `cut ${cuts}`)
      t.same(await valuesIn(found, restored?.snapshot?.id ?? ''), [{ at: 8 }])
      await found.close()
    }
    disk.onSync = async () => {
      if (++cuts % step === 0)
        await check(await openOn('/state/raft', disk.cut(random), { keys: both }))
    }
    // An operation that Raft saves during the key change is queued behind it.
    const changed = storage.changeKey(both)
    await Promise.all([changed, storage.save({ id: 3, commit: 9, hardState: hardState(1) })])
    disk.onSync = undefined
    t.ok(cuts >= 10, `${cuts} syncs`)
    t.same(storage.stats().keyIds, [both[0].id])
    await storage.close()
    t.notOk(
      [...sealedIn(disk.files())].some((piece) => old.has(piece)),
      'no data encrypted with the old key remains',
    )
    await check(await openOn('/state/raft', disk, { keys: [both[0]] }))
  })
}

t.test(
  'the log opens after a crash between adding a key and starting the segment that uses it',
  async (t) => {
    const disk = createPowerDisk()
    const both: DataKeys = [makeDataKey(), ...keys]
    const before = await openOn('/state/raft', disk)
    await before.save({ id: 1, commit: 0, hardState: hardState(1), entries: entriesOf(1, 3) })
    await before.close()
    const after = await openOn('/state/raft', disk, { keys: both })
    await after.save({ id: 1, commit: 0, entries: entriesOf(4, 6) })
    await after.changeKey(both)
    await after.save({ id: 2, commit: 0, entries: entriesOf(7, 8) })
    await after.close()
    const found = await openOn('/state/raft', disk, { keys: [both[0]] })
    t.equal(found.restored?.entries.length, 8)
    await found.close()
  },
)
