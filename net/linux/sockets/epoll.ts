// Wraps epoll(7), which waits until any of many descriptors is readable or writable.
//
//   struct epoll_event     x86-64, packed      elsewhere, aligned
//     events  u32          at 0                at 0
//     data    u64          at 4                at 8
//     size                 12                  16
//
// The layout comes from linux/eventpoll.h. This code stores the descriptor in the `data` field.

import { checked, closeFd, errno, fastLibc, systemError } from '../../native/ffi.ts'
import { Memory } from '../../native/memory.ts'
import { syscallBatch } from '../../native/syscall-batch.ts'
import { EINTR } from '../constants.ts'

export const EPOLLIN = 1
export const EPOLLOUT = 4
export const EPOLLERR = 8
export const EPOLLHUP = 16
export const EPOLLRDHUP = 0x2000
/**
 * Edge-triggered mode, which reports a descriptor only when it becomes ready, not while it stays
 * ready.
 */
export const EPOLLET = 0x8000_0000
/**
 * The events for one end of a socket pair that is not full. Unlike TCP, a Unix socket reports
 * EPOLLOUT after every read by its peer, which would wake the writer once more for each message.
 * Add EPOLLOUT only while data is waiting to be sent.
 */
export const pairEvents = EPOLLIN | EPOLLRDHUP | EPOLLET

const EPOLL_CLOEXEC = 0o2000000
const EPOLL_CTL_ADD = 1
const EPOLL_CTL_DEL = 2
const EPOLL_CTL_MOD = 3

/** Returns the layout of struct epoll_event for a value of process.arch. */
export function epollLayout(arch: string): { readonly size: number; readonly data: number } {
  return arch === 'x64' ? { size: 12, data: 4 } : { size: 16, data: 8 }
}

const eventsMax = 64

/**
 * An epoll instance, which is level-triggered unless EPOLLET is requested. Call `close` when it is
 * no longer needed.
 */
export class Epoll {
  readonly fd: number
  readonly #layout = epollLayout(process.arch)
  readonly #memory: Memory
  readonly #syscalls = syscallBatch()
  readonly #address: number
  readonly #one: number
  readonly #oneAt: number

  constructor() {
    this.#memory = new Memory((eventsMax + 1) * 16)
    this.#oneAt = eventsMax * 16
    this.#address = this.#memory.locate(0)
    this.#one = this.#memory.locate(this.#oneAt)
    this.fd = checked('epoll_create1', fastLibc().epoll_create1(EPOLL_CLOEXEC))
  }

  /**
   * Starts watching a descriptor. On failure, throws with the errno, for example EEXIST. A regular
   * file causes EPERM.
   */
  add(fd: number, events: number): void {
    this.#control(EPOLL_CTL_ADD, fd, events)
  }

  change(fd: number, events: number): void {
    this.#control(EPOLL_CTL_MOD, fd, events)
  }

  remove(fd: number): void {
    this.#control(EPOLL_CTL_DEL, fd, 0)
  }

  /**
   * Waits for events and returns their number. Read the events with `fdAt` and `eventsAt`. Returns
   * 0 on a timeout or a signal. The timeout must be finite, because this call blocks the thread and
   * a blocked thread keeps the process from exiting.
   */
  wait(timeoutMs: number): number {
    const { callees } = this.#syscalls
    const count = this.#syscalls.call(
      callees.epoll_wait,
      this.fd,
      this.#address,
      eventsMax,
      timeoutMs,
    )
    if (count >= 0) return count
    const number = errno()
    if (number === EINTR) return 0
    throw systemError('epoll_wait', number)
  }

  fdAt(index: number): number {
    return this.#memory.view.getInt32(index * this.#layout.size + this.#layout.data, true)
  }

  eventsAt(index: number): number {
    return this.#memory.view.getUint32(index * this.#layout.size, true)
  }

  close(): void {
    closeFd(this.fd)
  }

  #control(what: number, fd: number, events: number): void {
    const { view } = this.#memory
    view.setUint32(this.#oneAt, events, true)
    view.setInt32(this.#oneAt + this.#layout.data, fd, true)
    const result = this.#syscalls.call(
      this.#syscalls.callees.epoll_ctl,
      this.fd,
      what,
      fd,
      this.#one,
    )
    // The error message is built only on failure. Speed matters because this code runs for every
    // connection.
    if (result === -1) throw systemError(`epoll_ctl ${what} of descriptor ${fd}`, errno())
  }
}
