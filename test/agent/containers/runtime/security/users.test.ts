// Tests that users and signals are parsed according to Docker's rules.

import t from 'tap'
import { findUser } from '../../../../../agent/containers/runtime/security/users.ts'
import { parseSignal } from '../../../../../agent/containers/runtime/signals.ts'

const lists = {
  passwd: 'root:x:0:0:root:/root:/bin/sh\n# no\nbee:x:1000:1000::/home/bee:\n',
  group: 'root:x:0:\nbee:x:1000:\nhive:x:7:bee,root\n',
}

t.test('users are found as Docker finds them', async (t) => {
  for (const [text, want] of [
    ['', { uid: 0, gid: 0, groups: [0, 7], home: '/root' }],
    ['bee', { uid: 1000, gid: 1000, groups: [1000, 7], home: '/home/bee' }],
    ['1000', { uid: 1000, gid: 1000, groups: [1000, 7], home: '/home/bee' }],
    ['bee:hive', { uid: 1000, gid: 7, groups: [7], home: '/home/bee' }],
    ['4242', { uid: 4242, gid: 0, groups: [0], home: '/' }],
    ['4242:99', { uid: 4242, gid: 99, groups: [99], home: '/' }],
  ] as const) {
    t.same(findUser(text, lists), want, text)
  }
  t.same(findUser('bee:0', lists, ['hive', '12']).groups, [0, 7, 12])
  t.throws(() => findUser('wasp', lists), { message: /unable to find user wasp/ })
  t.throws(() => findUser('bee:wasps', lists), { message: /unable to find group wasps/ })
  t.throws(() => findUser('4294967295', lists), { message: /must be in range/ })
})

t.test('signals are parsed by name and by number', async (t) => {
  const given = ['', 'SIGTERM', 'quit', '9', 'SIGRTMIN+3', 'RTMAX-1']
  t.same(given.map(parseSignal), [undefined, 15, 3, 9, 37, 63])
  for (const text of ['SIGNOPE', '0', '65', 'RTMAX+1']) {
    t.throws(() => parseSignal(text), { message: `Invalid signal: ${text}` })
  }
})
