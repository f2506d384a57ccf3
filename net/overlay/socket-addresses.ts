// UDP socket addresses (struct sockaddr) where they lie in the memory that system calls read.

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

  /** `family` is that of the socket. */
  constructor(memory: Memory, family: 4 | 6) {
    this.#memory = memory
    this.#family = family
    this.#slotsAt = memory.take(slots * slotBytes)
  }

  /** As the socket takes it; undefined for what it cannot reach. */
  encode(to: { readonly host: string; readonly port: number }): Uint8Array | undefined {
    return encodeDualStackAddress(this.#family, to)
  }

  /** Writes an address where a send batch may still need it after its peer has another one. */
  keep(address: Uint8Array): number {
    this.#lastSlot = (this.#lastSlot + 1) % slots
    const at = this.#slotsAt + this.#lastSlot * slotBytes
    this.#memory.bytes.set(address, at)
    return at
  }

  copy(at: number): Uint8Array {
    return this.#memory.bytes.slice(at, at + socketAddressBytes)
  }

  /** True if port and address are the same; flow label and scope do not count. */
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

  /** Of the packets that go there: a socket for both versions has IPv4 addresses, too. */
  familyOf(at: number): 4 | 6 {
    if (this.#family === 4) return 4
    return decodeDualStackAddress(this.copy(at)).host.includes(':') ? 6 : 4
  }

  /** "10.99.0.12:2377". */
  format(at: number): string {
    const { host, port } = decodeDualStackAddress(this.copy(at))
    return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`
  }
}
