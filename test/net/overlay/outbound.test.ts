// Sends frames through both sides of the data plane over a real loopback socket. The receiver must
// write the same bytes to its TAP device, which is a file in these tests.

import { closeSync, mkdtempSync, openSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { present } from '../../../core/base/assert.ts'
import type { NetworkId } from '../../../core/base/id.ts'
import { encodeDualStackAddress } from '../../../net/linux/sockets/socket-address.ts'
import { UdpSocket } from '../../../net/linux/sockets/udp.ts'
import { Memory } from '../../../net/native/memory.ts'
import { gsoType } from '../../../net/overlay/gso-frame.ts'
import { Inbound } from '../../../net/overlay/inbound.ts'
import { AttachedNetwork } from '../../../net/overlay/network.ts'
import { Outbound } from '../../../net/overlay/outbound.ts'
import { OverlayPeer } from '../../../net/overlay/peer.ts'
import { SendBatch } from '../../../net/overlay/send-batch.ts'
import { OverlaySession } from '../../../net/overlay/session.ts'
import { waitFor } from '../../support/wait.ts'
import { frame, ip4Packet } from './frames.ts'

const host = '127.0.0.1'
const macs = { to: '02:42:0a:00:01:09', from: '02:42:0a:00:01:05' }
const [keyForth, keyBack] = [new Uint8Array(32).fill(1), new Uint8Array(32).fill(2)]
const vnetBytes = 10

/**
 * Builds a TCP frame from 10.0.1.5 to 10.0.1.9 with a vnet header. If `gsoSize` is given, it is a
 * GSO frame.
 */
function tcpFrame(length: number, gsoSize?: number): Uint8Array {
  const payload = Array.from({ length: length - 54 }, (_, index) => index & 255)
  const tcp = [
    ...[0x1f, 0x90, 0x1f, 0x91, 0, 0, 0, 9, 0, 0, 0, 1],
    ...[0x50, 0x10, 16, 0, 0, 0, 0, 0],
  ]
  const packet = [...ip4Packet('10.0.1.5', '10.0.1.9', [...tcp, ...payload])]
  packet[9] = 6
  const bytes = new Uint8Array(vnetBytes + length)
  bytes.set(frame({ ...macs, payload: packet }), vnetBytes)
  if (gsoSize === undefined) return bytes
  const view = new DataView(bytes.buffer)
  view.setUint8(0, 1)
  view.setUint8(1, gsoType.tcp4)
  view.setUint16(4, gsoSize, true)
  view.setUint16(6, 34, true)
  view.setUint16(8, 16, true)
  return bytes
}

interface Nodes {
  readonly peer: OverlayPeer
  readonly outbound: Outbound
  /** Sends a frame, and returns false if it was dropped. */
  readonly send: (bytes: Uint8Array) => boolean
  /** Returns the bytes written to the receiver's TAP device. */
  readonly received: () => Buffer
}

function openNodes(t: Test): Nodes {
  const directory = mkdtempSync(join(tmpdir(), 'skep-outbound-'))
  const tap = openSync(join(directory, 'tap'), 'w')
  t.teardown(() => {
    closeSync(tap)
    rmSync(directory, { recursive: true })
  })
  const [near, far] = [makeSide(t, true), makeSide(t, false)]
  const [nearNetwork, farNetwork] = [makeNetwork(-1), makeNetwork(tap)]
  farNetwork.table.set({ mac: macs.to, addresses: ['10.0.1.9'], owner: 0 })
  farNetwork.table.set({ mac: macs.from, addresses: ['10.0.1.5'], owner: 1 })
  const batch = new SendBatch({ ...near, onFault: (fault) => t.fail(fault) })
  const outbound = new Outbound({ memory: near.memory, batch, onBulk: () => undefined })
  const address = encodeDualStackAddress(4, { host, port: far.socket.port })
  near.memory.bytes.set(present(address, 'loopback'), near.peer.addressAt)
  near.peer.path = { type: 'udp', addressAt: near.peer.addressAt, stride: near.peer.stride }
  const frameAt = near.memory.take(70_000) + 64
  const nothing = (): undefined => undefined
  const inbound = new Inbound({
    memory: far.memory,
    drops: {},
    networks: new Map([[farNetwork.vni, farNetwork]]),
    sessions: new Map([[far.session.localIndex, far]]),
    onAuthenticated: nothing,
    onPing: nothing,
    onPong: nothing,
    onBye: () => undefined,
    onRelay: nothing,
    onHandshake: () => false,
  })
  return {
    peer: near.peer,
    outbound,
    send: (bytes) => {
      near.memory.bytes.set(bytes, frameAt - vnetBytes)
      const length = bytes.length - vnetBytes
      const isSent = outbound.sendFrame(near.peer, { network: nearNetwork, at: frameAt, length })
      outbound.flush()
      return isSent
    },
    received: () => {
      takeAll(far.socket, (at, length, addressAt) => {
        const origin = { type: 'udp', addressAt } as const
        inbound.take({ memory: far.memory, at, length, origin })
      })
      inbound.flush()
      return readFileSync(join(directory, 'tap'))
    },
  }
}

function makeNetwork(fd: number): AttachedNetwork {
  const tap = { fd, name: 'tap' }
  return new AttachedNetwork({ id: 'n' as NetworkId, vni: 7, tap, mtu: 1_380, guarded: [] })
}

function makeSide(
  t: Test,
  isNear: boolean,
): { memory: Memory; socket: UdpSocket; peer: OverlayPeer; session: OverlaySession } {
  const memory = new Memory(4 * 1024 * 1024)
  const socket = new UdpSocket({ memory, host, port: 0, sendBytesMax: 1024 * 1024 })
  const peer = new OverlayPeer({ index: 1, id: 'other', addressAt: memory.take(32) })
  const [sendKey, receiveKey] = isNear ? [keyForth, keyBack] : [keyBack, keyForth]
  const session = new OverlaySession(
    {
      localIndex: 3,
      remoteIndex: 3,
      sendKey,
      receiveKey,
      cipher: 'chacha20-poly1305',
      isInitiator: isNear,
    },
    { memory, nonceAt: memory.take(16), nowMs: 0 },
  )
  peer.current = session
  t.teardown(() => {
    socket.close()
    session.free()
  })
  return { memory, socket, peer, session }
}

function takeAll(
  socket: UdpSocket,
  onDatagram: (at: number, length: number, addressAt: number) => void,
): void {
  for (let count = socket.receive(); count > 0; count = socket.receive()) {
    for (let index = 0; index < count; index++) {
      const end = socket.received.bufferAt(index) + socket.received.lengthOf(index)
      const bytes = socket.received.pieceBytesOf(index)
      for (let at = socket.received.bufferAt(index); at < end; at += bytes) {
        onDatagram(at, Math.min(bytes, end - at), socket.received.addressAt(index))
      }
    }
  }
}

const table = [
  { name: 'a short frame', given: tcpFrame(60) },
  { name: 'a frame that needs two datagrams', given: tcpFrame(1_394) },
  { name: 'a jumbo frame', given: tcpFrame(9_014) },
  { name: 'a GSO frame, in slices', given: tcpFrame(60_000, 1_326) },
]

for (const { name, given } of table) {
  t.test(`${name} arrives as it was sent`, async (t) => {
    const { peer, received, send } = openNodes(t)
    t.ok(send(given))
    await waitFor({ what: 'the frame', timeoutMs: 30_000, everyMs: 1 }, () => {
      return received().length >= given.length
    })
    t.ok(received().equals(given))
    t.match(peer.tally, { sentPackets: 1, sentBytes: given.length - vnetBytes })
  })
}

t.test('a frame that cannot be sent is dropped and counted', async (t) => {
  const { peer, send } = openNodes(t)
  t.notOk(send(tcpFrame(30_000)), 'a frame that exceeds a group and is not GSO is dropped')
  peer.current = undefined
  t.notOk(send(tcpFrame(60)))
  t.same(peer.tally.dropped, { 'too-long': 1, 'no-session': 1 })
})

t.test('the last frame of a TCP connection is sent when a lost path returns', async (t) => {
  const { peer, outbound, send, received } = openNodes(t)
  const { path } = peer
  const sendAfterDropout = (frames: readonly Uint8Array[], dropoutMs: number): void => {
    peer.path = undefined
    for (const each of frames) t.notOk(send(each))
    outbound.sendHeld()
    outbound.nowMs += dropoutMs
    peer.path = path
    outbound.sendHeld()
    outbound.flush()
  }
  const udp = tcpFrame(300)
  udp[vnetBytes + 23] = 17
  sendAfterDropout([tcpFrame(400)], 120_000)
  sendAfterDropout([tcpFrame(100), tcpFrame(200), udp], 60_000)
  await waitFor({ what: 'the frame', timeoutMs: 20_000 }, () => received().length > 0)
  t.same([...received()], [...tcpFrame(200)])
})
