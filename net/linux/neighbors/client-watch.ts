// Finds out whether other machines send IP packets to one address of an interface. The socket has the
// smallest possible buffer and is read only on demand, so the traffic never wakes the agent.

import { closeFd, libc } from '../../native/ffi.ts'
import { MSG_DONTWAIT, SOL_SOCKET } from '../constants.ts'
import { encodeIp } from '../sockets/ip-bytes.ts'
import { ETH_P_IPV6 } from './neighbor-frames.ts'
import type { ProbeTarget } from './neighbor-probe.ts'
import { type FilterTest, openPacketSocket, requireAddress } from './packet-socket.ts'

const SO_RCVBUF = 8
const ETH_P_IP = 0x0800
const destinationAt = { ip4: 30, ip6: 38 }
/** Neighbor discovery, which includes the probes of other nodes, is ICMPv6 with a hop limit of 255. */
const dropDiscovery: FilterTest = [20, 0x3aff, 'drop', 'next', 'half']
/** The buffer holds fewer packets than this. */
const packetsMax = 16

export class ClientWatch {
  readonly #fd: number
  readonly #byte = Buffer.alloc(1)

  /** Throws like `openPacketSocket`. */
  constructor({ address, interfaceIndex }: ProbeTarget) {
    const { bytes } = encodeIp(address)
    this.#fd =
      bytes.length === 4
        ? openPacketSocket(interfaceIndex, ETH_P_IP, requireAddress(destinationAt.ip4, bytes))
        : openPacketSocket(interfaceIndex, ETH_P_IPV6, [
            ...requireAddress(destinationAt.ip6, bytes),
            dropDiscovery,
          ])
    // The kernel raises a size of zero to its minimum.
    libc().setsockopt(this.#fd, SOL_SOCKET, SO_RCVBUF, Buffer.alloc(4), 4)
  }

  /** Reports whether a packet has arrived since the last call. */
  poll(): boolean {
    let count = 0
    while (count < packetsMax && libc().recv(this.#fd, this.#byte, 1n, MSG_DONTWAIT) >= 0) count++
    return count > 0
  }

  close(): void {
    closeFd(this.#fd)
  }
}
