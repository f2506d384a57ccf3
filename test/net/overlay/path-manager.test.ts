// Tests the path managers of two nodes over real loopback sockets, without TAP devices. The nodes
// must find a path, and fall back to TCP when datagrams are lost.

import { once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import t, { type Test } from 'tap'
import type { NodeId } from '../../../core/base/id.ts'
import { Epoll } from '../../../net/linux/sockets/epoll.ts'
import { takeDescriptor } from '../../../net/linux/sockets/socket.ts'
import { UdpSocket } from '../../../net/linux/sockets/udp.ts'
import { Memory } from '../../../net/native/memory.ts'
import { Inbound, type Origin } from '../../../net/overlay/inbound.ts'
import { Outbound } from '../../../net/overlay/outbound.ts'
import { PathManager } from '../../../net/overlay/path-manager.ts'
import { OverlayPeer } from '../../../net/overlay/peer.ts'
import { PeerTable, type PeerTableOptions } from '../../../net/overlay/peer-table.ts'
import type { HandshakeRoute, PlaneReport } from '../../../net/overlay/plane-messages.ts'
import { SendBatch } from '../../../net/overlay/send-batch.ts'
import { OverlaySession } from '../../../net/overlay/session.ts'
import { datagramType, handshakeBytes } from '../../../net/overlay/wire.ts'
import { waitFor } from '../../support/wait.ts'

const host = '127.0.0.1'
const [keyOfA, keyOfB] = [new Uint8Array(32).fill(1), new Uint8Array(32).fill(2)]

/**
 * A simulated clock that runs faster than real time, so that the tests do not wait for timeouts.
 */
let nowMs = 1_000_000
const msPerTurn = 20

/** A data plane without networks, which exchanges only pings and handshakes. */
interface Side {
  readonly paths: PathManager
  /** The other node. */
  readonly peer: OverlayPeer
  readonly reports: PlaneReport[]
  readonly tcpPort: number
  readonly socket: UdpSocket
  isDeaf: boolean
  /** The sizes of the datagrams that have arrived. */
  readonly sizes: number[]
  /** Other peers, which never respond. */
  readonly others: OverlayPeer[]
  readonly serve: () => void
}

async function openSide(t: Test, isFirst: boolean): Promise<Side> {
  const memory = new Memory(4 * 1024 * 1024)
  const socket = new UdpSocket({ memory, host, port: 0, sendBytesMax: 65_536 })
  const epoll = new Epoll()
  const reports: PlaneReport[] = []
  const peer = new OverlayPeer({ index: 1, id: isFirst ? 'b' : 'a', addressAt: memory.take(32) })
  peer.isNeighbor = true
  peer.isKept = true
  const others: OverlayPeer[] = []
  const batch = new SendBatch({
    memory,
    socket,
    onFault: (fault, addressAt) => paths.onFault(fault, addressAt),
  })
  const outbound = new Outbound({
    memory,
    batch,
    onBulk: (to) => paths.openBulk(to, nowMs),
  })
  const session = new OverlaySession(
    {
      localIndex: 7,
      remoteIndex: 7,
      cipher: 'aes-256-gcm',
      isInitiator: isFirst,
      ...(isFirst
        ? { sendKey: keyOfA, receiveKey: keyOfB }
        : { sendKey: keyOfB, receiveKey: keyOfA }),
    },
    { memory, nonceAt: memory.take(16), nowMs },
  )
  const paths: PathManager = new PathManager({
    memory,
    socket,
    outbound,
    epoll,
    rekeyMs: 120_000,
    inbound: () => inbound,
    peers: () => [peer, ...others],
    peerOfId: () => undefined,
    report: (report) => void reports.push(report),
    log: () => undefined,
  })
  const inbound: Inbound = new Inbound({
    memory,
    drops: {},
    sessions: new Map([[session.localIndex, { session, peer }]]),
    networks: new Map(),
    onAuthenticated: (group) => paths.onAuthenticated(group, nowMs),
    onPing: (from, origin, ping) => paths.onPing(from, origin, ping),
    onPong: (from, pong) => paths.onPong(from, pong, nowMs),
    onBye: () => undefined,
    onRelay: () => undefined,
    onHandshake: (bytes, origin) => paths.receiveHandshake(bytes, origin),
  })
  peer.current = session
  let isOpen = true
  const server = createServer((connection) => {
    connection.once('data', (head: Buffer) => {
      // The other side's last dial may arrive after this side has been torn down.
      if (!isOpen) return void connection.destroy()
      paths.links.adopt(takeDescriptor(connection), head, nowMs)
    })
  })
  server.listen(0, host)
  await once(server, 'listening')
  const side: Side = {
    paths,
    peer,
    reports,
    socket,
    isDeaf: false,
    sizes: [],
    others,
    tcpPort: (server.address() as AddressInfo).port,
    serve: () => {
      for (let count = socket.receive(); count > 0; count = socket.receive()) {
        for (let index = 0; index < count && !side.isDeaf; index++) {
          const origin: Origin = { type: 'udp', addressAt: socket.received.addressAt(index) }
          const start = socket.received.bufferAt(index)
          const end = start + socket.received.lengthOf(index)
          const bytes = socket.received.pieceBytesOf(index)
          for (let at = start; at < end; at += bytes) {
            side.sizes.push(Math.min(bytes, end - at))
            inbound.take({ memory, at, length: Math.min(bytes, end - at), origin })
          }
        }
      }
      const ready = epoll.wait(0)
      const events = Array.from({ length: ready }, (_, index) => [
        epoll.fdAt(index),
        epoll.eventsAt(index),
      ])
      for (const [fd = 0, happened = 0] of events) paths.links.serve(fd, happened, nowMs)
      if (nowMs >= paths.wakeAtMs) paths.tick(nowMs)
      batch.flush()
      paths.links.flush()
    },
  }
  t.teardown(() => {
    isOpen = false
    server.close()
    paths.forget(peer)
    paths.links.close()
    epoll.close()
    socket.close()
    session.free()
  })
  return side
}

async function openPair(t: Test): Promise<readonly [Side, Side]> {
  const [a, b] = [await openSide(t, true), await openSide(t, false)]
  for (const [side, other] of [
    [a, b],
    [b, a],
  ] as const) {
    side.peer.node = {
      id: side.peer.id as NodeId,
      addresses: [host],
      port: other.socket.port,
      tcpPort: other.tcpPort,
      key: new Uint8Array(32),
      hasAes: true,
      isManager: false,
      isDown: false,
    }
    side.paths.setAddresses(side.peer, nowMs)
  }
  return [a, b]
}

async function serveUntil(
  sides: readonly Side[],
  what: string,
  isSo: () => boolean,
): Promise<void> {
  await waitFor({ what, timeoutMs: 20_000, everyMs: 1 }, () => {
    nowMs += msPerTurn
    for (const side of sides) side.serve()
    return isSo()
  })
}

t.test('two nodes find a UDP path and its MTU', async (t) => {
  const [a, b] = await openPair(t)
  await serveUntil([a, b], 'a path by UDP, both ways', () =>
    [a, b].every(({ peer }) => peer.path?.type === 'udp'),
  )
  // Loopback accepts the largest size that is probed.
  await serveUntil([a, b], 'the path MTU', () => a.peer.pathMtu === 8_950)
  const { address, path } = a.paths.statsOf(a.peer)
  t.match({ address, path }, { address: `${host}:${b.socket.port}`, path: 'udp' })
  t.ok((a.peer.rttMs ?? -1) >= 0)
})

t.test('nodes use TCP while datagrams do not arrive', async (t) => {
  const [a, b] = await openPair(t)
  a.isDeaf = true
  b.isDeaf = true
  await serveUntil([a, b], 'a path by TCP, both ways', () =>
    [a, b].every(({ peer }) => peer.path?.type === 'tcp'),
  )
  a.isDeaf = false
  b.isDeaf = false
  await serveUntil([a, b], 'the way back to UDP', () => a.peer.path?.type === 'udp')
})

t.test('a handshake message reaches the main thread only if it is expected', async (t) => {
  const [a, b] = await openPair(t)
  const message = (type: number, index: number): Uint8Array => {
    const bytes = new Uint8Array(handshakeBytes)
    bytes[0] = type
    new DataView(bytes.buffer).setUint32(4, index, true)
    return bytes
  }
  const received = (side: Side): readonly HandshakeRoute[] =>
    side.reports.flatMap((report) => (report.type === 'handshake' ? [report.route] : []))
  a.paths.sendHandshake(a.peer, { bytes: message(datagramType.hello, 5) }, nowMs)
  await serveUntil([b], 'the hello', () => received(b).length > 0)
  const [route] = received(b)
  t.match(route, { type: 'udp', host, port: a.socket.port })
  if (route === undefined) return
  for (const index of [6, 5]) {
    b.paths.sendHandshake(b.peer, { bytes: message(datagramType.welcome, index), route }, 0)
  }
  await serveUntil([a], 'the answer', () => received(a).length > 0)
  t.equal(received(a).length, 1, 'a response to a hello that was never sent is dropped')
})

/** Opens a path on a metered link. */
async function openMeteredPair(t: Test): Promise<readonly [Side, Side]> {
  const sides = await openPair(t)
  for (const { peer } of sides) peer.node &&= { ...peer.node, isMetered: true }
  await serveUntil(sides, 'a path', () => sides.every(({ peer }) => peer.path?.type === 'udp'))
  return sides
}

/** Returns the sizes of the datagrams that each side receives in this time. */
function pass(sides: readonly Side[], ms: number): readonly (readonly number[])[] {
  for (const endMs = nowMs + ms; nowMs < endMs; nowMs += 100) for (const side of sides) side.serve()
  return sides.map(({ sizes }) => sizes.splice(0))
}

t.test('an idle path on a metered link has one ping within the timeout of a NAT', async (t) => {
  const sides = await openMeteredPair(t)
  const [a] = sides
  pass(sides, 60_000)
  t.same(
    pass(sides, 250_000).map(({ length }) => length),
    [10, 10],
  )
  t.same(a.reports, [], 'the keys are not renewed yet')
  a.peer.usedMs = nowMs
  pass([a], 14_000)
  t.same(silences(a), [true], 'traffic reveals that the peer is dead')
})

t.test('while a manager is pinged, other idle peers get only NAT keepalives', async (t) => {
  const sides = await openMeteredPair(t)
  const [a] = sides
  for (const { others, peer } of sides) {
    const manager = new OverlayPeer({ index: 2, id: 'manager', addressAt: peer.addressAt })
    manager.node = peer.node && { ...peer.node, isManager: true }
    manager.isKept = true
    manager.path = peer.path
    others.push(manager)
  }
  pass(sides, 60_000)
  t.same(pass(sides, 270_000), [Array(10).fill(1), Array(10).fill(1)])
  a.peer.usedMs = nowMs
  pass([a], 5_000)
  t.same(silences(a), [true], 'traffic reveals that the peer is dead')
})

function silences({ reports }: Side): readonly boolean[] {
  return reports.flatMap((report) => (report.type === 'silence' ? [report.isSilent] : []))
}

t.test('a peer is reported when all its paths fail, and when it responds again', async (t) => {
  const [a, b] = await openPair(t)
  await serveUntil([a, b], 'a path', () => a.peer.path !== undefined)
  t.same(silences(a), [])
  const session = a.peer.current
  await serveUntil([a], 'the report of silence', () => silences(a).length === 1)
  // A handshake would install a new session.
  a.peer.current = session
  await serveUntil([a, b], 'the end of the silence', () => silences(a).length === 2)
  t.same(silences(a), [true, false])
})

t.test('a peer that has never responded is silent until it leaves', async (t) => {
  const [a] = await openPair(t)
  a.peer.current = undefined
  await serveUntil([a], 'the report of silence', () => silences(a).length === 1)
  a.paths.forget(a.peer)
  t.same(silences(a), [true, false])
})

t.test('the silence of an unlisted peer ends with its last endpoint', async (t) => {
  const [a] = await openPair(t)
  a.peer.isNeighbor = false
  const networks = new Map([[1, { table: { hasOwner: () => true } }]])
  const options = { memory: new Memory(1024 * 1024), ownId: 'a', networks, paths: () => a.paths }
  const table = new PeerTable(options as unknown as PeerTableOptions)
  a.others.push(table.take('c'))
  table.chooseNeighbors(nowMs)
  await serveUntil([a], 'the report of silence', () => silences(a).length === 1)
  networks.clear()
  table.chooseNeighbors(nowMs)
  t.same(silences(a), [true, false])
})
