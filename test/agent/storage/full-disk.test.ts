// Tests that the agent can start on a full disk by skipping files that are not essential.

import { mkdirSync, mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { ImageIndex } from '../../../agent/containers/images/image-index.ts'
import { Damages } from '../../../agent/storage/damage.ts'
import { realDisk as disk } from '../../../agent/storage/disk.ts'
import { lockDirectory } from '../../../agent/storage/lock.ts'
import { addImage } from '../containers/runtime/stored.ts'

const directory = mkdtempSync(join(tmpdir(), 'skep-full-'))
// Retry the removal, because the image index may still be writing its copy.
t.teardown(() => rmSync(directory, { recursive: true, maxRetries: 5 }))

/**
 * Makes writes to a path fail as on a full disk, by creating a directory where the temporary file
 * would go.
 */
const refuse = (path: string): void => void mkdirSync(`${path}.new`)

t.test('the lock works even if the lock-holder file cannot be written', async (t) => {
  refuse(join(directory, 'lock-holder'))
  const lock = await lockDirectory(directory)
  await t.rejects(lockDirectory(directory), { code: 'conflict' })
  lock.release()
})

t.test('the lock needs no journal file', async (t) => {
  const lock = await lockDirectory(directory)
  t.notOk(readdirSync(directory).includes('lock-journal'))
  lock.release()
})

t.test('an image counts as in use even if its holder file cannot be written', async (t) => {
  const damages = new Damages({ disk, log: () => undefined })
  const index = await ImageIndex.open({ disk, directory, damages, reserveBytes: 9 })
  await addImage({ disk, index, directory, number: 1, content: Buffer.from('a file') })
  const [id = ''] = index.images.keys()
  refuse(join(directory, 'holders', `${id.slice(7)}.c1`))
  index.settleHolders(new Map([['c1', id]]))
  t.same(index.holders(id), ['c1'])
})
