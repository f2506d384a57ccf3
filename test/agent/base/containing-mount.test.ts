// Tests the lookup of the mount that contains a path.

import t from 'tap'
import { findContainingMount } from '../../../agent/base/containing-mount.ts'

t.test('a path belongs to the innermost mount, and to the last mount on that point', async (t) => {
  const mounts = ['/srv/a', '/', '/srv', '/srv'].map((point, at) => ({ point, at }))
  const paths = ['/srv/a', '/srv/a/b', '/srv/ab', '/etc']
  t.same(
    paths.map((path) => findContainingMount(path, mounts)?.at),
    [0, 0, 3, 1],
  )
  t.equal(findContainingMount('/etc', []), undefined)
})
