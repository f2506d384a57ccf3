// Opens the sockets of a DNS server. The traffic process serves duplicates of them. The agent keeps its
// own descriptors, so that queries wait in the kernel while that process is replaced.

import { dnsSocketName } from '../../net/dns/dns-table.ts'
import { dnsBacklog } from '../../net/dns/server.ts'
import { fstatSync } from '../../net/linux/kernel-files.ts'
import {
  closeUnclaimedSockets,
  forgetSocket,
  keepSocket,
} from '../../net/linux/sockets/kept-sockets.ts'
import {
  listen,
  openTcpListener,
  openUdpSocket,
  type SocketOptions,
} from '../../net/linux/sockets/socket.ts'
import type { SocketAddress } from '../../net/linux/sockets/socket-address.ts'
import { closeFd } from '../../net/native/ffi.ts'

export interface DnsSockets {
  /** The server's key in the DNS table. */
  readonly key: string
  readonly place: string
  readonly datagramFd: number
  readonly streamFd: number
  readonly close: () => void
}

/**
 * Opens the UDP and TCP sockets in the thread's current network namespace. The address does not
 * have to exist yet. Sockets from before a restart are reused if `owner` and the address are the
 * same. On failure, throws an error with the errno and leaves no socket open.
 */
export function openDnsSockets(
  at: SocketAddress & Pick<SocketOptions, 'isTransparent'>,
  owner: string,
): DnsSockets {
  const address = { ...at, isFreeBind: true }
  const place = placeOf(at, owner)
  const fds: number[] = []
  const close = (): void => {
    for (const fd of fds.splice(0)) {
      forgetSocket(fd)
      closeFd(fd)
    }
  }
  try {
    const datagramFd = keepSocket(dnsSocketName('udp', place), () => openUdpSocket(address))
    fds.push(datagramFd)
    const streamFd = keepSocket(dnsSocketName('tcp', place), () => openTcpListener(address))
    fds.push(streamFd)
    listen(streamFd, dnsBacklog)
    return { key: String(fstatSync(datagramFd).ino), place, datagramFd, streamFd, close }
  } catch (error) {
    close()
    throw error
  }
}

/** Closes this process's copies of sockets from before a restart that will not be reused. */
export function dropDnsSockets(at: SocketAddress, owner: string): void {
  const place = placeOf(at, owner)
  closeUnclaimedSockets([dnsSocketName('udp', place), dnsSocketName('tcp', place)])
}

function placeOf({ host, port }: SocketAddress, owner: string): string {
  return `${host} ${port} ${owner}`
}
