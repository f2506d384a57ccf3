// Reports the agent's state to the service manager, like sd_notify(3) but without libsystemd. It
// sends a datagram of "NAME=value" lines to a Unix socket.
//
// Source: sd_notify(3); unix(7), struct sockaddr_un.

import { checked, checkedSize, closeFd, libc } from '../native/ffi.ts'
import { AF_UNIX, MSG_NOSIGNAL, SOCK_CLOEXEC, SOCK_DGRAM } from './constants.ts'

/**
 * Sends the lines to the socket at `path`. A leading "@" denotes an abstract socket name. Throws
 * the kernel's error.
 */
export function notifyService(path: string, lines: readonly string[]): void {
  const what = `message to ${path}`
  const name = Buffer.from(path)
  if (name[0] === 0x40) name[0] = 0
  const address = Buffer.concat([Buffer.of(AF_UNIX, 0), name])
  const fd = checked(what, libc().socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0))
  try {
    checked(what, libc().connect(fd, address, address.length))
    const text = Buffer.from(lines.join('\n'))
    checkedSize(what, libc().send(fd, text, BigInt(text.length), MSG_NOSIGNAL))
  } finally {
    closeFd(fd)
  }
}
