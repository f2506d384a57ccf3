// Sends and receives UDP datagrams that go to all machines on one link. Routers forward none of
// them. IPv4 uses the limited broadcast address, and IPv6 uses a multicast group with a hop limit of
// 1, which is the kernel's default.
//
// The receiving sockets are bound to those two addresses, so they never take a unicast datagram away
// from a `UdpSocket` on the same port. They must be opened before that socket (see udp.ts).

import { checked, checkedSize, closeFd, hasErrno, libc } from '../../native/ffi.ts'
import { DatagramSocket } from './datagram-socket.ts'
import { encodeIp } from './ip-bytes.ts'
import { openUdpSocket } from './socket.ts'
import { encodeSocketAddress } from './socket-address.ts'

/** An address of this machine, and the index of the interface that has the address. */
export interface BroadcastSource {
  readonly host: string
  readonly interfaceIndex: number
}

const everyone4 = '255.255.255.255'
/**
 * The group ends in "skep". It is not in ff02::/16, because a socket that is bound to such a group
 * receives from only one interface.
 */
const group6 = 'ff15::736b:6570'
const IPPROTO_IPV6 = 41
const IPV6_MULTICAST_IF = 17
const IPV6_JOIN_GROUP = 20

export class LinkBroadcast {
  readonly #sockets: DatagramSocket[] = []
  #fd6: number | undefined

  /** Throws an error with the errno EADDRINUSE if another program has the port to itself. */
  constructor(options: {
    readonly port: number
    readonly onMessage: (data: Buffer, host: string) => void
  }) {
    const listen = (host: string): number => {
      const fd = openUdpSocket({ host, port: options.port, hasReuseAddress: true })
      const onMessage = (data: Buffer, from: { readonly host: string }): void =>
        options.onMessage(data, from.host)
      // These sockets send nothing, and a failed read loses only one datagram.
      this.#sockets.push(new DatagramSocket({ fd, onMessage, onError: () => undefined }))
      return fd
    }
    listen(everyone4)
    try {
      this.#fd6 = listen(group6)
    } catch (error) {
      // These errors mean that the kernel has no IPv6.
      if (hasErrno(error, 'EAFNOSUPPORT', 'EADDRNOTAVAIL')) return
      this.close()
      throw error
    }
  }

  /** Starts receiving on the link of this address. It is safe to call this twice. */
  join({ host, interfaceIndex }: BroadcastSource): void {
    if (this.#fd6 === undefined || !host.includes(':')) return
    // This is struct ipv6_mreq.
    const request = Buffer.concat([encodeIp(group6).bytes, encodeIndex(interfaceIndex)])
    try {
      setOption6(this.#fd6, IPV6_JOIN_GROUP, request)
    } catch (error) {
      if (!hasErrno(error, 'EADDRINUSE')) throw error
    }
  }

  /** Sends a datagram on the link of the address `from`. Throws an error that contains the errno. */
  send(
    data: Buffer,
    { from, port }: { readonly from: BroadcastSource; readonly port: number },
  ): void {
    const isIp6 = from.host.includes(':')
    // The kernel sends an IPv4 broadcast through the interface that has the source address.
    const fd = openUdpSocket({ host: from.host, port: 0, canBroadcast: !isIp6 })
    try {
      if (isIp6) setOption6(fd, IPV6_MULTICAST_IF, encodeIndex(from.interfaceIndex))
      const to = encodeSocketAddress({ host: isIp6 ? group6 : everyone4, port })
      const what = `broadcast from ${from.host}`
      checked(what, libc().connect(fd, to, to.length))
      checkedSize(what, libc().send(fd, data, BigInt(data.length), 0))
    } finally {
      closeFd(fd)
    }
  }

  close(): void {
    this.#fd6 = undefined
    for (const socket of this.#sockets) socket.close()
  }
}

function setOption6(fd: number, name: number, value: Buffer): void {
  const result = libc().setsockopt(fd, IPPROTO_IPV6, name, value, value.length)
  checked(`setsockopt of IPv6 option ${name}`, result)
}

function encodeIndex(index: number): Buffer {
  const bytes = Buffer.alloc(4)
  bytes.writeUInt32LE(index)
  return bytes
}
