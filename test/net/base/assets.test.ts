// Tests the reading of embedded files. When running from source, they are read from the repository.

import t from 'tap'
import { readAsset } from '../../../net/base/assets.ts'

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
