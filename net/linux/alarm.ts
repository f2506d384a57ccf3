// Lets the kernel end this process at a deadline. Unlike a timer, this works even if the event loop
// is blocked, or if the exit waits for a thread.

import { libc } from '../native/ffi.ts'

/** Terminates the process with SIGALRM after this time. A later call replaces the deadline. */
export function terminateAfter(seconds: number): void {
  libc().alarm(seconds)
}
