// Tests that a restarted node follows its machine's address, unless the user has requested a
// specific address.

import t from 'tap'
import type { Addresses, NodeIdentity } from '../../../agent/keys/identity.ts'
import { followConfiguration } from '../../../agent/node/own-addresses.ts'

const machine = { listen: '0.0.0.0:2377', advertise: '10.0.0.5:2377' }
const moved = { ...machine, advertise: '10.0.0.9:2377' }

const cases: readonly {
  readonly name: string
  /** The addresses that init or join stored. */
  readonly inUse: Addresses
  readonly now: Addresses
  readonly given?: readonly (keyof Addresses)[]
  readonly want: Addresses
}[] = [
  { name: 'unchanged addresses are kept', inUse: machine, now: machine, want: machine },
  { name: 'the node follows a new DHCP address', inUse: machine, now: moved, want: moved },
  {
    name: 'an address that appeared during the join is kept',
    inUse: moved,
    now: moved,
    want: moved,
  },
  {
    name: 'a custom port is kept with a new DHCP address',
    inUse: { listen: '0.0.0.0:2378', advertise: '10.0.0.5:2378' },
    now: moved,
    want: { listen: '0.0.0.0:2378', advertise: '10.0.0.9:2378' },
  },
  {
    name: 'an explicitly requested address is kept',
    inUse: { ...machine, advertise: '192.0.2.1:2377' },
    now: moved,
    want: { ...machine, advertise: '192.0.2.1:2377' },
  },
  {
    name: 'the address is kept while the machine has no network',
    inUse: machine,
    now: { ...machine, advertise: '127.0.0.1:2377' },
    want: machine,
  },
  {
    name: 'a changed flag takes effect',
    inUse: { listen: '0.0.0.0:2378', advertise: '10.0.0.5:2378' },
    now: { ...machine, advertise: '192.0.2.1:2377' },
    given: ['advertise'],
    want: { listen: '0.0.0.0:2378', advertise: '192.0.2.1:2377' },
  },
]
for (const { name, inUse, now, given = [], want } of cases) {
  t.test(name, async (t) => {
    const [address = ''] = inUse.advertise.split(':')
    const identity = {
      address,
      listenAddress: inUse.listen,
      managerAddress: inUse.advertise,
      configured: machine,
    } as NodeIdentity
    const after = followConfiguration(identity, { configured: { ...now, given } })
    t.same({ listen: after.listenAddress, advertise: after.managerAddress }, want)
    t.equal(after.address, want.advertise.split(':')[0])
  })
}
