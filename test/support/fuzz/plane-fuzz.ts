// Fuzzes the inbound side of the data plane with forged, replayed, truncated, oversized and
// misdirected datagrams, mixed with valid ones. A frame that the peer did not encrypt must never be
// delivered, a valid frame must be delivered once, and the plane must still work afterwards.

import { openSync } from 'node:fs'
import type { NetworkId } from '../../../core/base/id.ts'
import { below, numberedRandom, type Random } from '../../../core/base/random.ts'
import { Memory } from '../../../net/native/memory.ts'
import { Inbound, type OpenedDatagram, type Origin } from '../../../net/overlay/inbound.ts'
import { AttachedNetwork } from '../../../net/overlay/network.ts'
import { OverlayPeer } from '../../../net/overlay/peer.ts'
import { OverlaySession } from '../../../net/overlay/session.ts'
import {
  frameHeadBytes,
  groupBytesMax,
  groupKind,
  groupTagBytes,
  headerBytes,
  sliceHeadBytes,
  writeKind,
} from '../../../net/overlay/wire.ts'

const vni = 4_096
const own = '02:42:0a:00:01:05'
const far = '02:42:0a:00:01:09'
const strange = '02:42:0a:00:01:0a'

interface Bench {
  readonly random: Random
  readonly memory: Memory
  readonly inbound: Inbound
  readonly network: AttachedNetwork
  readonly peer: OverlayPeer
  readonly sender: OverlaySession
  readonly datagramAt: number
  readonly plainAt: number
  readonly sealedAt: number
  readonly counts: { handshakes: number; pings: number; relayed: number }
}

/**
 * Runs the given number of rounds for one seed. On a failure, throws an error that names the seed.
 */
export function fuzzPlane(seed: number, rounds: number): { delivered: number; refused: number } {
  const bench = openBench(seed)
  let delivered = 0
  let refused = 0
  for (let round = 0; round < rounds; round++) {
    const datagrams = makeGroup(bench)
    const isGood = datagrams.isGood
    const before = bench.network.tally.receivedPackets
    const kind = below(bench.random, 8)
    const sent = kind < 3 ? datagrams.pieces : spoil(bench, datagrams.pieces, kind)
    for (const bytes of sent) take(bench, bytes)
    if (below(bench.random, 4) === 0) for (const bytes of datagrams.pieces) take(bench, bytes)
    bench.inbound.flush()
    const got = bench.network.tally.receivedPackets - before
    const isWhole = datagrams.pieces.every((piece) => sent.includes(piece))
    if (got > 1 || (got === 1 && !isGood) || (kind < 3 && isGood && isWhole && got !== 1)) {
      throw new Error(
        `seed ${seed}, round ${round}: ${got} frames of a group, good: ${isGood}, kind ${kind}`,
      )
    }
    delivered += got
    refused += 1 - got
  }
  // Large groups must still be delivered, which shows that no reassembly slot has leaked.
  for (let index = 0; index < 100; index++) {
    const { pieces } = sealGroup(bench, frameOf(bench, { length: 9_000, source: far }), 1_000)
    const before = bench.network.tally.receivedPackets
    for (const bytes of pieces) take(bench, bytes)
    bench.inbound.flush()
    if (bench.network.tally.receivedPackets !== before + 1) {
      throw new Error(`seed ${seed}: a valid group is no longer delivered`)
    }
  }
  bench.sender.free()
  return { delivered, refused }
}

function openBench(seed: number): Bench {
  const random = numberedRandom(seed)
  const memory = new Memory(4 * 1024 * 1024)
  const tap = { fd: openSync('/dev/null', 'w'), name: 'null' }
  const network = new AttachedNetwork({
    id: 'n' as NetworkId,
    vni,
    tap,
    mtu: 1_380,
    guarded: ['10.0.1.1'],
  })
  network.table.set({ mac: own, addresses: ['10.0.1.5'], owner: 0 })
  network.table.set({ mac: far, addresses: ['10.0.1.9'], owner: 1 })
  network.table.set({ mac: strange, addresses: ['10.0.1.10'], owner: 2 })
  const peer = new OverlayPeer({ index: 1, id: 'far', addressAt: memory.take(32) })
  const nonceAt = memory.take(16)
  const key = (): Uint8Array => Uint8Array.from({ length: 32 }, () => below(random, 256))
  const [forth, back] = [key(), key()]
  const cipher = below(random, 2) === 0 ? 'aes-256-gcm' : 'chacha20-poly1305'
  const place = { memory, nonceAt, nowMs: 0 }
  const sender = new OverlaySession(
    { localIndex: 1, remoteIndex: 77, sendKey: forth, receiveKey: back, cipher, isInitiator: true },
    place,
  )
  const receiver = new OverlaySession(
    {
      localIndex: 77,
      remoteIndex: 1,
      sendKey: back,
      receiveKey: forth,
      cipher,
      isInitiator: false,
    },
    place,
  )
  const counts = { handshakes: 0, pings: 0, relayed: 0 }
  const inbound = new Inbound({
    memory,
    drops: {},
    sessions: new Map([[77, { session: receiver, peer }]]),
    networks: new Map([[vni, network]]),
    onAuthenticated: () => {},
    onPing: () => void counts.pings++,
    onPong: () => void counts.pings++,
    onBye: () => undefined,
    onRelay: (_from: OverlayPeer, _tag: number, _opened: OpenedDatagram) => void counts.relayed++,
    onHandshake: () => {
      counts.handshakes++
      return true
    },
  })
  const datagramAt = memory.take(70_000)
  const plainAt = memory.take(70_000)
  const sealedAt = memory.take(70_000)
  return { random, memory, inbound, network, peer, sender, datagramAt, plainAt, sealedAt, counts }
}

