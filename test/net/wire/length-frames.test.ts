// Tests parsing frames from arbitrary chunks, and rejecting oversized frames.

import t from 'tap'
import { below, numberedRandom } from '../../../core/base/random.ts'
import { createFrameParser, encodeFrame, FrameWriter } from '../../../net/wire/length-frames.ts'

function hex(value: Uint8Array): string {
  return Buffer.from(value).toString('hex')
}

t.test('frames are parsed completely for every chunk size', async (t) => {
  const random = numberedRandom(5)
  const payloads = [0, 1, 3, 100, 5_000, 70_000].map((size) =>
    new Uint8Array(size).fill(size % 251),
  )
  const stream = Buffer.concat(payloads.map(encodeFrame))
  for (let round = 0; round < 50; round++) {
    const parser = createFrameParser(70_000)
    const got: Uint8Array[] = []
    const step = [1, 7, 1_000, 100_000][round % 4] ?? 1
    for (let at = 0; at < stream.length; ) {
      const count = 1 + below(random, step)
      got.push(...parser.push(stream.subarray(at, at + count)).map((frame) => frame.slice()))
      at += count
    }
    t.ok(
      got.length === payloads.length &&
        got.every((frame, at) => hex(frame) === hex(payloads[at] ?? frame)),
    )
    t.equal(parser.heldBytes(), 0)
  }
})

t.test(
  'an oversized frame is rejected permanently, and a large length allocates little',
  async (t) => {
    const parser = createFrameParser(1_000)
    t.throws(() => parser.push(Uint8Array.of(0, 0, 3, 0xe9)), {
      code: 'too-large',
      message: /1001 bytes, at most 1000/,
    })
    t.throws(() => parser.push(new Uint8Array(4)), { code: 'too-large' })
    const before = process.memoryUsage().arrayBuffers
    const many = Array.from({ length: 200 }, () => createFrameParser(64 * 1024 * 1024))
    for (const each of many) each.push(Uint8Array.of(4, 0, 0, 0, 1))
    const grown = process.memoryUsage().arrayBuffers - before
    t.ok(grown < 200 * 64 * 1024, `${grown} bytes for 200 announcements of 64 MiB`)
  },
)

t.test('a writer returns the frames added since the last take', async (t) => {
  const writer = new FrameWriter()
  for (const sizes of [[3, 0, 70_000, 1], [], [5]]) {
    const payloads = sizes.map((size) => new Uint8Array(size).fill(size))
    for (const payload of payloads) writer.add(payload)
    t.ok(Buffer.concat(payloads.map(encodeFrame)).equals(writer.take()), sizes.join())
  }
})
