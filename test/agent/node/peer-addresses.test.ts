// Tests what happens to connections and found addresses when another node changes its address.

import t from 'tap'
import { createPeerAddresses } from '../../../agent/node/peer-addresses.ts'
import type { MemberTable } from '../../../core/dispatch/table.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'

t.test('only the connections to an address that their node has given up are dropped', async (t) => {
  const [moving, other] = [nodeIdOf(2), nodeIdOf(3)]
  let managerAddress = '10.0.0.2:2377'
  let found: string | undefined
  let open = [
    { nodeId: moving, localHost: '10.0.0.1', remoteHost: '10.0.0.2' },
    { nodeId: moving, localHost: '10.0.0.1', remoteHost: '10.0.0.9' },
    { nodeId: other, localHost: '10.0.0.1', remoteHost: '10.0.0.2' },
  ]
  const [, ...working] = open
  const addresses = createPeerAddresses({
    ownId: nodeIdOf(1),
    trust: { table: () => ({ rows: [{ id: moving, managerAddress }] }) as unknown as MemberTable },
    peers: {
      setAddresses: () => undefined,
      setFoundAddress: (_id, address) => {
        found = address?.host
      },
    },
    dropConnections: (isStale) => {
      open = open.filter((ends) => !isStale(ends))
    },
  })
  addresses.followTable()
  addresses.setFound(moving, { host: '10.0.0.9', port: 2377 })
  found = undefined
  addresses.followTable()
  t.equal(found, '10.0.0.9', 'the found address is set again after a disconnect')
  t.equal(open.length, 3)
  managerAddress = '10.0.0.9:2377'
  addresses.followTable()
  t.same(open, working)
  t.equal(found, undefined)
})
