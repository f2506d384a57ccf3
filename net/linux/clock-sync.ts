// Whether something keeps this machine's clock right: adjtimex(2), which needs no rights when it only asks.

import { libc } from '../native/ffi.ts'

/** TIME_ERROR: nobody has set the clock for so long that the kernel no longer vouches for it. */
const unsynchronized = 5
/** More than struct timex has on any machine. */
const timexBytes = 256

/** Undefined where the kernel does not say, as in some containers. */
export function isClockSynchronized(): boolean | undefined {
  const state = libc().adjtimex(Buffer.alloc(timexBytes))
  return state < 0 ? undefined : state !== unsynchronized
}
