// Tests which of several connections to one peer is kept.

import t from 'tap'
import { PeerConnections } from '../../../net/cluster/peer-connections.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { manualClock } from '../../support/memory-net.ts'
import { connectPeer } from './memory-connection.ts'

/** Creates the set of connections to node 2, as seen by node `ownNumber`. */
function makePeer(ownNumber: number) {
  const clock = manualClock()
  const connections = new PeerConnections(nodeIdOf(2))
  const open = async (options: { readonly isDialer: boolean; readonly start?: number }) => {
    const made = await connectPeer(clock, {
      number: 2,
      ...options,
      onClose: (connection) => connections.delete(connection),
    })
    const isKept = connections.add(made.connection, () => nodeIdOf(ownNumber))
    await made.deliver()
    return { ...made, isKept }
  }
  return { clock, connections, open }
}

t.test(
  'after simultaneous dials, both nodes keep the connection that the smaller ID dialed',
  async (t) => {
    for (const ownNumber of [1, 3]) {
      const isOwnKept = ownNumber === 1
      for (const isOwnFirst of [true, false]) {
        const { connections, open } = makePeer(ownNumber)
        const first = await open({ isDialer: isOwnFirst })
        const second = await open({ isDialer: !isOwnFirst })
        const own = isOwnFirst ? first : second
        const name = `node ${ownNumber}, its own ${isOwnFirst ? 'first' : 'second'}`
        t.equal(connections.get('control') === own.connection, isOwnKept, name)
        t.ok(first.isKept, 'the first connection is always accepted')
        t.equal(second.isKept, isOwnFirst !== isOwnKept, name)
      }
    }
  },
)

t.test('a much later dial replaces the earlier connection', async (t) => {
  const { clock, connections, open } = makePeer(1)
  await open({ isDialer: true })
  clock.advance(11_000)
  const { connection, isKept } = await open({ isDialer: false })
  t.ok(isKept)
  t.equal(connections.get('control'), connection)
})

t.test('the connection of another incarnation closes the earlier connections', async (t) => {
  const { connections, open } = makePeer(1)
  const before = await open({ isDialer: false })
  const after = await open({ isDialer: false, start: 2 })
  t.match(before.closed, [{ message: `node ${nodeIdOf(2)} has restarted` }])
  t.equal(connections.get('control'), after.connection)
})
