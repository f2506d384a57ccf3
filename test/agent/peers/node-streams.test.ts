// Tests streams to nodes without a direct connection: which managers relay them, and for which
// roles.

import t, { type Test } from 'tap'
import { createNodeStreams, type NodeStreams } from '../../../agent/peers/node-streams.ts'
import { present } from '../../../core/base/assert.ts'
import { handshakeTimeoutMs } from '../../../net/secure/secure-stream.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import { manualClock } from '../../support/memory-net.ts'
import { connectNodes, type MemoryNode, makeMemoryNode } from './memory-cluster.ts'

const echo = 'test.echo'
const onlyManagers = 'test.admin'

interface StreamNode extends MemoryNode {
  readonly nodeStreams: NodeStreams
}

/** Creates managers 1 and 2. Worker 3 is connected to manager 2, and worker 4 to manager 1. */
async function makeCluster(t: Test): Promise<readonly StreamNode[]> {
  const nodes = (['manager', 'manager', 'worker', 'worker'] as const).map((role, at) => {
    const node = makeMemoryNode(at + 1, role)
    const managers = () => nodes.filter((each) => each.role === 'manager').map(({ id }) => id)
    const isManager = () => role === 'manager'
    const nodeStreams = createNodeStreams(
      { ownId: node.id, peers: node.peers, managers, isManager, clock: manualClock() },
      new Map([
        [echo, { from: ['manager', 'worker'], isLasting: true }],
        [onlyManagers, { from: ['manager'] }],
      ]),
    )
    const { nodeHandlers, managerHandlers } = nodeStreams
    Object.assign(node.requests, nodeHandlers.requests)
    if (role === 'manager') {
      Object.assign(node.requests, managerHandlers.requests)
      Object.assign(node.streams, managerHandlers.streams)
    }
    const handle = async (stream: Awaited<ReturnType<NodeStreams['open']>>): Promise<void> => {
      for await (const bytes of stream) await stream.write(bytes)
      stream.end()
    }
    node.streams[echo] = { from: ['manager', 'worker'], handle: (_peer, stream) => handle(stream) }
    node.streams[onlyManagers] = { from: ['manager'], handle: (_peer, stream) => handle(stream) }
    return { ...node, nodeStreams }
  })
  const [one, two, three, four] = nodes
  if (one === undefined || two === undefined || three === undefined || four === undefined) return []
  await connectNodes(t, one, two)
  await connectNodes(t, three, two)
  await connectNodes(t, four, one)
  return nodes
}

/** Sends a greeting and returns the node's echo. Throws if the stream is rejected. */
async function say(from: StreamNode | undefined, to: StreamNode | undefined, kind: string) {
  if (from === undefined || to === undefined) return undefined
  const { signal } = new AbortController()
  const stream = await from.nodeStreams.open(to.id, { kind, header: {}, signal })
  await stream.write(Buffer.from('hello'))
  stream.end()
  const bytes: Uint8Array[] = []
  for await (const each of stream) bytes.push(Uint8Array.from(each))
  return Buffer.concat(bytes).toString()
}

t.test(
  'a node that only dials out is reached through the manager that it is connected to',
  async (t) => {
    const [one, two, three, four] = await makeCluster(t)
    t.equal(await say(two, three, echo), 'hello', 'directly')
    t.equal(await say(one, three, echo), 'hello', 'through one manager')
    t.equal(await say(four, three, echo), 'hello', 'through two managers')
  },
)

t.test('a manager relays a lasting stream on lasting streams', async (t) => {
  const [one, , three, four] = await makeCluster(t)
  if (one === undefined || three === undefined || four === undefined) return t.fail()
  const relayed: MuxStream[] = []
  const { from, handle } = present(one.streams['stream.relay'], 'the relay')
  one.streams['stream.relay'] = {
    from,
    handle: (peer, stream) => {
      relayed.push(stream)
      return handle(peer, stream)
    },
  }
  await say(four, three, echo)
  t.same(
    relayed.map(({ isLasting }) => isLasting),
    [true],
  )
})

t.test('a manager relays for a worker only the streams that a worker may open', async (t) => {
  const [one, , three, four] = await makeCluster(t)
  t.equal(await say(one, three, onlyManagers), 'hello')
  await t.rejects(say(four, three, onlyManagers), { code: 'permission-denied' })
})

t.test('a manager waits for the handshake of a slow node that dials back', async (t) => {
  const [one, , , four] = await makeCluster(t)
  const limitsMs: number[] = []
  one.peers.isStreamable = () => false
  one.peers.request = async (_id, _kind, _body, { timeoutMs }) => limitsMs.push(timeoutMs)
  t.equal(await say(one, four, echo), 'hello')
  t.ok(limitsMs[0] > handshakeTimeoutMs)
})

t.test('a node that is not connected to any manager is unavailable', async (t) => {
  const [one, , , four] = await makeCluster(t)
  const lost = { ...makeMemoryNode(9, 'worker') } as StreamNode
  await t.rejects(say(one, lost, echo), { code: 'unavailable' })
  await t.rejects(say(four, lost, echo), { code: 'unavailable' })
})

t.test('a disconnected worker does not blame the destination', async (t) => {
  const [manager, { id: ownId, peers }] = [
    makeMemoryNode(1, 'manager'),
    makeMemoryNode(2, 'worker'),
  ]
  const streams = createNodeStreams(
    { ownId, peers, managers: () => [manager.id], isManager: () => false, clock: manualClock() },
    new Map(),
  )
  const { signal } = new AbortController()
  await t.rejects(
    streams.open(manager.id, { kind: echo, header: {}, signal }),
    /sending node had no/,
  )
})
