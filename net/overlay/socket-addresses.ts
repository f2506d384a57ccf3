// Stores and compares UDP socket addresses (struct sockaddr) in the memory that system calls read.

import {
  decodeDualStackAddress,
  encodeDualStackAddress,
  socketAddressBytes,
} from '../linux/sockets/socket-address.ts'
import type { Memory } from '../native/memory.ts'

const slots = 64
const slotBytes = 32

export class SocketAddresses {
  readonly #memory: Memory
  readonly #family: 4 | 6
  readonly #slotsAt: number
  #lastSlot = 0

  /** `family` is the IP version of the socket. */
  constructor(memory: Memory, family: 4 | 6) {
    this.#memory = memory
    this.#family = family
    this.#slotsAt = memory.take(slots * slotBytes)
  }

  /**
   * Encodes an address for the socket. Returns undefined if the socket cannot reach the address.
   */
  encode(to: { readonly host: string; readonly port: number }): Uint8Array | undefined {
    return encodeDualStackAddress(this.#family, to)
  }

  /**
   * Copies an address into a ring buffer and returns the offset of the copy. Datagrams that are
   * waiting to be sent can use the copy even if the peer's address changes.
   */
  keep(address: Uint8Array): number {
    this.#lastSlot = (this.#lastSlot + 1) % slots
    const at = this.#slotsAt + this.#lastSlot * slotBytes
    this.#memory.bytes.set(address, at)
    return at
  }

  copy(at: number): Uint8Array {
    return this.#memory.bytes.slice(at, at + socketAddressBytes)
  }

  /**
   * Reports whether two socket addresses have the same IP address and port. The flow label and the
   * scope are ignored.
   */
  isSame(a: number, b: number): boolean {
    const { view } = this.#memory
    return (
      view.getInt32(a) === view.getInt32(b) &&
      view.getInt32(a + 8) === view.getInt32(b + 8) &&
      view.getInt32(a + 12) === view.getInt32(b + 12) &&
      view.getInt32(a + 16) === view.getInt32(b + 16) &&
      view.getInt32(a + 20) === view.getInt32(b + 20)
    )
  }

  /**
   * Returns the IP version of packets sent to this address. The result can be 4 even for an IPv6
   * socket, because such a socket also uses IPv4-mapped addresses.
   */
  familyOf(at: number): 4 | 6 {
    if (this.#family === 4) return 4
    return decodeDualStackAddress(this.copy(at)).host.includes(':') ? 6 : 4
  }

  /** Formats the address, for example as "10.99.0.12:2377". */
  format(at: number): string {
    const { host, port } = decodeDualStackAddress(this.copy(at))
    return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`
  }
}
