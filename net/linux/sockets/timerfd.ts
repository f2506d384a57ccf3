// Wraps timerfd_create(2). Unlike Node's timers, a timerfd can expire after much less than a
// millisecond.
//
//   struct itimerspec   0 interval: seconds, nanoseconds   16 first time: seconds, nanoseconds   (i64 each)

import { checked, libc } from '../../native/ffi.ts'
import { Memory } from '../../native/memory.ts'
import { syscallBatch } from '../../native/syscall-batch.ts'

const CLOCK_MONOTONIC = 1
const flags = 0o2004000 // TFD_CLOEXEC | TFD_NONBLOCK

/** A timer that lives as long as its thread. The constructor throws `unavailable`. */
export class TimerFd {
  readonly #syscalls = syscallBatch()
  readonly #time = new Memory(32)
  readonly fd: number = checked('timerfd_create', libc().timerfd_create(CLOCK_MONOTONIC, flags))

  /**
   * Resets the timer so that it becomes readable after the delay, which must be under a second. A
   * delay of 0 disarms the timer.
   */
  set(afterUs: number): void {
    const syscalls = this.#syscalls
    this.#time.view.setUint32(24, afterUs * 1_000, true)
    syscalls.call(syscalls.callees.timerfd_settime, this.fd, 0, this.#time.locate(0), 0)
  }
}
