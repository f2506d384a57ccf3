// Timer descriptors (timerfd_create(2)): readable after a time that may be far shorter than the millisecond of
// Node's timers.
//
//   struct itimerspec   0 interval: seconds, nanoseconds   16 first time: seconds, nanoseconds   (i64 each)

import { checked, libc } from '../../native/ffi.ts'
import { Memory } from '../../native/memory.ts'
import { syscallBatch } from '../../native/syscall-batch.ts'

const CLOCK_MONOTONIC = 1
const flags = 0o2004000 // TFD_CLOEXEC | TFD_NONBLOCK

/** Lives as long as the thread. Throws unavailable. */
export class TimerFd {
  readonly #syscalls = syscallBatch()
  readonly #time = new Memory(32)
  readonly fd: number = checked('timerfd_create', libc().timerfd_create(CLOCK_MONOTONIC, flags))

  /** Unreadable from now on, until so much later: less than a second. With 0 it stays so. */
  set(afterUs: number): void {
    const syscalls = this.#syscalls
    this.#time.view.setUint32(24, afterUs * 1_000, true)
    syscalls.call(syscalls.callees.timerfd_settime, this.fd, 0, this.#time.locate(0), 0)
  }
}
