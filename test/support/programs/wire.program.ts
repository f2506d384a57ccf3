// Simulates a link with delay, loss and a rate limit between TAP devices in two network namespaces,
// for kernels without netem. Each frame is read from one device and written to the other when it is
// due.
//
//   node wire.program.ts '{"ends":[{"namespace":"x","name":"eth0"},...],"delayMs":10,...}'
//
// The program prints "ready", and exits when its parent exits.

import { numberedRandom } from '../../../core/base/random.ts'
import { inNamespace, openNamespace } from '../../../net/linux/namespace.ts'
import { EPOLLIN, Epoll } from '../../../net/linux/sockets/epoll.ts'
import { openTap } from '../../../net/linux/tap.ts'
import { checked, fastLibc, libc } from '../../../net/native/ffi.ts'
import { Memory } from '../../../net/native/memory.ts'
import { vnetBytes } from '../../../net/overlay/wire.ts'
import type { WireOptions } from '../wire.ts'

const TUNSETOFFLOAD = 0x400454d0n
const frameBytesMax = 16_384

interface Frame {
  readonly dueMs: number
  readonly bytes: Uint8Array
}

/** The state of one direction of the link. */
class Way {
  readonly queue: Frame[] = []
  freeMs = 0
}

const options = JSON.parse(process.argv[2] ?? '') as WireOptions
const {
  ends,
  delayMs,
  loss,
  mtu = 1_500,
  megabitsPerSecond,
  queuePackets = 400,
  seed = 1,
} = options
const parent = process.ppid
const random = numberedRandom(seed)
const calls = fastLibc()
const memory = new Memory(frameBytesMax + vnetBytes + 64)
const at = memory.take(frameBytesMax + vnetBytes)
const address = memory.address(at)

const fds = ends.map(({ namespace, name, mac }) => {
  const tap = inNamespace(openNamespace(`/run/netns/${namespace}`), () =>
    openTap({ name, mtu, ...(mac === undefined ? {} : { mac }) }),
  )
  // Offloads are disabled so that the kernel segments and checksums the packets, as it would for a
  // physical link.
  checked('TUNSETOFFLOAD', libc().ioctl(tap.fd, TUNSETOFFLOAD, 0n))
  return tap.fd
})
const ways = fds.map(() => new Way())
const epoll = new Epoll()
for (const fd of fds) epoll.add(fd, EPOLLIN)
process.stdout.write('ready\n')

for (;;) {
  const next = Math.min(...ways.map((way) => way.queue[0]?.dueMs ?? Number.POSITIVE_INFINITY))
  const timeoutMs = Math.max(0, Math.min(500, Math.ceil(next - performance.now())))
  const ready = epoll.wait(timeoutMs)
  for (let index = 0; index < ready; index++) take(fds.indexOf(epoll.fdAt(index)))
  const nowMs = performance.now()
  for (const [index, way] of ways.entries()) {
    const target = fds[1 - index] ?? -1
    for (
      let frame = way.queue[0];
      frame !== undefined && frame.dueMs <= nowMs;
      frame = way.queue[0]
    ) {
      way.queue.shift()
      memory.bytes.set(frame.bytes, at)
      calls.write(target, address, frame.bytes.length)
    }
  }
  if (process.ppid !== parent) process.exit(0)
}

function take(index: number): void {
  const way = ways[index]
  const fd = fds[index]
  if (way === undefined || fd === undefined) return
  for (let turn = 0; turn < 64; turn++) {
    const got = calls.read(fd, address, frameBytesMax + vnetBytes)
    if (got <= 0) return
    if (random.uint32() / 2 ** 32 < loss || way.queue.length >= queuePackets + inFlight()) continue
    const nowMs = performance.now()
    const bits = (got - vnetBytes) * 8
    const tookMs = megabitsPerSecond === undefined ? 0 : bits / (megabitsPerSecond * 1_000)
    way.freeMs = Math.max(nowMs, way.freeMs) + tookMs
    way.queue.push({ dueMs: way.freeMs + delayMs, bytes: memory.bytes.slice(at, at + got) })
  }
}

/**
 * Returns the number of packets that are in transit on a saturated link. They do not count against
 * the queue limit.
 */
function inFlight(): number {
  return megabitsPerSecond === undefined ? 20_000 : (megabitsPerSecond * 1_000 * delayMs) / 12_000
}
