// A packet socket that sends and receives the ARP or neighbor discovery frames about one IP address
// on one interface. A kernel filter drops all other frames, so other traffic never wakes the agent.
//
//   struct sockaddr_ll   0 u16 family   2 be16 protocol   4 i32 interface   (20 bytes)
//   struct sock_filter   0 u16 code   2 u8 jump if true   3 u8 jump if false   4 u32 operand
//   struct sock_fprog    0 u16 length   8 pointer
//
// Source: packet(7), linux/filter.h.

import { parseMac } from '../../../core/base/address.ts'
import { present } from '../../../core/base/assert.ts'
import { addressOf, checked, closeFd, libc } from '../../native/ffi.ts'
import { MSG_DONTWAIT, SOCK_CLOEXEC, SOL_SOCKET } from '../constants.ts'
import { encodeIp } from '../sockets/ip-bytes.ts'
import {
  addressOffsets,
  decodeFrame,
  ETH_P_ARP,
  ETH_P_IPV6,
  encodeAnnouncement,
  encodeProbe,
  type FrameParties,
  type NeighborFrame,
} from './neighbor-frames.ts'

const AF_PACKET = 17
const SOCK_RAW = 3
const SO_ATTACH_FILTER = 26
const PACKET_OTHERHOST = 3
/** The offsets at which a filter reads a frame's packet type and interface (SKF_AD_*). */
const packetTypeAt = 0xffff_f004
const interfaceAt = 0xffff_f008
const frameBytesMax = 128
/** One call of `receive` reads at most this many frames, so that a flood cannot stall the agent. */
const framesMax = 64

export interface ProbeTarget {
  readonly address: string
  readonly interfaceIndex: number
  /** The interface's MAC address, and its own IP address in the subnet of `address`. */
  readonly mac: string
  readonly source: string
}

export class NeighborProbe {
  readonly fd: number
  readonly #parties: FrameParties
  readonly #frame = Buffer.alloc(frameBytesMax)

  /** Throws an error that contains the errno. The process needs CAP_NET_RAW. */
  constructor({ address, interfaceIndex, mac, source }: ProbeTarget) {
    const { bytes } = encodeIp(address)
    this.#parties = { address: bytes, mac: macBytes(mac), source: encodeIp(source).bytes }
    // The socket receives nothing until it is bound to a protocol, so no frame evades the filter.
    this.fd = checked('open a packet socket', libc().socket(AF_PACKET, SOCK_RAW | SOCK_CLOEXEC, 0))
    try {
      attachFilter(this.fd, filterFor(bytes, interfaceIndex))
      const name = Buffer.alloc(20)
      name.writeUInt16LE(AF_PACKET, 0)
      name.writeUInt16BE(bytes.length === 4 ? ETH_P_ARP : ETH_P_IPV6, 2)
      name.writeInt32LE(interfaceIndex, 4)
      checked('bind a packet socket', libc().bind(this.fd, name, name.length))
    } catch (error) {
      closeFd(this.fd)
      throw error
    }
  }

  /** Asks the machine with the MAC address `to`, or else all machines, for the address. */
  probe(to?: string): void {
    this.#send(encodeProbe(this.#parties, { to: to === undefined ? undefined : macBytes(to) }))
  }

  /** Sends a probe with a mark to all machines. */
  probeWith(mark: Buffer): void {
    this.#send(encodeProbe(this.#parties, { mark }))
  }

  announce(): void {
    this.#send(encodeAnnouncement(this.#parties))
  }

  /** Returns the frames that have arrived, without waiting. */
  receive(): readonly NeighborFrame[] {
    const frames: NeighborFrame[] = []
    for (let count = 0; count < framesMax; count++) {
      const length = Number(libc().recv(this.fd, this.#frame, BigInt(frameBytesMax), MSG_DONTWAIT))
      if (length < 0) break
      const frame = decodeFrame(this.#frame.subarray(0, length), this.#parties.address)
      if (frame !== undefined) frames.push(frame)
    }
    return frames
  }

  close(): void {
    closeFd(this.fd)
  }

  /** A frame that cannot be sent, for example while the link is down, counts as lost. */
  #send(frame: Buffer): void {
    libc().send(this.fd, frame, BigInt(frame.length), MSG_DONTWAIT)
  }
}

function macBytes(mac: string): Uint8Array {
  return present(parseMac(mac), 'a MAC address')
}

/** Compares the word at an offset with a value, and then accepts, drops or continues. */
type FilterTest = readonly [at: number, value: number, ifEqual: Outcome, otherwise: Outcome]
type Outcome = 'next' | 'accept' | 'drop'

function filterFor(address: Buffer, interfaceIndex: number): readonly FilterTest[] {
  // The parent of a VLAN interface also receives the VLAN's frames, which are from another link.
  const onLink: readonly FilterTest[] = [
    [packetTypeAt, PACKET_OTHERHOST, 'drop', 'next'],
    [interfaceAt, interfaceIndex, 'next', 'drop'],
  ]
  const word = (at: number): number => address.readUInt32BE(at)
  if (address.length === 4) {
    return [
      ...onLink,
      [addressOffsets.arpSender, word(0), 'accept', 'next'],
      [addressOffsets.arpTarget, word(0), 'accept', 'drop'],
    ]
  }
  const at = addressOffsets.target6
  return [...onLink, ...[12, 8, 4, 0].map((n): FilterTest => [at + n, word(n), 'next', 'drop'])]
}

/** Attaches a classic BPF program that accepts the frames that pass the last test. */
function attachFilter(fd: number, tests: readonly FilterTest[]): void {
  const [loadWord, jumpIfEqual, returnValue] = [0x20, 0x15, 0x06]
  const steps = tests.flatMap(([at, value, ifEqual, otherwise], index) => {
    const toEnd = 2 * (tests.length - 1 - index)
    const jumps = { next: 0, accept: toEnd, drop: toEnd + 1 }
    return [step(loadWord, at), step(jumpIfEqual, value, [jumps[ifEqual], jumps[otherwise]])]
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
