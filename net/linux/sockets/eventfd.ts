// Wraps eventfd(2), with which one thread wakes another thread that is waiting in epoll.

import { checked, closeFd, libc } from '../../native/ffi.ts'

const EFD_CLOEXEC = 0o2000000
const EFD_NONBLOCK = 0o4000

/** Creates an eventfd. Any thread of the process may use the descriptor. */
export function openEventFd(): number {
  return checked('eventfd', libc().eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK))
}

/** Makes the eventfd readable. */
export function signalEventFd(fd: number): void {
  const one = Buffer.alloc(8)
  one.writeUInt32LE(1)
  libc().write(fd, one, 8n)
}

/** Resets the eventfd, so that it is not readable until the next signal. */
export function drainEventFd(fd: number): void {
  libc().read(fd, Buffer.alloc(8), 8n)
}

export function closeEventFd(fd: number): void {
  closeFd(fd)
}
