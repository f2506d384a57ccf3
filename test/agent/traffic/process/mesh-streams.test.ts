// Tests the mesh's streams: written data arrives completely, client addresses from other nodes are
// validated, and clients of a missing task are rejected.

import { text } from 'node:stream/consumers'
import t from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import type { NodeStreams } from '../../../../agent/peers/node-streams.ts'
import { asDuplex } from '../../../../agent/peers/stream-duplex.ts'
import { meshKinds } from '../../../../agent/traffic/messages.ts'
import { Mesh } from '../../../../agent/traffic/process/mesh.ts'
import { createStreamDialer } from '../../../../agent/traffic/process/mesh-streams.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { asId, type NodeId, type TaskId } from '../../../../core/base/id.ts'
import { BackendPool, type RemoteBackend } from '../../../../net/balance/backend.ts'
import { readClient } from '../../../../net/balance/mesh/mesh-target.ts'
import { openMeshPath } from '../../../support/mesh-path.ts'
import { twoNodes } from '../../../support/mux-pair.ts'
import { waitFor } from '../../../support/wait.ts'

const nothing = new Uint8Array(0)
const nodeId = asId<NodeId>('n'.repeat(25))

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
  const ingress = { carry: async () => refuse(), carryDatagrams: refuse }
  const { streams, connection, served } = await openMeshPath(t, ingress)
  const dialer = createStreamDialer({ streams, clock: { after: () => () => undefined } })
  const to = { taskId: asId<TaskId>('a'), nodeId, port: 53 }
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
  t.equal(connection.openCount(), 0)
})

t.test('both ends of a TCP client wait for the end of a dropout', async (t) => {
  const carry = async (_to: unknown, _client: unknown, onConnected: () => void) => onConnected()
  const { streams, connection, served } = await openMeshPath(t, { carry } as never)
  const to = { taskId: asId<TaskId>('a'), nodeId, port: 80 }
  const client = { address: '10.0.0.9', port: 4_711 }
  const dialer = createStreamDialer({ streams, clock: systemClock })
  const duplex = await dialer.connect(to, { client, timeoutMs: 60_000 })
  t.same([connection.hasLastingStreams, served[0]?.isLasting], [true, true])
  duplex.destroy()
})

t.test('a silent node gets no clients until it answers a ping', async (t) => {
  const { streams } = await openMeshPath(t, {} as never)
  let refusal: CodedError | undefined = new CodedError('unavailable', 'the node is unreachable')
  let [pingCount, nowMs] = [0, 0]
  const open: NodeStreams['open'] = async (_, request) => {
    pingCount++
    if (refusal !== undefined) throw refusal
    return streams.open(nodeId, request)
  }
  const clock = { ...systemClock, steadyMs: () => nowMs }
  const tunnels = { tunnelTo: () => undefined }
  const { silentNodes } = new Mesh({ tunnels, streams: { open }, want: () => false, clock }).dialer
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

t.test('clients keep waiting for a tunnel that has only just been lost', async (t) => {
  let nowMs = 0
  const clock = { steadyMs: () => nowMs, after: () => () => undefined }
  const mesh = new Mesh({ tunnels: { tunnelTo: () => undefined }, want: () => true, clock })
  const waitsAfterFailure = (): boolean => {
    mesh.dialer.tunnelTo(nodeId)
    mesh.noteNoTunnel(nodeId, true)
    mesh.dialer.tunnelTo(nodeId)
    return mesh.dialer.awaitTunnel(nodeId, 1_000, () => undefined)
  }
  t.equal(waitsAfterFailure(), false, 'the node has never had a tunnel')
  mesh.noteTunnel(nodeId)
  const waits = [60_000, 64_000, 65_000].map((atMs) => {
    nowMs = atMs
    return waitsAfterFailure()
  })
  t.same(waits, [true, true, false])
})
