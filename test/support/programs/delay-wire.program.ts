// Simulates a slow link with high latency between two Ethernet devices, for kernels that cannot
// delay packets. Run `delay-wire.program.ts DEVICE DEVICE BITS_PER_SECOND DELAY_MS LOSS` in the
// namespace that should contain the devices. The program prints "ready" when the devices exist, and
// they disappear when it exits.
//
//   device a --> queue of 400 ms --> rate limit --> random loss --> delay --> device b
//            <-- the same in the other direction                          <--

import { openSync, read, writeSync } from 'node:fs'
import { checked, libc } from '../../../net/native/ffi.ts'

const TUNSETIFF = 0x400454ca
const IFF_TAP = 0x0002
const IFF_NO_PI = 0x1000
const ifreqBytes = 40
const ifreqFlagsOffset = 16
/** The size of the largest frame, plus a margin. */
const frameBytesMax = 2048
const queueMsMax = 400

interface Line {
  readonly bitsPerMs: number
  readonly delayMs: number
  readonly loss: number
}

/**
 * Creates a TAP device, and returns the descriptor through which its frames are read and written.
 */
function openTap(name: string): number {
  const fd = openSync('/dev/net/tun', 'r+')
  const request = Buffer.alloc(ifreqBytes)
  request.write(name)
  request.writeUInt16LE(IFF_TAP | IFF_NO_PI, ifreqFlagsOffset)
  checked(`TUNSETIFF of ${name}`, libc().ioctl(fd, BigInt(TUNSETIFF), request))
  return fd
}

/**
 * Forwards frames in one direction. Each read blocks a thread of Node's pool until a frame arrives.
 */
function carry(from: number, to: number, { bitsPerMs, delayMs, loss }: Line): void {
  const flying: { readonly frame: Uint8Array; readonly atMs: number }[] = []
  let freeAtMs = 0
  let isTimed = false

  const land = (): void => {
    isTimed = false
    for (;;) {
      const next = flying[0]
      if (next === undefined || next.atMs > performance.now()) break
      flying.shift()
      try {
        writeSync(to, next.frame)
      } catch {
        // The device is down, so the frame is dropped.
      }
    }
    schedule()
  }
  const schedule = (): void => {
    const next = flying[0]
    if (next === undefined || isTimed) return
    isTimed = true
    setTimeout(land, Math.max(0, next.atMs - performance.now()))
  }
  const take = (frame: Uint8Array): void => {
    const nowMs = performance.now()
    const startMs = Math.max(nowMs, freeAtMs)
    if (startMs - nowMs > queueMsMax) return
    freeAtMs = startMs + (frame.length * 8) / bitsPerMs
    if (Math.random() < loss) return
    flying.push({ frame, atMs: freeAtMs + delayMs })
    schedule()
  }
  const listen = (): void => {
    const frame = Buffer.alloc(frameBytesMax)
    read(from, frame, 0, frameBytesMax, null, (error, count) => {
      // Reads fail while the device is down, so they are retried.
      if (error !== null) setTimeout(listen, 20)
      else {
        take(frame.subarray(0, count))
        listen()
      }
    })
  }
  listen()
}

const [nearName = '', farName = '', bits = '', delay = '', loss = ''] = process.argv.slice(2)
const line = { bitsPerMs: Number(bits) / 1_000, delayMs: Number(delay), loss: Number(loss) }
const [near, far] = [openTap(nearName), openTap(farName)]
carry(near, far, line)
carry(far, near, line)
process.stdout.write('ready\n')
