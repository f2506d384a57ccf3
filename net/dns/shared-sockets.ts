// Sends queries to one resolver through sockets that were opened in advance, in a container's network
// namespace. Opening a socket there needs CAP_SYS_ADMIN, which the traffic process does not have.
//
// An idle socket gets a new random port for its next query. If all sockets are busy, queries share
// them, and each query recognizes its response by the ID and the question.

import type { CodedError } from '../../core/base/error.ts'
import { DatagramSocket } from '../linux/sockets/datagram-socket.ts'
import { copyDescriptor } from '../linux/sockets/socket.ts'
import type { SocketAddress } from '../linux/sockets/socket-address.ts'
import { closeFd, libc } from '../native/ffi.ts'

export interface ResolverEvents {
  readonly onMessage: (data: Buffer) => void
  readonly onError: (error: CodedError) => void
}

export type ResolverSocket = Pick<DatagramSocket, 'send' | 'close'>

interface Slot {
  readonly fd: number
  readonly users: Set<ResolverEvents>
  socket?: DatagramSocket | undefined
}

export class SharedSockets {
  readonly #peer: SocketAddress
  readonly #slots: readonly [Slot, ...Slot[]]

  /** Takes ownership of UDP sockets whose ports the kernel has chosen. */
  constructor(peer: SocketAddress, [first, ...others]: readonly [number, ...number[]]) {
    const slotOf = (fd: number): Slot => ({ fd, users: new Set() })
    this.#peer = peer
    this.#slots = [slotOf(first), ...others.map(slotOf)]
  }

  /** Throws like `DatagramSocket`. */
  readonly open = (events: ResolverEvents): ResolverSocket => {
    const slot = this.#slots.reduce((best, each) =>
      each.users.size < best.users.size ? each : best,
    )
    const socket = slot.socket ?? this.#connect(slot)
    slot.socket = socket
    slot.users.add(events)
    return {
      send: (data) => socket.send(data),
      close: () => {
        if (!slot.users.delete(events) || slot.users.size > 0) return
        socket.close()
        slot.socket = undefined
      },
    }
  }

  /** Pending queries keep their sockets until they end. */
  close(): void {
    for (const { fd } of this.#slots) closeFd(fd)
  }

  #connect({ fd, users }: Slot): DatagramSocket {
    // Connecting to AF_UNSPEC releases a port that the kernel has chosen (connect(2)).
    libc().connect(fd, Buffer.alloc(16), 16)
    return new DatagramSocket({
      fd: copyDescriptor(fd),
      peer: this.#peer,
      onMessage: (data) => {
        for (const user of [...users]) user.onMessage(data)
      },
      onError: (error) => {
        for (const user of [...users]) user.onError(error)
      },
    })
  }
}
