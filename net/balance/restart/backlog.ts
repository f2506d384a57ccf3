// Works off the clients that have queued up in an inherited socket at a limited rate. Passing on hundreds
// of them together would overflow the task's accept queue or receive buffer.

const stepMs = 5
/** After this many steps, clients are evidently arriving faster than the limited rate. */
const stepsMax = 400

/**
 * Calls `step` every few milliseconds until it reports that the queue is empty, and then calls
 * `onDone`. Returns a function that cancels both.
 */
export function workOffBacklog(step: () => boolean, onDone: () => void): () => void {
  let steps = 0
  const timer = setInterval(() => {
    if (!step() && ++steps < stepsMax) return
    clearInterval(timer)
    onDone()
  }, stepMs)
  return () => clearInterval(timer)
}
