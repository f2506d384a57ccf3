// Tests the joining of a download's writes.

import { randomBytes } from 'node:crypto'
import t from 'tap'
import { withJoinedWrites } from '../../../../agent/volume/backups/joined-writes.ts'

t.test('small writes are joined, and all bytes keep their order', async (t) => {
  const parts = [...Array(200).fill(512), 70_000, 65_536, 0, 1].map((size) => randomBytes(size))
  const written: Buffer[] = []
  await withJoinedWrites(
    async (bytes) => void written.push(Buffer.from(bytes)),
    async (write) => {
      for (const part of parts) await write(part)
    },
  )
  t.ok(Buffer.concat(written).equals(Buffer.concat(parts)))
  t.equal(written.length, 5)
})
