// A monotonic clock for threads that run without an event loop.

/** Returns the milliseconds since an arbitrary starting point. The value never decreases. */
export function steadyMs(): number {
  return performance.now()
}
