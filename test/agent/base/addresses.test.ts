// Tests the parsing of user-supplied addresses, such as --listen-addr and --advertise-addr.

import t from 'tap'
import {
  formatHostPort,
  isExternalInterface,
  parseHostPort,
} from '../../../agent/base/addresses.ts'

t.test('IPv4 and IPv6 addresses are parsed with or without a port', async (t) => {
  for (const [typed, want] of [
    ['10.0.0.7:5000', '10.0.0.7:5000'],
    ['10.0.0.7', '10.0.0.7:2377'],
    ['fd00::7', '[fd00::7]:2377'],
    ['[fd00::7]', '[fd00::7]:2377'],
    ['[fd00::7]:5000', '[fd00::7]:5000'],
    ['manager.example:5000', 'manager.example:5000'],
    ['lo', '127.0.0.1:2377'],
    [':5000', ':5000'],
  ] as const) {
    t.equal(formatHostPort(parseHostPort(typed)), want, typed)
  }
  t.equal(parseHostPort('10.0.0.7', 4000).port, 4000, 'the default port can be overridden')
})

t.test('an invalid address is rejected with an error that quotes it', async (t) => {
  for (const typed of ['10.0.0.7:0', '10.0.0.7:65536', '10.0.0.7:http', 'x:y:z', '[fd00::7']) {
    t.throws(
      () => parseHostPort(typed),
      {
        code: 'bad-request',
        message: new RegExp(`invalid address ${typed.replaceAll('[', '\\[')}`),
      },
      typed,
    )
  }
})

t.test('container interfaces are not treated as external interfaces', async (t) => {
  const inward = ['lo', 'docker0', 'skep0', 'sk-x1', 'st-x1', 'sv28b40dd66260', 'br-0123456789ab']
  t.same(inward.filter(isExternalInterface), [])
  const outward = ['eth0', 'enp3s0', 'wlan0', 'bond0', 'br0', 'wg0', 'sva0']
  t.same(outward.filter(isExternalInterface), outward)
})
