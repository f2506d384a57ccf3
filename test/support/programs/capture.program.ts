// Captures every frame on the devices of the network namespace in which it runs. It counts all
// frames, and the frames that contain each given word in clear text. On SIGTERM, it prints the
// counts as one line of JSON and exits.
//
//   node capture.program.ts WORD...

import { checked, libc } from '../../../net/native/ffi.ts'

const AF_PACKET = 17
const SOCK_RAW = 3
const SOCK_NONBLOCK = 0o4000
/** htons(ETH_P_ALL). */
const allProtocols = 0x0300
const frameBytesMax = 128 * 1024
/** The number of frames that are read before yielding to the event loop. */
const batchMax = 4_096

const words = process.argv.slice(2).map((word) => Buffer.from(word))
const socket = checked(
  'open of a packet socket',
  libc().socket(AF_PACKET, SOCK_RAW | SOCK_NONBLOCK, allProtocols),
)
const frame = Buffer.alloc(frameBytesMax)
let [frames, bytes] = [0, 0]
const readable: Record<string, number> = {}
let isOver = false

function read(): void {
  for (let left = batchMax; left > 0; left--) {
    const length = Number(libc().recv(socket, frame, BigInt(frame.length), 0))
    if (length <= 0) break
    frames += 1
    bytes += length
    const seen = frame.subarray(0, length)
    for (const word of words) {
      if (!seen.includes(word)) continue
      const name = word.toString()
      readable[name] = (readable[name] ?? 0) + 1
    }
  }
  if (!isOver) setTimeout(read, 1)
}

read()
process.stdout.write('started\n')
process.once('SIGTERM', () => {
  isOver = true
  read()
  process.stdout.write(`${JSON.stringify({ frames, bytes, readable })}\n`)
})
