// Tests how much data is given up for disk space, and in which order.

import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { DiskReclaimer } from '../../../agent/containers/disk-reclaimer.ts'
import { CodedError } from '../../../core/base/error.ts'

/** Simulates a disk of 1000 bytes, on which each removable item occupies 100 bytes. */
function diskWith(freeBytes: number, ...kinds: readonly string[][]) {
  const disk = { freeBytes, removed: [] as string[] }
  const sources = kinds.map((items) => async () => {
    const item = items.shift()
    if (item === 'unreadable') throw new Error(item)
    if (item === undefined) return false
    disk.removed.push(item)
    disk.freeBytes += 100
    return true
  })
  const space = async () => ({ totalBytes: 1_000, freeBytes: disk.freeBytes })
  const options = { space, sources: () => sources, clock: systemClock, log: () => {} }
  return { disk, reclaimer: new DiskReclaimer(options) }
}

t.test(
  'sources are used in order, and only until the write fits with space to spare',
  async (t) => {
    const { disk, reclaimer } = diskWith(200, ['log 1', 'log 2'], ['image 1', 'image 2'])
    await reclaimer.makeRoom(50)
    t.same(disk.removed, [])
    await reclaimer.makeRoom(300)
    t.same(disk.removed, ['log 1', 'log 2', 'image 1'])
  },
)

t.test('a source that fails does not block the next source', async (t) => {
  const { disk, reclaimer } = diskWith(100, ['unreadable'], ['image'])
  await reclaimer.makeRoom(0)
  t.same(disk.removed, ['image'])
})

t.test('a write is repeated while space can be freed', async (t) => {
  const { disk, reclaimer } = diskWith(200, ['a', 'b', 'c', 'd', 'e'])
  const writeOf = (sizeBytes: number) => async (): Promise<string> => {
    if (sizeBytes > disk.freeBytes) throw new CodedError('disk-full', 'no space')
    return 'written'
  }
  await t.rejects(reclaimer.withRoom(5_000, writeOf(5_000)), { code: 'disk-full' })
  t.same(disk.removed, [], 'nothing is removed for a write that is larger than the disk')
  t.equal(await reclaimer.withRoom(0, writeOf(450)), 'written')
  await t.rejects(reclaimer.withRoom(0, writeOf(900)), { code: 'disk-full' })
})
