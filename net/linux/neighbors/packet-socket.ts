// Opens a packet socket on one interface, with a kernel filter that selects its frames.
//
//   struct sockaddr_ll   0 u16 family   2 be16 protocol   4 i32 interface   (20 bytes)
//   struct sock_filter   0 u16 code   2 u8 jump if true   3 u8 jump if false   4 u32 operand
//   struct sock_fprog    0 u16 length   8 pointer
//
// Source: packet(7), linux/filter.h.

import { addressOf, checked, closeFd, libc } from '../../native/ffi.ts'
import { SOCK_CLOEXEC, SOL_SOCKET } from '../constants.ts'

const AF_PACKET = 17
const SOCK_RAW = 3
const SO_ATTACH_FILTER = 26
const PACKET_OTHERHOST = 3
/** The offsets at which a filter reads a frame's packet type and interface (SKF_AD_*). */
const packetTypeAt = 0xffff_f004
const interfaceAt = 0xffff_f008
export const frameBytesMax = 128

/** Compares the word or half word at an offset with a value, and then accepts, drops or continues. */
export type FilterTest = readonly [
  at: number,
  value: number,
  ifEqual: Outcome,
  otherwise: Outcome,
  size?: 'half',
]
type Outcome = 'next' | 'accept' | 'drop'

/** Returns the descriptor. Throws an error that contains the errno. The process needs CAP_NET_RAW. */
export function openPacketSocket(
  interfaceIndex: number,
  protocol: number,
  tests: readonly FilterTest[],
): number {
  // The parent of a VLAN interface also receives the VLAN's frames, which are from another link.
  const onLink: readonly FilterTest[] = [
    [packetTypeAt, PACKET_OTHERHOST, 'drop', 'next'],
    [interfaceAt, interfaceIndex, 'next', 'drop'],
  ]
  // The socket receives nothing until it is bound to a protocol, so no frame evades the filter.
  const fd = checked('open a packet socket', libc().socket(AF_PACKET, SOCK_RAW | SOCK_CLOEXEC, 0))
  try {
    attachFilter(fd, [...onLink, ...tests])
    const name = Buffer.alloc(20)
    name.writeUInt16LE(AF_PACKET, 0)
    name.writeUInt16BE(protocol, 2)
    name.writeInt32LE(interfaceIndex, 4)
    checked('bind a packet socket', libc().bind(fd, name, name.length))
    return fd
  } catch (error) {
    closeFd(fd)
    throw error
  }
}

/** Returns the tests that drop a frame unless it has the IP address at the offset. */
export function requireAddress(at: number, address: Buffer): readonly FilterTest[] {
  const offsets = address.length === 4 ? [0] : [12, 8, 4, 0]
  return offsets.map((n) => [at + n, address.readUInt32BE(n), 'next', 'drop'])
}

/** Attaches a classic BPF program that accepts the frames that pass the last test. */
function attachFilter(fd: number, tests: readonly FilterTest[]): void {
  const [loadWord, loadHalf, jumpIfEqual, returnValue] = [0x20, 0x28, 0x15, 0x06]
  const steps = tests.flatMap(([at, value, ifEqual, otherwise, size], index) => {
    const toEnd = 2 * (tests.length - 1 - index)
    const jumps = { next: 0, accept: toEnd, drop: toEnd + 1 }
    return [
      step(size === 'half' ? loadHalf : loadWord, at),
      step(jumpIfEqual, value, [jumps[ifEqual], jumps[otherwise]]),
    ]
  })
  const code = Buffer.concat([...steps, step(returnValue, frameBytesMax), step(returnValue, 0)])
  // The code follows the header in one buffer, which keeps the code alive during the call.
  const program = Buffer.from(new ArrayBuffer(16 + code.length))
  code.copy(program, 16)
  program.writeUInt16LE(code.length / 8, 0)
  program.writeBigUInt64LE(addressOf(program) + 16n, 8)
  checked(
    'attach a packet filter',
    libc().setsockopt(fd, SOL_SOCKET, SO_ATTACH_FILTER, program, 16),
  )
}

function step(code: number, operand: number, jumps: readonly number[] = []): Buffer {
  const bytes = Buffer.alloc(8)
  bytes.writeUInt16LE(code, 0)
  bytes.set(jumps, 2)
  bytes.writeUInt32LE(operand, 4)
  return bytes
}
