// Generates network load with TCP streams or a flood of small UDP datagrams. It uses system calls
// directly, so that the generator itself needs little CPU. The first argument selects the mode, and
// the result is one line of JSON.
//
//   stream-sink PORT                 prints "ready", accepts any number of connections and discards their data
//   stream HOST PORT FLOWS SECONDS   -> { bytes, seconds, busyMs }, where busyMs covers the whole machine
//   datagram-sink PORT SECONDS       prints "ready" -> { packets } received
//   datagram HOST PORT SECONDS       -> { packets } sent, 64 bytes each
//   sum-sink PORT                    prints "ready" -> { bytes, sha256 } received on one connection
//   sum HOST PORT MEGABYTES          -> { bytes, sha256 } sent
//   broadcast HOST PORT COUNT        -> { packets }

import { createHash } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { connect, createServer } from 'node:net'
import { EPOLLIN, EPOLLOUT, Epoll } from '../../../net/linux/sockets/epoll.ts'
import { encodeDualStackAddress } from '../../../net/linux/sockets/socket-address.ts'
import { dialStream, tuneStream } from '../../../net/linux/sockets/stream-socket.ts'
import { checked, errno, fastLibc, libc } from '../../../net/native/ffi.ts'
import { Memory } from '../../../net/native/memory.ts'

const AF_INET = 2
const SOCK_STREAM = 1
const SOCK_DGRAM = 2
const SOCK_NONBLOCK = 0o4000
const SOL_SOCKET = 1
const SO_REUSEADDR = 2
const SO_RCVTIMEO = 20
const SO_RCVBUFFORCE = 33
const IPPROTO_TCP = 6
const TCP_CONGESTION = 13
const MSG_NOSIGNAL = 0x4000
const chunkBytes = 512 * 1024

const [what = '', ...words] = process.argv.slice(2)
const parent = process.ppid
const calls = fastLibc()
const memory = new Memory(chunkBytes + 65_536)
const buffer = memory.address(memory.take(chunkBytes))
const say = (answer: object): void => void process.stdout.write(`${JSON.stringify(answer)}\n`)

function address(host: string, port: number): Uint8Array {
  const raw = encodeDualStackAddress(4, { host, port })
  if (raw === undefined) throw new Error(`${host} is not an IPv4 address`)
  return raw
}

function socket(kind: number, protocol = 0): number {
  return checked('socket', libc().socket(AF_INET, kind, protocol))
}

function option(fd: number, name: number, value: Buffer): void {
  libc().setsockopt(fd, SOL_SOCKET, name, value, value.length)
}

function number(value: number): Buffer {
  const bytes = Buffer.alloc(4)
  bytes.writeInt32LE(value)
  return bytes
}

function streamSink(port: number): void {
  const listener = socket(SOCK_STREAM | SOCK_NONBLOCK)
  option(listener, SO_REUSEADDR, number(1))
  checked('bind', libc().bind(listener, address('0.0.0.0', port), 16))
  checked('listen', libc().listen(listener, 64))
  const epoll = new Epoll()
  epoll.add(listener, EPOLLIN)
  process.stdout.write('"ready"\n')
  for (;;) {
    const ready = epoll.wait(1_000)
    for (let index = 0; index < ready; index++) {
      const fd = epoll.fdAt(index)
      if (fd === listener) {
        epoll.add(checked('accept', libc().accept4(listener, null, null, SOCK_NONBLOCK)), EPOLLIN)
      } else if (calls.recv(fd, buffer, chunkBytes, 0) <= 0 && errno() !== 11) {
        epoll.remove(fd)
        libc().close(fd)
      }
    }
    if (process.ppid !== parent) process.exit(0)
  }
}

function stream(plan: {
  host: string
  port: number
  flows: number
  seconds: number
  congestion: string
}): void {
  const epoll = new Epoll()
  for (let flow = 0; flow < plan.flows; flow++) {
    const fd = dialStream(plan)
    tuneStream(fd)
    const algorithm = Buffer.from(plan.congestion)
    libc().setsockopt(fd, IPPROTO_TCP, TCP_CONGESTION, algorithm, algorithm.length)
    epoll.add(fd, EPOLLOUT)
  }
  const busyBefore = busyMs()
  const started = performance.now()
  let bytes = 0
  while (performance.now() - started < plan.seconds * 1000) {
    const ready = epoll.wait(100)
    for (let index = 0; index < ready; index++) {
      const sent = calls.send(epoll.fdAt(index), buffer, chunkBytes, MSG_NOSIGNAL)
      if (sent > 0) bytes += sent
    }
  }
  say({ bytes, seconds: (performance.now() - started) / 1000, busyMs: busyMs() - busyBefore })
}

