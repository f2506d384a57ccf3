// Tests the comparison of API versions.

import t from 'tap'
import { compareVersions, isOlder } from '../../../agent/base/api-version.ts'

t.test('versions are compared as numbers, not as text', async (t) => {
  t.ok(compareVersions('1.9', '1.24') < 0)
  t.ok(compareVersions('2.0', '1.99') > 0)
  t.equal(compareVersions('1.44', '1.44'), 0)
  t.equal(compareVersions('2', '2.0.0'), 0)
  t.ok(compareVersions('1.44.1', '1.44') > 0)
  t.ok(compareVersions('1', '1.24') < 0)
  t.equal(isOlder('1.44', '1.44'), false, 'a version is not older than itself')
})
