// Tests the ingress connections between nodes, over real TCP on loopback and with a manual clock. A
// connection is dialed when the first client needs it, by whichever node can dial. It is closed
// when the peer stops responding, is removed or changes its key.

import type { Socket } from 'node:net'
import t, { type Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import type { Order } from '../../../agent/traffic/messages.ts'
import { Mesh } from '../../../agent/traffic/process/mesh.ts'
import { TunnelPool } from '../../../agent/traffic/process/tunnel-pool.ts'
import { Tunnels } from '../../../agent/traffic/tunnels.ts'
import { CodedError } from '../../../core/base/error.ts'
import { asId, type NodeId, type TaskId } from '../../../core/base/id.ts'
import type { IngressTunnel } from '../../../net/balance/mesh/tunnel.ts'
import { frame } from '../../../net/balance/mesh/tunnel-frame.ts'
import type { PeerHandlers } from '../../../net/cluster/connection.ts'
import { createPeers, type Peers } from '../../../net/cluster/peers.ts'
import type { Address } from '../../../net/cluster/tcp.ts'
import { copyDescriptor } from '../../../net/linux/sockets/socket.ts'
import type { TrustPolicy } from '../../../net/secure/handshake.ts'
import { type ClusterKeys, makeClusterKeys } from '../../support/cluster-keys.ts'
import { type ManualClock, manualClock } from '../../support/memory-net.ts'
import { waitFor } from '../../support/wait.ts'

interface TestNode {
  readonly id: NodeId
  readonly peers: Peers
  readonly tunnels: Tunnels
  readonly mesh: Mesh
  readonly address: Address
  readonly clock: ManualClock
  /** The tasks that other nodes have requested from this node. */
  readonly asked: string[]
  readonly superseded: Set<NodeId>
}

async function startNode(
  t: Test,
  cluster: ClusterKeys,
  { number, isOld = false }: { readonly number: number; readonly isOld?: boolean },
): Promise<TestNode> {
  const identity = cluster.identity(number)
  const clock = manualClock()
  const asked: string[] = []
  const superseded = new Set<NodeId>()
  const trust = {
    ...cluster.trust,
    isSuperseded: ({ nodeId }: { readonly nodeId: NodeId }) => superseded.has(nodeId),
  }
  const requests: Record<string, PeerHandlers['requests'][string]> = {}
  const log = (): void => undefined
  const peers: Peers = createPeers({
    identity: () => identity,
    trust,
    agentVersion: 'test',
    clock: systemClock,
    log,
    admitGuest: () => {
      throw new CodedError('invalid-argument', 'nobody joins here')
    },
    handlers: { messages: {}, requests, streams: {}, guests: {} },
    onFault: (error) => t.fail('a bug in a handler', { error }),
    ...(isOld ? {} : { onPortsConnection: (connection) => tunnels.adopt(connection) }),
  })
  const { tunnels, mesh, pool } = joinHalves({ peers, trust, clock, asked })
  if (!isOld) Object.assign(requests, tunnels.handlers.requests)
  t.teardown(async () => {
    pool.close()
    await peers.close()
  })
  const address = await peers.listen({ host: '127.0.0.1', port: 0 })
  return { id: identity.nodeId, peers, tunnels, mesh, address, clock, asked, superseded }
}

/** Connects the agent's half of the mesh to the traffic process's half, without a channel. */
function joinHalves({
  peers,
  trust,
  clock,
  asked,
}: Pick<TestNode, 'peers' | 'clock' | 'asked'> & { readonly trust: TrustPolicy }) {
  const log = (): void => undefined
  const noStream = (): never => {
    throw new CodedError('unavailable', 'these nodes relay no streams')
  }
  const streams = { open: async () => noStream() }
  const send = (order: Order, [fd = -1]: readonly number[] = []): void => {
    if (order.type === 'end-tunnel') pool.end(order.tunnelId, order)
    if (order.type === 'no-tunnel') mesh.noteNoTunnel(order.nodeId, order.isRefused)
    if (order.type !== 'tunnel') return
    pool.adopt(order, copyDescriptor(fd))
    mesh.noteTunnel(order.tunnel.ends.nodeId)
  }
  const front = { send, openStream: noStream, tunnels: new Map() }
  const traffic = { front, processes: [front], takesClients: true }
  const tunnels = new Tunnels({ peers, streams, trust, traffic, clock: systemClock, log })
  const pool = new TunnelPool({
    clock,
    log,
    onSuperseded: (nodeId) => tunnels.want(nodeId),
    onClosed: (tunnelId) => front.tunnels.delete(tunnelId),
    ingress: () => ({
      carryStream: (line, id, { taskId }) => {
        asked.push(taskId)
        line.send(frame.refused, id)
      },
      carryFlow: () => undefined,
    }),
  })
  const want = (nodeId: NodeId): boolean => {
    tunnels.want(nodeId)
    return true
  }
  const mesh = new Mesh({ tunnels: pool, streams, want, clock: { ...systemClock, ...clock } })
  return { tunnels, mesh, pool }
}

function tunnelTo(from: TestNode, to: TestNode): Promise<IngressTunnel> {
  const what = { what: 'line', timeoutMs: 20_000, everyMs: 5 }
  return waitFor(what, () => from.mesh.dialer.tunnelTo?.(to.id))
}

/** Opens a stream to a task on the other node, and asserts that the node rejects it. */
async function ask(t: Test, line: IngressTunnel, task: string): Promise<void> {
  const answers: number[] = []
  const client = { address: '10.0.0.1', port: 1 }
  const id = line.open(
    { taskId: asId<TaskId>(task), port: 80, client },
    {
      onFrame: (type) => answers.push(type),
      onRoom: () => undefined,
      onLost: () => undefined,
    },
  )
  await waitFor({ what: 'answer', timeoutMs: 20_000, everyMs: 5 }, () => answers.length > 0)
  t.strictSame(answers, [frame.refused])
  line.drop(id)
}

t.test('a connection is dialed on demand, and both nodes use it', async (t) => {
  const cluster = makeClusterKeys()
  const [one, two] = [
    await startNode(t, cluster, { number: 1 }),
    await startNode(t, cluster, { number: 2 }),
  ]
  one.peers.setAddresses(two.id, [two.address])
  t.equal(
    one.mesh.dialer.tunnelTo?.(two.id),
    undefined,
    'the caller does not wait for the connection',
  )
  await ask(t, await tunnelTo(one, two), 'a')
  await ask(t, await tunnelTo(two, one), 'b')
  t.strictSame([two.asked, one.asked], [['a'], ['b']])
})

t.test(
  'clients wait for a tunnel, but not again after the node has failed to provide one',
  async (t) => {
    const cluster = makeClusterKeys()
    const [one, two, old] = [
      await startNode(t, cluster, { number: 1 }),
      await startNode(t, cluster, { number: 2 }),
      await startNode(t, cluster, { number: 3, isOld: true }),
    ]
    const { dialer } = one.mesh
    for (const node of [two, old]) {
      one.peers.setAddresses(node.id, [node.address])
      dialer.tunnelTo?.(node.id)
    }
    await new Promise<void>((resolve) => t.ok(dialer.awaitTunnel?.(two.id, 1_000, resolve)))
    t.ok(dialer.tunnelTo?.(two.id))
    await waitFor(
      { what: 'end of the wait', timeoutMs: 20_000, everyMs: 5 },
      () => dialer.awaitTunnel?.(old.id, 1_000, () => undefined) === false,
    )
  },
)

t.test('a node with an unknown address is asked to dial back', async (t) => {
  const cluster = makeClusterKeys()
  const [one, hidden] = [
    await startNode(t, cluster, { number: 1 }),
    await startNode(t, cluster, { number: 2 }),
  ]
  hidden.peers.setAddresses(one.id, [one.address])
  hidden.peers.send(one.id, 'any', null)
  await waitFor({ what: 'peer', timeoutMs: 20_000 }, () => one.peers.peer(hidden.id))
  await ask(t, await tunnelTo(one, hidden), 'a')
  t.strictSame(hidden.asked, ['a'])
})

t.test('an older agent without ingress connections is asked only once', async (t) => {
  const cluster = makeClusterKeys()
  const [one, old] = [
    await startNode(t, cluster, { number: 1 }),
    await startNode(t, cluster, { number: 2, isOld: true }),
  ]
  old.peers.setAddresses(one.id, [one.address])
  old.peers.send(one.id, 'any', null)
  await waitFor({ what: 'peer', timeoutMs: 20_000 }, () => one.peers.peer(old.id))
  let requests = 0
  const request = one.peers.request.bind(one.peers)
  Object.assign(one.peers, {
    request: (...words: Parameters<typeof request>) => {
      requests++
      return request(...words)
    },
  })
  for (let client = 0; client < 20; client++) {
    t.equal(one.mesh.dialer.tunnelTo?.(old.id), undefined)
    await systemClock.sleep(5, new AbortController().signal)
  }
  t.equal(requests, 1)
})

t.test('a connection is closed when its peer stops responding or is removed', async (t) => {
  const cluster = makeClusterKeys()
  const [one, two] = [
    await startNode(t, cluster, { number: 1 }),
    await startNode(t, cluster, { number: 2 }),
  ]
  one.peers.setAddresses(two.id, [two.address])
  const first = await tunnelTo(one, two)
  await ask(t, first, 'a')
  // The clock advances synchronously, so no response to a ping can arrive.
  one.clock.advance(14_000)
  t.notOk(first.isUsable, 'silent')
  const second = await tunnelTo(one, two)
  cluster.removed.add(two.id)
  one.tunnels.recheck()
  t.notOk(second.isUsable, 'removed')
})

t.test('a silent connection keeps its TCP clients for 190 s, but gets no new ones', async (t) => {
  const cluster = makeClusterKeys()
  const [one, two] = [
    await startNode(t, cluster, { number: 1 }),
    await startNode(t, cluster, { number: 2 }),
  ]
  one.peers.setAddresses(two.id, [two.address])
  const tunnel = await tunnelTo(one, two)
  await ask(t, tunnel, 'a')
  one.peers.setAddresses(two.id, [])
  const lost: string[] = []
  const user = (name: string) => ({ onFrame: () => undefined, onLost: () => lost.push(name) })
  const to = { taskId: asId<TaskId>('a'), port: 80, client: { address: '10.0.0.1', port: 1 } }
  tunnel.open(to, user('tcp'))
  tunnel.openFlow(to, user('udp'))
  one.clock.advance(70_000)
  t.strictSame(lost, ['udp'])
  t.equal(one.mesh.dialer.tunnelTo?.(two.id), undefined)
  await ask(t, tunnel, 'b')
  one.clock.advance(2_000)
  t.equal(one.mesh.dialer.tunnelTo?.(two.id), tunnel, 'it is used again when the peer responds')
  one.clock.advance(192_000)
  t.strictSame(lost, ['udp', 'tcp'])
})

t.test('a node that is removed during the handshake gets no connection', async (t) => {
  const cluster = makeClusterKeys()
  const [one, two] = [
    await startNode(t, cluster, { number: 1 }),
    await startNode(t, cluster, { number: 2 }),
  ]
  one.peers.setAddresses(two.id, [two.address])
  const connection = await one.peers.dialPorts(two.id)
  cluster.removed.add(two.id)
  one.tunnels.recheck()
  one.tunnels.adopt(connection)
  t.equal(one.mesh.dialer.tunnelTo?.(two.id), undefined)
})

t.test(
  'after a key change, existing clients may finish and new clients use a new connection',
  async (t) => {
    const cluster = makeClusterKeys()
    const [one, two] = [
      await startNode(t, cluster, { number: 1 }),
      await startNode(t, cluster, { number: 2 }),
    ]
    one.peers.setAddresses(two.id, [two.address])
    const first = await tunnelTo(one, two)
    const firstOfTwo = await tunnelTo(two, one)
    one.superseded.add(two.id)
    cluster.removed.add(two.id)
    one.tunnels.recheck()
    cluster.removed.delete(two.id)
    t.ok(first.isUsable)
    await waitFor(
      { what: 'new tunnel for the node that has rotated', timeoutMs: 20_000 },
      async () => (await tunnelTo(two, one)) !== firstOfTwo,
    )
    t.not(await tunnelTo(one, two), first)
    for (let second = 0; second < 70; second += 2) {
      one.clock.advance(2_000)
      await new Promise((resolve) => setImmediate(resolve))
    }
    t.notOk(first.isUsable, 'the old connection is closed after a minute')
  },
)

t.test('only a few connections from one node are kept, however many it dials', async (t) => {
  const cluster = makeClusterKeys()
  const [one, two] = [
    await startNode(t, cluster, { number: 1 }),
    await startNode(t, cluster, { number: 2 }),
  ]
  one.peers.setAddresses(two.id, [two.address])
  const sockets: Socket[] = []
  for (let count = 0; count < 20; count++) {
    const { socket } = await one.peers.dialPorts(two.id)
    sockets.push(socket.resume())
  }
  t.teardown(() => sockets.map((socket) => socket.destroy()))
  const open = (): number => sockets.filter(({ destroyed }) => !destroyed).length
  await waitFor({ what: 'few connections', timeoutMs: 20_000 }, () => open() <= 6)
  t.ok(open() > 0)
})
