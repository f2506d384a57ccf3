// Tests which addresses a node uses while its machine goes through a series of changes.

import t from 'tap'
import { splitHostPort } from '../../../agent/base/addresses.ts'
import { type AddressNotes, readAddressNotes } from '../../../agent/keys/address-notes.ts'
import type { NodeIdentity } from '../../../agent/keys/identity.ts'
import { findUncovered, findVanished, followAddresses } from '../../../agent/node/own-addresses.ts'
import { machineOf } from './machine.ts'

const cases: readonly {
  readonly name: string
  readonly flags?: { readonly listen?: string; readonly advertise?: string }
  /** The daemon's address at init, if it differs from the address of the first step. */
  readonly configured?: string
  readonly listen?: string
  readonly notes?: AddressNotes
  /** The machine, and the expected host. "!" means that a vanished address is reported. */
  readonly steps: readonly (readonly [string, string])[]
  readonly finalListen?: string
}[] = [
  {
    name: 'a lease that arrives after the start is followed',
    steps: [
      ['eth0* 10.0.0.5/24', '10.0.0.5'],
      ['', '10.0.0.5!'],
      ['eth0 10.0.0.9/24', '10.0.0.9'],
    ],
  },
  {
    name: 'other addresses are not used while the lease is missing',
    steps: [
      ['eth0* 10.0.0.5/24, eth0 fd00::5/64, eth1 192.168.7.1/24', '10.0.0.5'],
      ['eth0 fd00::5/64, eth1 192.168.7.1/24, docker0 172.17.0.1/16', '10.0.0.5!'],
      ['eth0 169.254.3.3/16, eth0 10.0.0.9/24, eth1 192.168.7.1/24', '10.0.0.9'],
    ],
  },
  {
    name: 'the node moves to the default route only while its own interface has no address',
    steps: [
      ['eth0* 10.0.0.5/24, wlan0 10.1.0.5/24', '10.0.0.5'],
      ['eth0 10.0.0.5/24, wlan0* 10.1.0.5/24', '10.0.0.5'],
      ['wlan0* 10.1.0.5/24', '10.1.0.5'],
      ['eth0 10.0.0.6/24, wlan0* 10.1.0.5/24', '10.0.0.6'],
    ],
  },
  {
    name: 'a node that was created without a network settles on the default route',
    steps: [
      ['', '127.0.0.1'],
      ['eth1 192.168.7.1/24', '192.168.7.1'],
      ['eth1 192.168.7.1/24, eth0* 10.0.0.5/24', '10.0.0.5'],
    ],
  },
  {
    name: 'an additional address changes nothing',
    steps: [
      ['eth0* 10.0.0.5/24', '10.0.0.5'],
      ['eth0* 10.0.0.2/24, eth0 10.0.0.5/24', '10.0.0.5'],
    ],
  },
  {
    name: 'a deprecated IPv6 address is replaced by a stable one',
    steps: [
      ['eth0 fd00::5/64', 'fd00::5'],
      ['eth0 ~fd00::5/64, eth0 ~fd01::77/64', 'fd00::5'],
      ['eth0 ~fd00::5/64, eth0 ~fd01::77/64, eth0 fd01::5/64', 'fd01::5'],
    ],
    finalListen: '[::]:2377',
  },
  {
    name: 'a node that was created without a network takes an IPv6 address and listens there',
    steps: [
      ['', '127.0.0.1'],
      ['eth0 ~fe80::5/64', '127.0.0.1'],
      ['eth1 fd07::5/64, eth0* 169.254.3.3/16, eth0* fd00::5/64', 'fd00::5'],
      ['eth1 fd07::5/64, eth0* 169.254.3.3/16, eth0* fd01::5/64', 'fd01::5'],
    ],
    finalListen: '[::]:2377',
  },
  {
    name: 'a node that was created without a network prefers a late IPv4 lease',
    steps: [
      ['', '127.0.0.1'],
      ['eth0* fd00::5/64', 'fd00::5'],
      ['eth0* fd00::5/64, eth0* 10.0.0.5/24', '10.0.0.5'],
      ['eth0* fd00::5/64', '10.0.0.5!'],
    ],
    finalListen: '[::]:2377',
  },
  {
    name: 'a node that was created with IPv6 keeps it when IPv4 appears',
    steps: [
      ['eth0* fd00::5/64', 'fd00::5'],
      ['eth0* fd00::5/64, eth0* 10.0.0.5/24', 'fd00::5'],
    ],
    finalListen: '[::]:2377',
  },
  {
    name: 'an interface in the flags is followed, even if it is missing for a while',
    flags: { listen: 'wg0:2377', advertise: 'wg0:2377' },
    listen: '10.8.0.5:2377',
    steps: [
      ['eth0* 10.0.0.5/24, wg0 10.8.0.5/24', '10.8.0.5'],
      ['eth0* 10.0.0.5/24', '10.8.0.5!'],
      ['eth0* 10.0.0.5/24, wg0 10.8.0.9/24', '10.8.0.9'],
    ],
    finalListen: '10.8.0.9:2377',
  },
  {
    name: 'an interface that init has named is followed',
    configured: '10.0.0.5:2377',
    notes: { advertiseInterface: 'eth1' },
    steps: [
      ['eth0* 10.0.0.5/24, eth1 10.8.0.5/24', '10.8.0.5'],
      ['eth0* 10.0.0.6/24, eth1 10.8.0.9/24', '10.8.0.9'],
    ],
  },
  {
    name: 'a listener on the advertised address moves with that address',
    flags: { listen: '10.0.0.5:2377' },
    listen: '10.0.0.5:2377',
    steps: [
      ['eth0* 10.0.0.5/24', '10.0.0.5'],
      ['eth0* 10.0.0.9/24', '10.0.0.9'],
    ],
    finalListen: '10.0.0.9:2377',
  },
  {
    name: 'the address of a NAT router is kept and is not reported',
    configured: '10.0.0.5:2377',
    steps: [
      ['eth0* 10.0.0.5/24', '192.0.2.1'],
      ['eth0* 10.0.0.9/24', '192.0.2.1'],
    ],
  },
  {
    name: 'an explicit address that has vanished is kept and reported',
    flags: { advertise: '10.0.0.5:2377' },
    steps: [
      ['eth0* 10.0.0.5/24', '10.0.0.5'],
      ['eth0* 10.0.0.9/24', '10.0.0.5!'],
      ['eth0* 10.0.0.5/24', '10.0.0.5'],
    ],
  },
]

