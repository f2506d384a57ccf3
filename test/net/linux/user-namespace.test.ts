// Tests the interpretation of the kernel's user and group ID maps.

import t from 'tap'
import { highestGroup, isInUserNamespace } from '../../../net/linux/user-namespace.ts'

const cases = [
  {
    name: 'the ID map of the host is not a user namespace',
    map: '         0          0 4294967295\n',
    isIn: false,
    highest: 2 ** 31 - 1,
  },
  { name: 'LXC', map: '         0     100000      65536\n', isIn: true, highest: 65_535 },
  {
    name: 'adjacent ID ranges are joined',
    map: '1 100000 999\n0 1000 1\n5000 7 9\n',
    isIn: true,
    highest: 999,
  },
  { name: 'an empty ID map is not a user namespace', map: '', isIn: false, highest: 2 ** 31 - 1 },
]

for (const { name, map, isIn, highest } of cases) {
  t.test(name, async (t) => {
    t.equal(isInUserNamespace(map), isIn)
    t.equal(highestGroup(map), highest)
  })
}