function take({ inbound, memory, datagramAt, peer }: Bench, bytes: Uint8Array): void {
  const origin: Origin = { type: 'udp', addressAt: peer.addressAt }
  memory.bytes.set(bytes, datagramAt)
  inbound.take({ memory, at: datagramAt, length: bytes.length, origin })
}

interface Group {
  readonly pieces: readonly Uint8Array[]
  /** Whether the frame in the group may be delivered. */
  readonly isGood: boolean
}

/** Returns a correctly encrypted group whose content is either valid or has one defect. */
function makeGroup(bench: Bench): Group {
  const { random, memory, plainAt } = bench
  const stride = 200 + below(random, 1_300)
  const length = 60 + below(random, Math.min(16 * stride, groupBytesMax) - 200)
  const what = below(random, 8)
  if (what < 4)
    return { ...sealGroup(bench, frameOf(bench, { length, source: far }), stride), isGood: true }
  if (what === 4) return sealGroup(bench, frameOf(bench, { length, source: strange }), stride)
  const size = frameOf(bench, { length, source: far })
  if (what === 5) {
    // The group names an unknown network, or has an invalid kind.
    const kind = below(random, 2) === 0 ? groupKind.frame : below(random, 256)
    writeKind(memory.view, plainAt, { kind, vni: below(random, 2 ** 24) })
    const isSlice = kind === groupKind.slice || kind === groupKind.relay
    return sealGroup(bench, isSlice ? 20 : size, stride)
  }
  if (what === 6) {
    writeKind(memory.view, plainAt, { kind: groupKind.slice, vni })
    for (let at = 4; at < sliceHeadBytes + 60; at++) memory.bytes[plainAt + at] = below(random, 256)
    return sealGroup(bench, size, stride)
  }
  return sealGroup(bench, below(random, frameHeadBytes + 14), stride)
}

/** Writes a frame with its header, and returns the number of bytes. */
function frameOf(
  bench: Bench,
  frame: { readonly length: number; readonly source: string },
): number {
  const { memory, plainAt, random } = bench
  const { view } = memory
  writeKind(view, plainAt, { kind: groupKind.frame, vni })
  memory.bytes.fill(0, plainAt + 4, plainAt + frameHeadBytes)
  const at = plainAt + frameHeadBytes
  for (const [index, mac] of [own, frame.source].entries()) {
    for (const [offset, text] of mac.split(':').entries()) {
      memory.bytes[at + index * 6 + offset] = Number.parseInt(text, 16)
    }
  }
  view.setUint16(at + 12, 0x0800)
  view.setUint8(at + 14, 0x45)
  view.setUint32(at + 26, frame.source === far ? 0x0a00_0109 : 0x0a00_010a)
  view.setUint32(at + 30, 0x0a00_0105)
  view.setUint8(at + 34 + below(random, frame.length - 34), below(random, 256))
  return frameHeadBytes + frame.length
}

function sealGroup(bench: Bench, length: number, stride: number): Group {
  const { memory, plainAt, sealedAt, sender } = bench
  const total = length + groupTagBytes
  const count = Math.ceil(total / stride)
  sender.begin(sealedAt, { count, stride: count === 1 ? 0 : stride })
  const to = sealedAt + headerBytes
  sender.add(memory.locate(to), memory.locate(plainAt), length)
  sender.finish(memory.locate(to + length))
  const header = memory.bytes.slice(sealedAt, sealedAt + headerBytes)
  const pieces = Array.from({ length: count }, (_, index) => {
    const size = count === 1 ? total : Math.min(stride, total - index * stride)
    const piece = new Uint8Array(headerBytes + size)
    piece.set(header)
    piece[1] = (index << 4) | (count - 1)
    piece.set(memory.bytes.subarray(to + index * stride, to + index * stride + size), headerBytes)
    return piece
  })
  return { pieces, isGood: false }
}

/** Corrupts the datagrams in the way that `kind` selects. */
function spoil(bench: Bench, pieces: readonly Uint8Array[], kind: number): readonly Uint8Array[] {
  const { random } = bench
  const victim = below(random, pieces.length)
  const changed = (change: (piece: Uint8Array) => Uint8Array): readonly Uint8Array[] =>
    pieces.map((piece, index) => (index === victim ? change(Uint8Array.from(piece)) : piece))
  if (kind === 3) {
    return changed((piece) => {
      // The low bytes of the counter are not changed. Changing them lets an on-path attacker
      // displace a later group, which is no worse than dropping that group.
      const drawn = below(random, piece.length * 8)
      const bit = drawn >> 3 === 8 || drawn >> 3 === 9 ? drawn + 16 : drawn
      piece[bit >> 3] = (piece[bit >> 3] ?? 0) ^ (1 << (bit & 7))
      return piece
    })
  }
  if (kind === 4) return changed((piece) => piece.slice(0, below(random, piece.length)))
  if (kind === 5) {
    return changed((piece) => {
      const longer = new Uint8Array(piece.length + 1 + below(random, 3_000))
      longer.set(piece)
      return longer
    })
  }
  if (kind === 6) {
    return changed((piece) => Uint8Array.from(piece, () => below(random, 256)))
  }
  // One datagram is dropped, and the others arrive twice, the second time in reverse order.
  const left = pieces.filter((_, index) => index !== victim)
  return [...left, ...left.toReversed()]
}
