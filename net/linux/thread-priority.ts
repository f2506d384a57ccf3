// Thread priority: threads that others wait for go before the rest. On one processor the main loop would otherwise
// get a sixth of it while V8 compiles on four threads and an image is unpacked, and its heartbeats would be late.
//
// Source: sched(7), "Resetting scheduling policy for child processes"; on Linux a nice value is a thread's own.

import { libc } from '../native/ffi.ts'

const PRIO_PROCESS = 0
const SCHED_OTHER = 0
const SCHED_RESET_ON_FORK = 0x4000_0000
/** Nine times the weight of a usual thread. */
const preferredNice = -10

/** A third of the weight of a usual thread. */
const yieldingNice = 5

/** Lets the calling thread come after the others, whatever priority those have been given. */
export function deferThisThread(): void {
  const calls = libc()
  calls.setpriority(PRIO_PROCESS, 0, calls.getpriority(PRIO_PROCESS, 0) + yieldingNice)
}

/**
 * Prefers the calling thread, and neither threads nor programs that it starts. Does nothing without the right to, and
 * where whoever has started the agent has chosen a priority.
 */
export function preferThisThread(): void {
  const calls = libc()
  if (calls.getpriority(PRIO_PROCESS, 0) !== 0 || calls.sched_getscheduler(0) !== SCHED_OTHER)
    return
  const isOwn =
    calls.sched_setscheduler(0, SCHED_OTHER | SCHED_RESET_ON_FORK, Buffer.alloc(4)) === 0
  if (isOwn) calls.setpriority(PRIO_PROCESS, 0, preferredNice)
}
