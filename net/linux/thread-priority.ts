// Adjusts thread priorities so that latency-critical threads run first. This matters on a single
// CPU, for example while V8 compiles on four threads and another thread unpacks an image. With
// equal priorities, the main loop would then get only a sixth of the CPU time, and its heartbeats
// would be late.
//
// Source: sched(7), "Resetting scheduling policy for child processes". On Linux, each thread has
// its own nice value.

import { libc } from '../native/ffi.ts'

const PRIO_PROCESS = 0
const SCHED_OTHER = 0
const SCHED_RESET_ON_FORK = 0x4000_0000
/** These nice values give a thread nine and three times the scheduling weight of a normal thread. */
const niceOf = { highest: -10, high: -5 } as const

/**
 * Raises the priority of the calling thread. Threads and programs that this thread starts do not
 * inherit the priority. Does nothing if the process lacks the necessary privilege, or if the agent
 * was started with a custom priority.
 */
export function preferThisThread(priority: keyof typeof niceOf = 'highest'): void {
  const calls = libc()
  if (calls.getpriority(PRIO_PROCESS, 0) !== 0 || calls.sched_getscheduler(0) !== SCHED_OTHER)
    return
  const isOwn =
    calls.sched_setscheduler(0, SCHED_OTHER | SCHED_RESET_ON_FORK, Buffer.alloc(4)) === 0
  if (isOwn) calls.setpriority(PRIO_PROCESS, 0, niceOf[priority])
}
