// Tests the mesh's streams: written data arrives completely, client addresses from other nodes are
// validated, and clients of a missing task are rejected.

import { text } from 'node:stream/consumers'
import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { createMeshDialer, meshHandlers, meshKinds } from '../../../agent/peers/ingress-mesh.ts'
import { asDuplex } from '../../../agent/peers/stream-duplex.ts'
import { CodedError } from '../../../core/base/error.ts'
import { asId, type NodeId, type TaskId } from '../../../core/base/id.ts'
import { BackendPool, type RemoteBackend } from '../../../net/balance/backend.ts'
import { readClient } from '../../../net/balance/mesh/mesh-target.ts'
import type { MemberPeer } from '../../../net/cluster/connection.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import { twoNodes } from '../../support/mux-pair.ts'
import { waitFor } from '../../support/wait.ts'

const nothing = new Uint8Array(0)

t.test('a response arrives completely after the client has half-closed', async (t) => {
  const answer = 'honey'.repeat(30_000)
  const mux = await twoNodes(t, (stream) => {
    const duplex = asDuplex(stream, nothing)
    duplex.on('end', () => duplex.end(answer)).resume()
  })
  const asker = asDuplex(mux.openStream('ask', null), nothing)
  asker.end('question')
  t.ok((await text(asker)) === answer)
})

t.test('only addresses that a real client can have are accepted', async (t) => {
  t.same(readClient('203.0.113.7', 51_234), { address: '203.0.113.7', port: 51_234 })
  t.same(readClient('fe80::1%eth0', 7), { address: 'fe80::1', port: 7 })
  t.ok(readClient('127.0.0.1', 7), 'a client may be on the node itself')
  for (const address of ['0.0.0.0', '::', '224.0.0.1', '255.255.255.255', 'ff02::1', 'eth0', '']) {
    t.equal(readClient(address, 7), undefined, address)
  }
  t.equal(readClient('203.0.113.7\r\nGET', 7), undefined)
  for (const port of [-1, 65_536, 1.5, Number.NaN]) {
    t.equal(readClient('203.0.113.7', port), undefined, String(port))
  }
})

t.test('a client of a task that no longer exists is rejected without side effects', async (t) => {
  const gone = new CodedError('unavailable', 'task a takes no connections on port 53 here')
  const refuse = (): never => {
    throw gone
  }
  const { streams } = meshHandlers({
    ingress: { carry: async () => refuse(), carryDatagrams: refuse },
    log: () => undefined,
  })
  const served: MuxStream[] = []
  const mux = await twoNodes(t, (stream) => {
    served.push(stream)
    // Reset the stream if the handler throws, as a real connection does.
    streams[stream.kind]?.handle({} as MemberPeer, stream).catch((error) => stream.reset(error))
  })
  const clock = { after: () => () => undefined, steadyMs: () => 0 }
  const open = async (_: NodeId, ask: { kind: string; header: unknown }): Promise<MuxStream> =>
    mux.openStream(ask.kind, ask.header)
  const dialer = createMeshDialer({ streams: { open }, clock })
  const to = { taskId: asId<TaskId>('a'), nodeId: asId<NodeId>('n'), port: 53 }
  const client = { address: '10.0.0.9', port: 4_711 }
  await t.rejects(dialer.connect(to, { client, timeoutMs: 1_000 }), { message: gone.message })
  await new Promise<void>((resolve) => {
    dialer
      .datagrams(to, {
        client,
        onMessage: () => t.fail('no task can have replied'),
        onFailed: resolve,
      })
      .send(Buffer.from('question'))
  })
  t.same(
    served.map(({ kind, signal }) => [kind, signal.aborted]),
    [meshKinds.connect, meshKinds.datagrams].map((kind) => [kind, true]),
  )
  t.equal(mux.openCount(), 0)
})

t.test('both ends of a TCP client wait for the end of a dropout', async (t) => {
  const carry = async (_to: unknown, _client: unknown, onConnected: () => void) => onConnected()
  const { streams } = meshHandlers({ ingress: { carry } as never, log: () => undefined })
  const ends: MuxStream[] = []
  const mux = await twoNodes(t, (stream) => {
    ends.push(stream)
    void streams[stream.kind]?.handle({} as MemberPeer, stream)
  })
  const open = async (_: NodeId, ask: { kind: string; header: unknown }): Promise<MuxStream> =>
    mux.openStream(ask.kind, ask.header)
  const to = { taskId: asId<TaskId>('a'), nodeId: asId<NodeId>('n'), port: 80 }
  const client = { address: '10.0.0.9', port: 4_711 }
  const dialer = createMeshDialer({ streams: { open }, clock: systemClock })
  const duplex = await dialer.connect(to, { client, timeoutMs: 60_000 })
  t.same([mux.hasLastingStreams, ends[0]?.isLasting], [true, true])
  duplex.destroy()
})

t.test('a silent node gets no clients until it answers a ping', async (t) => {
  const { streams } = meshHandlers({ ingress: {} as never, log: () => undefined })
  const mux = await twoNodes(t, (stream) => streams[stream.kind]?.handle({} as MemberPeer, stream))
  let refusal: CodedError | undefined = new CodedError('unavailable', 'the node is unreachable')
  let [pingCount, nowMs] = [0, 0]
  const open = async (_: NodeId, ask: { kind: string; header: unknown }): Promise<MuxStream> => {
    pingCount++
    if (refusal !== undefined) throw refusal
    return mux.openStream(ask.kind, ask.header)
  }
  const clock = { after: systemClock.after, steadyMs: () => nowMs }
  const { silentNodes } = createMeshDialer({ streams: { open }, clock })
  const [dead, alive] = ['dead', 'alive'].map((id) => ({
    taskId: asId<TaskId>(id),
    nodeId: asId<NodeId>(id),
    port: 80,
  })) as [RemoteBackend, RemoteBackend]
  const pool = new BackendPool(silentNodes)
  const picks = (): Set<unknown> =>
    new Set(Array.from({ length: 4 }, () => pool.pick(nowMs, new Set())?.place.taskId))
  const until = (what: string, check: () => boolean) =>
    waitFor({ what, timeoutMs: 10_000, everyMs: 1 }, () => {
      nowMs += 1_000
      return check()
    })

  pool.set([dead])
  silentNodes?.add(dead.nodeId)
  t.same(picks(), new Set(['dead']), 'the only task is still tried')
  pool.set([dead, alive])
  await until('unanswered pings', () => picks().has('dead') || pingCount >= 20)
  t.same(picks(), new Set(['alive']), 'time alone does not bring the node back')
  refusal = undefined
  await until('an answered ping', () => picks().size === 2)

  refusal = new CodedError('permission-denied', 'mesh.ping is not relayed for a worker')
  silentNodes?.add(dead.nodeId)
  t.same(picks(), new Set(['alive']))
  await until('a rejection by an older agent, which counts as a response', () => picks().size === 2)
})
