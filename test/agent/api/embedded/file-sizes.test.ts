// Tests disk usage counting, including a directory that is replaced by a symbolic link during the
// walk.

import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  rmdirSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { lstat } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { bytesUnder } from '../../../../agent/api/embedded/file-sizes.ts'

const directory = mkdtempSync(join(tmpdir(), 'skep-sizes-'))
t.teardown(() => rmSync(directory, { recursive: true, force: true }))
const [inside, outside] = [join(directory, 'inside'), join(directory, 'outside')]
for (const path of [inside, outside]) mkdirSync(path)
writeFileSync(join(outside, 'large'), Buffer.alloc(1024 * 1024))

t.test('nested files are counted, and symbolic links are not followed', async (t) => {
  mkdirSync(join(inside, 'a/b'), { recursive: true })
  writeFileSync(join(inside, 'a/b/file'), Buffer.alloc(8192))
  t.equal(await bytesUnder(inside), 8192)
  t.equal(await bytesUnder(join(directory, 'nothing')), 0)
  for (let count = 0; count < 1_000; count++) mkdirSync(join(inside, String(count)))
  const names = readdirSync(inside).filter((name) => name !== 'a')
  const last = join(inside, names.at(-1) ?? '')
  const counted = bytesUnder(inside)
  // After this delay, the walk has listed the directories but has not reached the last one.
  for (let look = 0; look < 20; look++) await lstat(directory)
  rmdirSync(last)
  symlinkSync(outside, last)
  t.equal(await counted, 8192)
})
