// A disk that takes no new file keeps no agent from starting: files that others can do without are left out.

import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { ImageIndex } from '../../../agent/containers/images/image-index.ts'
import { Damages } from '../../../agent/storage/damage.ts'
import { realDisk as disk } from '../../../agent/storage/disk.ts'
import { lockDirectory } from '../../../agent/storage/lock.ts'
import { addImage } from '../containers/runtime/stored.ts'

const directory = mkdtempSync(join(tmpdir(), 'skep-full-'))
// Again where it is not empty: the index may still be writing its copy.
t.teardown(() => rmSync(directory, { recursive: true, maxRetries: 5 }))

/** Files are written beside their place first: with a folder there it fails, as on a full disk. */
const refuse = (path: string): void => void mkdirSync(`${path}.new`)

t.test('without a file that names the holder of the lock, the lock holds', async (t) => {
  refuse(join(directory, 'lock-holder'))
  const lock = await lockDirectory(directory)
  await t.rejects(lockDirectory(directory), { code: 'conflict' })
  lock.release()
})

t.test('without a file that names its user, an image is still in use', async (t) => {
  const damages = new Damages({ disk, log: () => undefined })
  const index = await ImageIndex.open({ disk, directory, damages, reserveBytes: 9 })
  await addImage({ disk, index, directory, number: 1, content: Buffer.from('a file') })
  const [id = ''] = index.images.keys()
  refuse(join(directory, 'holders', `${id.slice(7)}.c1`))
  index.settleHolders(new Map([['c1', id]]))
  t.same(index.holders(id), ['c1'])
})