for (const { name, flags, steps, notes = {}, listen = '0.0.0.0:2377', ...rest } of cases) {
  t.test(name, async (t) => {
    const address = steps[0]?.[1] ?? ''
    const managerAddress = address.includes(':') ? `[${address}]:2377` : `${address}:2377`
    const configured = { listen: '0.0.0.0:2377', advertise: ':2377', ...flags, given: [] }
    let identity = {
      address,
      managerAddress,
      listenAddress: listen,
      configured: { listen, advertise: rest.configured ?? managerAddress },
      addressNotes: notes,
    } as NodeIdentity
    for (const [text, want] of steps) {
      const machine = machineOf(text)
      identity = followAddresses(identity, { configured, machine })
      const mark = findVanished(identity, machine).length > 0 ? '!' : ''
      t.equal(identity.address + mark, want, text)
      t.equal(splitHostPort(identity.managerAddress).host, identity.address)
      t.equal(followAddresses(identity, { configured, machine }), identity, 'the result is stable')
      t.same(
        readAddressNotes(identity.addressNotes),
        identity.addressNotes,
        'the notes can be read',
      )
    }
    t.equal(identity.listenAddress, rest.finalListen ?? listen)
  })
}

const identityAt = (listenAddress: string, managerAddress: string, more = {}): NodeIdentity =>
  ({
    address: splitHostPort(managerAddress).host,
    managerAddress,
    listenAddress,
    configured: { listen: listenAddress, advertise: managerAddress },
    ...more,
  }) as NodeIdentity

t.test('the listener follows new flags to IPv6 and to another port', async (t) => {
  const machine = machineOf('eth0* 10.0.0.5/24, eth0* fd00::5/64')
  const moved = followAddresses(identityAt('0.0.0.0:2400', '10.0.0.5:2400'), {
    machine,
    configured: {
      listen: '0.0.0.0:2400',
      advertise: '[fd00::5]:2400',
      given: ['listen', 'advertise'],
    },
  })
  t.match(moved, { listenAddress: '[::]:2400', managerAddress: '[fd00::5]:2400' })
  const usual = followAddresses(moved, {
    machine,
    configured: { listen: '0.0.0.0:2377', advertise: '[fd00::5]:2377', given: ['advertise'] },
  })
  t.match(usual, { listenAddress: '[::]:2377', managerAddress: '[fd00::5]:2377' })
})

t.test('a listener that misses an advertised address of the machine is reported', async (t) => {
  const addressNotes = { ownHosts: ['fd00::5'] }
  const find = (listen: string, advertise: string, manager?: object) =>
    findUncovered(identityAt(listen, advertise, { addressNotes, manager }))
  t.match(find('10.0.0.5:2377', '[fd00::5]:2377', {}), [
    {
      level: 'fault',
      text: 'advertises [fd00::5]:2377 but listens only on 10.0.0.5:2377',
      remedy: '--listen-addr 0.0.0.0:2377',
    },
  ])
  t.equal(find('10.0.0.5:2377', '[fd00::5]:2377')[0]?.level, 'limit', 'on a worker')
  t.equal(find('127.0.0.1:2377', '[fd00::5]:2377', {})[0]?.level, 'limit')
  t.same(find('[fd00:0::5]:2377', '[fd00::5]:2377', {}), [])
  t.same(find('0.0.0.0:2377', '[fd00::5]:2377', {}), [])
  t.same(find('10.0.0.5:2377', '192.0.2.1:2377', {}), [], 'behind a router')
})
