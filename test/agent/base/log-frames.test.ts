// Tests the encoding and decoding of Docker's multiplexed stream.

import t from 'tap'
import { encodeFrame, FrameDecoder } from '../../../agent/base/log-frames.ts'

const text = (bytes: Uint8Array): string => Buffer.from(bytes).toString()

t.test('frames are decoded correctly regardless of chunk boundaries', async (t) => {
  const bytes = Buffer.concat([
    encodeFrame('stdout', Buffer.from('time '), Buffer.from('one\n')),
    encodeFrame('stderr'),
    encodeFrame('system', Buffer.from('broken')),
  ])
  t.equal(bytes.toString('hex', 0, 8), '0100000000000009')
  for (const size of [1, 7, 8, 9, bytes.length]) {
    const decoder = new FrameDecoder()
    const frames: string[] = []
    for (let at = 0; at < bytes.length; at += size) {
      for (const frame of decoder.push(bytes.subarray(at, at + size))) {
        frames.push(`${frame.stream}: ${text(frame.bytes)}`)
      }
    }
    t.strictSame(frames, ['stdout: time one\n', 'stderr: ', 'system: broken'])
    t.equal(decoder.pendingBytes, 0)
  }
})

t.test('an incomplete frame stays buffered', async (t) => {
  const decoder = new FrameDecoder()
  t.strictSame([...decoder.push(encodeFrame('stdout', Buffer.from('abc')).subarray(0, 10))], [])
  t.equal(decoder.pendingBytes, 10)
})

t.test('an invalid frame header is rejected', async (t) => {
  const wrong = { code: 'damaged-data' }
  t.throws(() => [...new FrameDecoder().push(Buffer.from('HTTP/1.1 200 OK'))], wrong)
  const long = encodeFrame('stdout')
  long.writeUInt32BE(2 ** 31, 4)
  t.throws(() => [...new FrameDecoder().push(long)], wrong)
})
