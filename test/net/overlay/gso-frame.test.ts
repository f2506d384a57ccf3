// Tests how GSO frames are sliced, and how the headers of partial frames are patched.

import t from 'tap'
import { below, numberedRandom } from '../../../core/base/random.ts'
import { foldSum, sumWords } from '../../../net/overlay/ethernet.ts'
import { gsoType, patchHeaders, readGsoShape, sliceLength } from '../../../net/overlay/gso-frame.ts'
import { frame, ip4Packet, ip6Packet, viewOf } from './frames.ts'

const macs = { to: '02:42:0a:00:01:09', from: '02:42:0a:00:01:05' }
const gsoSize = 1_000
const tcp = (flags: number): readonly number[] => [
  ...[0x1f, 0x90, 0x1f, 0x91, 0xff, 0xff, 0xff, 0x00, 0, 0, 0, 1],
  ...[0x50, flags, 0x10, 0, 0, 0, 0, 0],
]
const payload = (bytes: number): readonly number[] => Array<number>(bytes).fill(0x55)

interface Case {
  readonly type: number
  readonly start: number
  readonly bytes: Uint8Array
}

function tcp4(bytes: number, flags = 0x98): Case {
  const packet = [...ip4Packet('10.0.1.5', '10.0.1.9', [...tcp(flags), ...payload(bytes)])]
  packet[9] = 6
  return { type: gsoType.tcp4, start: 34, bytes: frame({ ...macs, payload: packet }) }
}

function tcp6(bytes: number): Case {
  const rest = [...tcp(0x10), ...payload(bytes)]
  const packet = [...ip6Packet('fd01::5', 'fd01::9', { next: 6, rest })]
  return { type: gsoType.tcp6, start: 54, bytes: frame({ ...macs, type: 0x86dd, payload: packet }) }
}

function udp4(bytes: number): Case {
  const rest = [0x1f, 0x90, 0x1f, 0x91, 0, 0, 0, 0, ...payload(bytes)]
  const packet = ip4Packet('10.0.1.5', '10.0.1.9', rest)
  return { type: gsoType.udp, start: 34, bytes: frame({ ...macs, payload: packet }) }
}

/** Returns a buffer with a vnet header followed by the frame. */
function memoryOf({ type, start, bytes }: Case): DataView {
  const memory = new Uint8Array(10 + bytes.length)
  memory.set(bytes, 10)
  const view = viewOf(memory)
  memory[0] = 1
  memory[1] = type
  view.setUint16(4, gsoSize, true)
  view.setUint16(6, start, true)
  view.setUint16(8, type === gsoType.udp ? 6 : 16, true)
  return view
}

const shapes = [
  { name: 'TCP over IPv4', given: tcp4(5_000), want: { headerLength: 54, gsoSize, isTcp: true } },
  { name: 'TCP over IPv6', given: tcp6(100), want: { headerLength: 74, gsoSize, isTcp: true } },
  { name: 'UDP', given: udp4(5_000), want: { headerLength: 42, gsoSize, isTcp: false } },
  { name: 'an ordinary frame', given: { ...tcp4(500), type: gsoType.none }, want: undefined },
  { name: 'an unsupported GSO type', given: { ...tcp4(500), type: 3 }, want: undefined },
  { name: 'a header beyond its end', given: { ...tcp4(0), start: 60 }, want: undefined },
  { name: 'an invalid header offset', given: { ...tcp4(0), start: 3 }, want: undefined },
]

for (const { name, given, want } of shapes) {
  t.test(`the shape of ${name}`, async (t) => {
    t.same(readGsoShape(memoryOf(given), 0, given.bytes.length), want)
  })
}

t.test(
  'TCP slices fill the available space, and UDP slices end at packet boundaries',
  async (t) => {
    const random = numberedRandom(5)
    for (let turn = 0; turn < 5_000; turn++) {
      const shape = {
        headerLength: 54,
        gsoSize: 1 + below(random, 2_000),
        isTcp: below(random, 2) === 0,
      }
      const total = 55 + below(random, 65_000)
      const room = shape.headerLength + shape.gsoSize + below(random, 24_000)
      let offset = 0
      let slices = 0
      while (offset < total) {
        const length = sliceLength({ shape, offset, total, room })
        const isLast = offset + length === total
        const behind = offset === 0 ? length - 54 : length
        const isCutWell = shape.isTcp ? length === room : behind % shape.gsoSize === 0
        if (length <= 0 || length > room || !(isLast || isCutWell) || slices++ > 70_000) {
          t.fail(JSON.stringify({ shape, total, room, offset, length }))
          return
        }
        offset += length
      }
    }
    t.pass()
  },
)

/**
 * Reports whether the checksum field holds the pseudo-header sum, to which the kernel adds the
 * payload.
 */
function isTransportSumGood(
  view: DataView,
  shape: { headerLength: number },
  start: number,
): boolean {
  const isIp4 = view.getUint16(10 + 12) === 0x0800
  const at = 10 + start
  const bytes = isIp4 ? view.getUint16(24 + 2) - 20 : view.getUint16(24 + 4)
  const protocol = isIp4 ? view.getUint8(24 + 9) : view.getUint8(24 + 6)
  const addresses = isIp4 ? { at: 24 + 12, length: 8 } : { at: 24 + 8, length: 32 }
  const pseudo = foldSum(sumWords(view, { ...addresses, start: protocol + bytes }))
  void shape
  return view.getUint16(at + (protocol === 6 ? 16 : 6)) === pseudo
}

const parts = [
  {
    name: 'the beginning',
    part: { from: 0, to: 2_000, total: 5_000 },
    flags: 0x90,
    id: 1,
    sequence: 0xffff_ff00,
  },
  {
    name: 'the middle, past the end of sequence numbers',
    part: { from: 2_000, to: 4_000, total: 5_000 },
    flags: 0x10,
    id: 3,
    sequence: 0x6d0,
  },
  {
    name: 'the end',
    part: { from: 4_000, to: 5_000, total: 5_000 },
    flags: 0x18,
    id: 5,
    sequence: 0xea0,
  },
]

for (const { name, part, flags, id, sequence } of parts) {
  t.test(`patched: ${name}`, async (t) => {
    const given = tcp4(5_000, 0x98)
    const view = memoryOf(given)
    const shape = readGsoShape(view, 0, given.bytes.length)
    if (shape === undefined) {
      t.fail('no shape')
      return
    }
    patchHeaders(view, 0, part, shape)
    const bytes = part.to - part.from
    t.equal(view.getUint16(24 + 2), 40 + bytes, 'total length')
    t.equal(view.getUint16(24 + 4), id, 'IP id')
    t.equal(foldSum(sumWords(view, { at: 24, length: 20, start: 0 })), 0xffff, 'IP checksum')
    t.equal(view.getUint32(44 + 4), sequence, 'sequence number')
    t.equal(view.getUint8(44 + 13), flags, 'flags')
    t.ok(isTransportSumGood(view, shape, 34), 'TCP checksum')
    t.equal(view.getUint8(1), bytes > gsoSize ? gsoType.tcp4 : gsoType.none, 'kind')
  })
}

t.test('patched: IPv6 and UDP lengths and sums', async (t) => {
  for (const given of [tcp6(100), udp4(5_000)]) {
    const view = memoryOf(given)
    const shape = readGsoShape(view, 0, given.bytes.length)
    if (shape === undefined) {
      t.fail('no shape')
      return
    }
    patchHeaders(view, 0, { from: 50, to: 90, total: 100 }, shape)
    t.ok(isTransportSumGood(view, shape, given.start))
  }
})
