// A packet socket that sends and receives the ARP or neighbor discovery frames about one IP address
// on one interface. A kernel filter drops all other frames, so other traffic never wakes the agent.

import { parseMac } from '../../../core/base/address.ts'
import { present } from '../../../core/base/assert.ts'
import { closeFd, libc } from '../../native/ffi.ts'
import { MSG_DONTWAIT } from '../constants.ts'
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
import {
  type FilterTest,
  frameBytesMax,
  openPacketSocket,
  requireAddress,
} from './packet-socket.ts'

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
    const protocol = bytes.length === 4 ? ETH_P_ARP : ETH_P_IPV6
    this.fd = openPacketSocket(interfaceIndex, protocol, filterFor(bytes))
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

function filterFor(address: Buffer): readonly FilterTest[] {
  if (address.length !== 4) return requireAddress(addressOffsets.target6, address)
  return [
    [addressOffsets.arpSender, address.readUInt32BE(0), 'accept', 'next'],
    ...requireAddress(addressOffsets.arpTarget, address),
  ]
}
