// Tests which subnet a node-local network of the built-in runtime gets.

import t from 'tap'
import { choosePrefix } from '../../../../../agent/containers/runtime/network/local-subnets.ts'
import { parseIp } from '../../../../../core/base/address.ts'

t.test('a local network avoids routes, and known addresses while there is room', async (t) => {
  const wide = ['10.0.0.0/8', '172.16.0.0/12']
  for (const [taken, known, prefix] of [
    [['0.0.0.0/0', '0.0.0.0/1', '128.0.0.0/1'], [], '172.17'],
    [['172.17.5.0/24'], ['172.18.0.53', 'fd00::1'], '172.19'],
    [['172.16.0.0/12', '192.168.1.0/24'], [], '10.81'],
    [wide, ['192.168.1.1'], '192.168'],
    [[...wide, '192.168.1.0/24'], [], undefined],
  ] as const) {
    const ips = known.flatMap((text) => parseIp(text) ?? [])
    t.equal(choosePrefix(taken, ips), prefix, taken.join(' '))
  }
})
