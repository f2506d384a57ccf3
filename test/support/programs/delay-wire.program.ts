// A long thin wire between two Ethernet devices, for kernels that cannot delay packets themselves:
// `delay-wire.program.ts DEVICE DEVICE BITS_PER_SECOND DELAY_MS LOSS`, in the namespace where the
// two are to be. Prints "ready" when they are there; they go when the program ends.
//
//   device a --> queue of 400 ms --> so many bits a second --> lost? --> delay --> device b
//            <-- and the same the other way                                    <--

import { openSync, read, writeSync } from 'node:fs'
import { checked, libc } from '../../../net/native/ffi.ts'

const TUNSETIFF = 0x400454ca
const IFF_TAP = 0x0002
const IFF_NO_PI = 0x1000
const ifreqBytes = 40
const ifreqFlagsOffset = 16
/** The largest frame, with room to spare. */
const frameBytesMax = 2048
const queueMsMax = 400

interface Line {
  readonly bitsPerMs: number
  readonly delayMs: number
  readonly loss: number
}

/** Makes a device; what is written to the descriptor comes out of it, what goes in is read. */
function openTap(name: string): number {
  const fd = openSync('/dev/net/tun', 'r+')
  const request = Buffer.alloc(ifreqBytes)
  request.write(name)
  request.writeUInt16LE(IFF_TAP | IFF_NO_PI, ifreqFlagsOffset)
  checked(`TUNSETIFF of ${name}`, libc().ioctl(fd, BigInt(TUNSETIFF), request))
  return fd
}

/** Carries frames one way. Each read holds a thread of Node's pool until a frame comes. */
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
        // The device is down: so is the wire.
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
      // A device that is down has nothing to say until it is up.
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
