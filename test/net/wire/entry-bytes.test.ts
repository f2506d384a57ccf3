// Tests that cached entry encodings equal the codec's output, and that entries are encoded only
// once.

import t from 'tap'
import { realDisk } from '../../../agent/storage/disk.ts'
import { openWal } from '../../../agent/storage/wal.ts'
import { encodeOperation } from '../../../agent/storage/wal-record.ts'
import type { Entry } from '../../../core/raft/types.ts'
import { decode, encode } from '../../../net/wire/codec.ts'
import { encodeEntries } from '../../../net/wire/entry-bytes.ts'
import { readRaftMessage } from '../../../net/wire/raft-messages.ts'
import { scratchDirectory } from '../../support/scratch.ts'

/** The indexes of the entries whose data was accessed. */
const looked = new Set<number>()

function entriesOf(count: number, data: unknown = 'x'): Entry[] {
  return Array.from({ length: count }, (_, index) => ({
    type: 'normal',
    index,
    term: 1,
    sizeBytes: 1,
    get data() {
      looked.add(index)
      return data
    },
  }))
}

/** Encodes the entries, and returns the indexes of those that were not cached. */
function encodedOf(entries: readonly Entry[]): number[] {
  const want = encode(entries)
  looked.clear()
  const bytes = encodeEntries(entries)
  const indexes = [...looked]
  t.ok(Buffer.from(bytes).equals(want), `the bytes of ${entries.length} are the codec's`)
  return indexes
}

function readAppend(entries: unknown): readonly Entry[] {
  const incarnation = { counter: 1, nonce: 1, foundTerm: 0, foundIndex: 0 }
  const head = { type: 'append', term: 1, epoch: 'e', incarnation }
  const message = readRaftMessage({ ...head, prevIndex: 0, prevTerm: 0, commit: 0, entries })
  return message.type === 'append' ? message.entries : []
}

t.test(
  'lists with every size of length header are encoded as the codec encodes them',
  async (t) => {
    for (const count of [0, 1, 15, 16, 65_535, 65_536]) {
      t.equal(encodedOf(entriesOf(count)).length, count)
    }
  },
)

t.test('entries that were encoded for the disk are not encoded again for a follower', async (t) => {
  const all = entriesOf(8)
  encodeOperation({ entries: all.slice(1, 3) })
  encodeOperation({ entries: all.slice(3, 6) })
  t.same(encodedOf(all.slice(1, 6)), [])
  t.same(encodedOf(all), [0, 6, 7], 'only the uncached entries are encoded')
  t.same(encodedOf(all.slice(3, 5)), [3, 4], 'a partial run is encoded again')
})

t.test('an entry that replaces another at the same index does not reuse its bytes', async (t) => {
  const [old, other] = [entriesOf(3, 'old'), entriesOf(3, 'other')]
  encodeEntries(old)
  t.same(encodedOf([...old.slice(0, 2), ...other.slice(2)]), [0, 1, 2])
})

t.test('the cache is limited in both runs and bytes', async (t) => {
  const [first, large] = [entriesOf(1), entriesOf(1, new Uint8Array(200 * 1024))]
  encodeEntries(first)
  for (const entry of entriesOf(32)) encodeEntries([entry])
  t.same(encodedOf(first), [0])
  encodeEntries(large)
  t.same(encodedOf(large), [])
  encodeEntries(entriesOf(1, new Uint8Array(100 * 1024)))
  t.same(encodedOf(large), [0])
})

t.test('the cache is cleared when the log is closed', async (t) => {
  const log = await openWal({
    disk: realDisk,
    directory: scratchDirectory(t),
    keys: [{ id: 'k', key: new Uint8Array(32) }],
    log: () => {},
    onFatal: t.threw,
    onSpace: () => {},
  })
  const entries = entriesOf(2)
  await log.save({ entries })
  t.same(encodedOf(entries), [])
  await log.close()
  t.same(encodedOf(entries), [0, 1])
})

t.test('a follower stores the bytes that it was sent', async (t) => {
  const sent = entriesOf(20).map((entry) => ({ ...entry, unknownHere: true }))
  const entries = readAppend(encode(sent))
  t.strictSame(entries, readAppend(sent), 'bytes and a list give the same entries')
  t.same(decode(encodeOperation({ entries, commit: 3 })), { entries: sent, commit: 3 })
})

t.test('bytes that are not a list of entries are rejected', async (t) => {
  const whole = encode(entriesOf(2))
  for (const bytes of [encode({}), encode([1]), whole.subarray(0, -1), new Uint8Array(0)]) {
    t.throws(() => readAppend(bytes), { code: 'bad-request' })
  }
})
