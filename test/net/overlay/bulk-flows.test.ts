// Tests which frames are classified as belonging to a bulk flow.

import t from 'tap'
import { BulkFlows, bulkBytes, countMs } from '../../../net/overlay/bulk-flows.ts'

interface Packet {
  readonly version?: 4 | 6
  readonly protocol?: number
  readonly port?: number
  readonly length?: number
}

/** Builds an Ethernet frame with only the header fields that identify its flow. */
function frame({ version = 4, protocol = 6, port = 80, length = 100 }: Packet): {
  readonly view: DataView
  readonly at: number
  readonly length: number
} {
  const at = 10
  const view = new DataView(new ArrayBuffer(at + Math.max(length, 128)))
  view.setUint16(at + 12, version === 4 ? 0x0800 : 0x86dd)
  view.setUint8(at + 14, version === 4 ? 0x45 : 0x60)
  view.setUint8(at + (version === 4 ? 23 : 20), protocol)
  view.setUint16(at + (version === 4 ? 34 : 54), port)
  return { view, at, length }
}

interface Step extends Packet {
  readonly atMs?: number
}

const much: Step = { length: bulkBytes }
const little: Step = { length: 100 }
const later = (packet: Step, atMs: number): Step => ({ ...packet, atMs })

/** Each row checks the classification of its last frame. */
const table: readonly { name: string; frames: readonly Step[]; want: boolean }[] = [
  { name: 'a small frame', frames: [little], want: false },
  { name: 'a large frame', frames: [much], want: true },
  { name: 'many small frames', frames: Array(bulkBytes / 64).fill({ length: 64 }), want: true },
  {
    name: 'many bytes at a low rate',
    frames: [0, 1, 2, 3].map((n) => later({ length: bulkBytes / 2 }, n * countMs)),
    want: false,
  },
  { name: 'a small frame after a large frame', frames: [much, little], want: true },
  {
    name: 'a small frame in the next interval',
    frames: [much, later(little, countMs)],
    want: true,
  },
  {
    name: 'a frame of a flow that has become quiet',
    frames: [much, later(little, countMs), later(little, 2 * countMs)],
    want: false,
  },
  { name: 'a frame after a pause', frames: [much, later(little, 2 * countMs)], want: false },
  { name: 'another flow', frames: [much, { port: 81 }], want: false },
  { name: 'over IPv6', frames: [{ ...much, version: 6 }, { version: 6 }], want: true },
  { name: 'datagrams', frames: [{ ...much, protocol: 17 }], want: false },
]

for (const { name, frames, want } of table) {
  t.test(`${name}: ${want ? 'bulk' : 'not bulk'}`, async (t) => {
    const flows = new BulkFlows()
    const answers = frames.map((packet) => flows.isBulk(frame(packet), 1_000 + (packet.atMs ?? 0)))
    t.equal(answers.at(-1), want)
  })
}
