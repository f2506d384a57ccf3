// Tests how the paths that a user selects are cleaned.

import t from 'tap'
import { selectPaths } from '../../../../core/object/volume/selected-paths.ts'

t.test('paths become relative, and none contains another', async (t) => {
  t.strictSame(selectPaths(['a/b', '/a/', './a', 'ab//c']), ['a', 'ab/c'])
  for (const whole of [[], ['.'], ['a', '/']]) t.equal(selectPaths(whole), undefined)
})

t.test('an empty path, a parent and an oversized selection are refused', async (t) => {
  for (const paths of [[''], ['a/../b'], ['a\0'], ['a'.repeat(4_097)], Array(101).fill('a')]) {
    t.throws(() => selectPaths(paths), { code: 'invalid-argument' })
  }
})
