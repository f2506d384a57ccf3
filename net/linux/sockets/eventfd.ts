// Event descriptors (eventfd(2)): one thread signals, and another one finds the descriptor readable in its
// epoll.

import { checked, closeFd, libc } from '../../native/ffi.ts'

const EFD_CLOEXEC = 0o2000000
const EFD_NONBLOCK = 0o4000

/** Any thread that knows the descriptor may use it. */
export function openEventFd(): number {
  return checked('eventfd', libc().eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK))
}

/** Makes it readable, or leaves it so. */
export function signalEventFd(fd: number): void {
  const one = Buffer.alloc(8)
  one.writeUInt32LE(1)
  libc().write(fd, one, 8n)
}

/** Makes it unreadable until the next signal. */
export function drainEventFd(fd: number): void {
  libc().read(fd, Buffer.alloc(8), 8n)
}

export function closeEventFd(fd: number): void {
  closeFd(fd)
}
