// Tests the default addresses of a new node.

import t from 'tap'
import { bestAddress } from '../../../agent/base/addresses.ts'
import { ownAddresses } from '../../../agent/daemon/local-address.ts'

t.test('the listener covers the advertised address', async (t) => {
  const rows = [
    // The request's listen and advertise addresses, followed by the results.
    ['', 'fd00::5', '[::]:2377', 'fd00::5'],
    ['0.0.0.0:2377', '[fd00::5]', '[::]:2377', 'fd00::5'],
    ['0.0.0.0:2400', 'fd00::5', '[::]:2400', 'fd00::5'],
    ['0.0.0.0:2377', '192.0.2.5', '0.0.0.0:2377', '192.0.2.5'],
    ['[::]:2377', '192.0.2.5', '[::]:2377', '192.0.2.5'],
    ['[fd00::5]:2400', '', '[fd00::5]:2400', 'fd00::5'],
    ['192.0.2.5', '', '192.0.2.5:2377', '192.0.2.5'],
    ['192.0.2.5', '198.51.100.1', '192.0.2.5:2377', '198.51.100.1'],
  ] as const
  for (const [listenAddress, advertiseAddress, ...want] of rows) {
    const configured = { listen: '0.0.0.0:2377', advertise: ':2377' }
    const { listenOn, advertise } = ownAddresses({ listenAddress, advertiseAddress }, configured)
    t.same([listenOn, advertise.host], want)
    t.equal(String(advertise.port), listenOn.split(':').at(-1))
  }
})

t.test("the daemon's --advertise-addr takes precedence over the listen address", async (t) => {
  const configured = { listen: '192.0.2.5:2377', advertise: '198.51.100.1:2377' }
  t.equal(ownAddresses({}, configured).advertise.host, '198.51.100.1')
})

t.test('the default address is the one that other machines can best reach', async (t) => {
  const any = '0'.repeat(32)
  const files: Readonly<Record<string, string>> = {
    '/proc/net/route':
      'Iface\tDestination\tGateway\neth1\t0000000A\t00000000\neth0\t00000000\t0100000A\n',
    '/proc/net/ipv6_route': [
      `${any} 00 ${any} 00 ${any} ffffffff 00000001 00000000 00200200       lo`,
      `${any} 00 ${any} 00 fe80${'0'.repeat(27)}1 00000400 00000001 00000000 00000003     eth0\n`,
    ].join('\n'),
    '/proc/net/if_inet6': `fd00${'0'.repeat(26)}77 02 40 00 01     eth0\nfd00${'0'.repeat(27)}5 02 40 00 80     eth0\n`,
  }
  const best = ['eth0 10.0.0.5', 'eth1 10.1.0.5', 'eth0 fd00::5', 'eth1 fd01::5', 'eth0 fd00::77']
  const all = [...best, 'eth0 169.254.3.3', 'clat 192.0.0.1', 'eth0 fe80::5'].map((text) => {
    const [name = '', address = ''] = text.split(' ')
    return { name, address }
  })
  for (const [at, { address }] of all.entries()) {
    t.equal(
      bestAddress(all.slice(at).toReversed(), (path) => files[path] ?? ''),
      address,
    )
  }
})
