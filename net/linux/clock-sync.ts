// Checks whether the system clock is synchronized. It uses adjtimex(2), which needs no privileges
// for reading.

import { libc } from '../native/ffi.ts'

/** TIME_ERROR, which means that the kernel considers the clock unsynchronized. */
const unsynchronized = 5
/** This is larger than struct timex on every architecture. */
const timexBytes = 256

/** Returns undefined if the kernel does not report the state, as in some containers. */
export function isClockSynchronized(): boolean | undefined {
  const state = libc().adjtimex(Buffer.alloc(timexBytes))
  return state < 0 ? undefined : state !== unsynchronized
}
