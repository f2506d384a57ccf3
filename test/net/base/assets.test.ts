// Tests the reading of embedded files. When running from source, they are read from the repository.

import { chmodSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { isReadableByAll, readAsset } from '../../../net/base/assets.ts'
import { scratchDirectory } from '../../support/scratch.ts'

t.test(
  'an asset is found by its path from the repository root, regardless of the working directory',
  async (t) => {
    const directory = process.cwd()
    t.teardown(() => process.chdir(directory))
    process.chdir('/')
    t.match(readAsset('package.json'), '"name": "skep"')
    t.throws(() => readAsset('agent/none.html'), { code: 'ENOENT' })
  },
)

t.test('other users can read a file only if they may also enter its directories', async (t) => {
  const directory = scratchDirectory(t)
  const file = join(directory, 'main.ts')
  writeFileSync(file, '')
  chmodSync(file, 0o644)
  t.notOk(isReadableByAll(file))
  t.ok(isReadableByAll('/etc/passwd'))
})
