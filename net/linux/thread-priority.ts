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
/** This nice value gives a thread nine times the scheduling weight of a normal thread. */
const preferredNice = -10

/** A thread with this nice value has a third of the scheduling weight of a normal thread. */
const yieldingNice = 5

/** Lowers the priority of the calling thread relative to its current priority. */
export function deferThisThread(): void {
  const calls = libc()
  calls.setpriority(PRIO_PROCESS, 0, calls.getpriority(PRIO_PROCESS, 0) + yieldingNice)
}

/**
 * Raises the priority of the calling thread. Threads and programs that this thread starts do not
 * inherit the priority. Does nothing if the process lacks the necessary privilege, or if the agent
 * was started with a custom priority.
 */
export function preferThisThread(): void {
  const calls = libc()
  if (calls.getpriority(PRIO_PROCESS, 0) !== 0 || calls.sched_getscheduler(0) !== SCHED_OTHER)
    return
  const isOwn =
    calls.sched_setscheduler(0, SCHED_OTHER | SCHED_RESET_ON_FORK, Buffer.alloc(4)) === 0
  if (isOwn) calls.setpriority(PRIO_PROCESS, 0, preferredNice)
}
