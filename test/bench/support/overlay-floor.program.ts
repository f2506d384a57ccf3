// The lower bound for overlay.bench.ts: a minimal program that carries frames as the data plane
// does. It uses one epoll, and each frame costs a TAP read, a send, a receive and a write to the
// other TAP. TCP frames are sent unsegmented over a TCP connection, and other frames over UDP. It
// has no validation, lookups or counters, its sends block, and its key is not secret.
//
//   overlay-floor.program.ts TAP OWN_ADDRESS OTHER_ADDRESS PORT sealed|clear       prints "ready"
//   unit:  | length 4 | nonce 12 | vnet header, frame | tag 16 |

import { setTimeout as sleep } from 'node:timers/promises'
import { AF_INET, MSG_DONTWAIT, SOCK_STREAM } from '../../../net/linux/constants.ts'
import { EPOLLIN, Epoll } from '../../../net/linux/sockets/epoll.ts'
import { listen, openTcpListener, openUdpSocket } from '../../../net/linux/sockets/socket.ts'
import { encodeSocketAddress } from '../../../net/linux/sockets/socket-address.ts'
import { tuneStream } from '../../../net/linux/sockets/stream-socket.ts'
import { openTap } from '../../../net/linux/tap.ts'
import { preferThisThread } from '../../../net/linux/thread-priority.ts'
import { cipherKeyBytes, Opener, Sealer, tagBytes } from '../../../net/native/aead.ts'
import { checked, closeFd, libc } from '../../../net/native/ffi.ts'
import { Memory } from '../../../net/native/memory.ts'
import { syscallBatch } from '../../../net/native/syscall-batch.ts'
import { ipProtocol } from '../../../net/overlay/ethernet.ts'
import { queueBytesMax } from '../../../net/overlay/tcp-link.ts'
import { frameBytesMax, vnetBytes } from '../../../net/overlay/wire.ts'

const [name = '', own = '', other = '', portText = '', cipher = ''] = process.argv.slice(2)
const port = Number(portText)
const isSealed = cipher === 'sealed'
const F_SETFL = 4
const headBytes = 16
const protocolAt = headBytes + vnetBytes + 23
const readBytes = vnetBytes + frameBytesMax
const bufferBytes = queueBytesMax + 2 * readBytes

const memory = new Memory(3 * bufferBytes + 256)
const { view, bytes } = memory
const outAt = memory.take(bufferBytes)
const inAt = memory.take(bufferBytes)
const datagramAt = memory.take(bufferBytes)
const calls = syscallBatch()
const { read, write, send, recv } = calls.callees
const sealer = new Sealer('aes-256-gcm', new Uint8Array(cipherKeyBytes))
const opener = new Opener('aes-256-gcm', new Uint8Array(cipherKeyBytes))
const otherAddress = encodeSocketAddress({ host: other, port })
const tap = openTap({ name, mtu: 1380 }).fd
const udp = openUdpSocket({ host: own, port })
checked('connect', libc().connect(udp, otherAddress, otherAddress.length))
const tcp = await openConnection()
let counter = 0
let inEnd = 0

/** Opens the TCP connection. The side with the lower address connects. */
async function openConnection(): Promise<number> {
  const listener = openTcpListener({ host: own, port })
  listen(listener, 1)
  for (;;) {
    const fd = own < other ? dial() : libc().accept4(listener, null, null, 0)
    if (fd >= 0) {
      tuneStream(fd)
      libc().fcntl(fd, F_SETFL, 0n)
      return fd
    }
    await sleep(20)
  }
}

function dial(): number {
  const fd = checked('socket', libc().socket(AF_INET, SOCK_STREAM, 0))
  if (libc().connect(fd, otherAddress, otherAddress.length) === 0) return fd
  closeFd(fd)
  return -1
}

function sendFrames(): void {
  let at = outAt
  while (at - outAt <= queueBytesMax) {
    const frame = memory.locate(at + headBytes)
    const length = calls.call(read, tap, frame, readBytes)
    if (length < 0) break
    const isTcp = view.getUint8(at + protocolAt) === ipProtocol.tcp
    view.setUint32(at, length, true)
    if (isSealed) {
      view.setUint32(at + 4, counter++, true)
      sealer.begin(memory.locate(at + 4))
      sealer.add(frame, frame, length)
      sealer.finish(frame + length)
    }
    if (!isTcp) {
      calls.call(send, udp, memory.locate(at), headBytes + length + tagBytes)
      break
    }
    at += headBytes + length + tagBytes
  }
  if (at > outAt) calls.call(send, tcp, memory.locate(outAt), at - outAt)
}

function deliver(at: number): void {
  const length = view.getUint32(at, true)
  const frame = memory.locate(at + headBytes)
  if (isSealed && !opener.open(memory.locate(at + 4), frame, length, frame + length)) {
    throw new Error('a unit cannot be decrypted')
  }
  calls.call(write, tap, frame, length)
}

function receiveUnits(): void {
  const got = calls.call(recv, tcp, memory.locate(inAt + inEnd), bufferBytes - inEnd, MSG_DONTWAIT)
  if (got === 0) process.exit(0)
  const end = inAt + inEnd + Math.max(0, got)
  let at = inAt
  while (end - at >= headBytes) {
    const next = at + headBytes + view.getUint32(at, true) + tagBytes
    if (next > end) break
    deliver(at)
    at = next
  }
  bytes.copyWithin(inAt, at, end)
  inEnd = end - at
}

function serve(): void {
  const ready = epoll.wait(1_000)
  for (let index = 0; index < ready; index++) {
    const fd = epoll.fdAt(index)
    if (fd === tap) sendFrames()
    else if (fd === tcp) receiveUnits()
    else if (calls.call(recv, udp, memory.locate(datagramAt), bufferBytes) > 0) deliver(datagramAt)
  }
}

const epoll = new Epoll()
for (const fd of [tap, udp, tcp]) epoll.add(fd, EPOLLIN)
preferThisThread()
process.stdout.write('ready\n')
for (;;) serve()