/**
 * Returns a counter of the time during which this machine's CPUs were busy. It covers the whole
 * machine, because the kernel's packet processing is often not charged to any process. It is
 * derived from idle time, which the kernel measures exactly, whereas the other categories are only
 * sampled.
 */
function busyMs(): number {
  const processors = readFileSync('/proc/stat', 'utf8').match(/^cpu\d.*/gm) ?? []
  const nowMs = performance.now()
  return processors.reduce((sum, line) => {
    const [idle, waiting] = line.split(' ').slice(4, 6)
    return sum + nowMs - (Number(idle) + Number(waiting)) * 10
  }, 0)
}

/** Counts datagrams until none has arrived for a second. */
function datagramSink(port: number, seconds: number): void {
  const fd = socket(SOCK_DGRAM)
  option(fd, SO_RCVBUFFORCE, number(8 * 1024 * 1024))
  const timeout = Buffer.alloc(16)
  timeout.writeBigInt64LE(1n, 0)
  option(fd, SO_RCVTIMEO, timeout)
  checked('bind', libc().bind(fd, address('0.0.0.0', port), 16))
  process.stdout.write('"ready"\n')
  const started = performance.now()
  let packets = 0
  let first = 0
  let last = 0
  while (performance.now() - started < seconds * 1000) {
    if (calls.recv(fd, buffer, 2_048, 0) < 0) {
      if (packets > 0) break
      continue
    }
    packets++
    last = performance.now()
    if (first === 0) first = last
  }
  say({ packets, seconds: (last - first) / 1000 })
}

function datagrams(host: string, port: number, seconds: number): void {
  const fd = socket(SOCK_DGRAM)
  checked('connect', libc().connect(fd, address(host, port), 16))
  const started = performance.now()
  let packets = 0
  while (performance.now() - started < seconds * 1000) {
    for (let turn = 0; turn < 64; turn++) if (calls.send(fd, buffer, 64, 0) > 0) packets++
  }
  say({ packets, seconds: (performance.now() - started) / 1000 })
}

function sumSink(port: number): void {
  const hash = createHash('sha256')
  let bytes = 0
  const server = createServer((socket) => {
    server.close()
    socket.on('data', (data: Buffer) => {
      hash.update(data)
      bytes += data.length
    })
    socket.on('end', () => say({ bytes, sha256: hash.digest('hex') }))
  })
  server.listen(port, '0.0.0.0', () => process.stdout.write('"ready"\n'))
}

/** Sends pseudo-random bytes, so that reordered or lost data changes the digest. */
async function sum(host: string, port: number, megabytes: number): Promise<void> {
  const hash = createHash('sha256')
  const socket = connect({ host, port })
  const block = Buffer.alloc(1024 * 1024)
  for (let index = 0; index < megabytes; index++) {
    let state = index + 1
    for (let at = 0; at < block.length; at += 4) {
      state = (Math.imul(state, 1_664_525) + 1_013_904_223) | 0
      block.writeInt32LE(state, at)
    }
    hash.update(block)
    if (!socket.write(Buffer.from(block))) await once(socket, 'drain')
  }
  socket.end()
  say({ bytes: megabytes * block.length, sha256: hash.digest('hex') })
}

function broadcast(host: string, port: number, packets: number): void {
  const SO_BROADCAST = 6
  const fd = socket(SOCK_DGRAM)
  option(fd, SO_BROADCAST, number(1))
  checked('connect', libc().connect(fd, address(host, port), 16))
  for (let index = 0; index < packets; index++) calls.send(fd, buffer, 64, 0)
  say({ packets })
}

const [host = '', ...numbers] = words
if (what === 'stream-sink') streamSink(Number(host))
else if (what === 'datagram-sink') datagramSink(Number(host), Number(numbers[0]))
else if (what === 'datagram') datagrams(host, Number(numbers[0]), Number(numbers[1]))
else if (what === 'sum-sink') sumSink(Number(host))
else if (what === 'sum') await sum(host, Number(numbers[0]), Number(numbers[1]))
else if (what === 'broadcast') broadcast(host, Number(numbers[0]), Number(numbers[1]))
else {
  const [port, flows, seconds, congestion = 'cubic'] = numbers
  stream({ host, port: Number(port), flows: Number(flows), seconds: Number(seconds), congestion })
}
