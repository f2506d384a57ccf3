// Tests at which addresses other nodes are dialed, and what happens when those addresses change.

import t from 'tap'
import type { ManagerAddresses } from '../../../agent/keys/address-notes.ts'
import { PeerAddresses } from '../../../agent/node/peer-addresses.ts'
import type { OverlayNode } from '../../../core/dispatch/overlay.ts'
import type { MemberTable } from '../../../core/dispatch/table.ts'
import { formatAddress } from '../../../net/cluster/tcp.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'

const [manager, other] = [nodeIdOf(2), nodeIdOf(3)]
const advertised = { host: '10.0.0.2', port: 2377 }
const outside = { host: '203.0.113.7', port: 2377 }
const overlayNode = {
  id: manager,
  addresses: ['10.0.0.2'],
  port: 2377,
  isManager: true,
} as OverlayNode

function open(saved?: ManagerAddresses) {
  const world = {
    managerAddress: formatAddress(advertised) as string | undefined,
    found: [] as readonly string[],
    changes: 0,
    connections: [
      { nodeId: manager, localHost: '10.0.0.1', remoteHost: '10.0.0.2' },
      { nodeId: manager, localHost: '10.0.0.1', remoteHost: '10.0.0.9' },
      { nodeId: other, localHost: '10.0.0.1', remoteHost: '10.0.0.2' },
    ],
  }
  const rows = () => [{ id: manager, managerAddress: world.managerAddress }]
  const addresses = new PeerAddresses({
    ownId: nodeIdOf(1),
    trust: { table: () => ({ rows: rows() }) as unknown as MemberTable },
    peers: {
      setAddresses: () => undefined,
      setFoundAddresses: (_id, found) => {
        world.found = found.map(formatAddress)
      },
    },
    dropConnections: (isStale) => {
      world.connections = world.connections.filter((ends) => !isStale(ends))
    },
    https: { tunnels: [], isUsed: false, noteDialed: () => undefined },
    saved,
    onChange: () => void world.changes++,
  })
  addresses.followTable()
  return { world, addresses }
}

t.test('only the connections to an address that their node has given up are dropped', async (t) => {
  const { world, addresses } = open()
  const [, ...working] = world.connections
  addresses.setFound(manager, { host: '10.0.0.9', port: 2377 })
  world.found = []
  addresses.followTable()
  t.same(world.found, ['10.0.0.9:2377'], 'the found address is set again after a disconnect')
  t.equal(world.connections.length, 3)
  world.managerAddress = '10.0.0.9:2377'
  addresses.followTable()
  t.same(world.connections, working)
  t.same(world.found, [])
})

t.test(
  'a node that is listed with other addresses in its new role keeps its connections',
  async (t) => {
    const { world, addresses } = open()
    addresses.setNodes([{ id: manager, addresses: ['10.0.0.9:2377'] }])
    for (const managerAddress of [undefined, world.managerAddress]) {
      world.managerAddress = managerAddress
      addresses.followTable()
      t.equal(world.connections.length, 3)
    }
  },
)

t.test("a manager's outside address survives a restart and a new private address", async (t) => {
  const first = open()
  first.addresses.noteDialed(manager, outside, outside.host)
  first.addresses.setShared([{ id: manager, address: 'skep.example:2377' }])
  const { world, addresses } = open(first.addresses.managers)
  t.equal(world.changes, 0, 'nothing has to be saved again')
  world.managerAddress = '10.0.0.9:2377'
  addresses.followTable()
  t.same(world.found, ['203.0.113.7:2377', 'skep.example:2377'])
})

t.test('a connection at the advertised address changes nothing', async (t) => {
  const { world, addresses } = open()
  addresses.noteDialed(manager, advertised, advertised.host)
  addresses.setFound(manager, advertised)
  addresses.setShared([])
  t.equal(world.changes, 0)
  t.equal(addresses.locate(overlayNode), overlayNode)
})

t.test('overlay traffic goes to the IP address and port that a host name has led to', async (t) => {
  const { addresses } = open()
  addresses.noteDialed(manager, { host: 'skep.example', port: 12_377 }, outside.host)
  const hosts = [outside.host, advertised.host]
  t.same(addresses.locate(overlayNode), { ...overlayNode, addresses: hosts, port: 12_377 })
  t.has(addresses.locate({ ...overlayNode, port: 4789, tcpPort: 2377 }), {
    port: 4789,
    tcpPort: 12_377,
  })
})

t.test("a shared address does not bypass a manager's data path address", async (t) => {
  const { addresses } = open()
  addresses.setShared([{ id: manager, address: formatAddress(outside) }])
  t.same(addresses.locate(overlayNode).addresses, [outside.host, advertised.host])
  t.same(addresses.locate({ ...overlayNode, hasDataPathAddress: true }).addresses, [
    advertised.host,
  ])
})
