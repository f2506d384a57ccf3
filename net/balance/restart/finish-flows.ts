// Decides when connections may be closed before a released agent takes over. The ingress cannot see where a
// request ends, so it closes a connection when the task has sent the most recent data.

import type { ClientFlow } from '../backend.ts'

/** A connection that has been silent for this long is unlikely to be in the middle of a request. */
export const quietMs = 500
/** After this time, busy connections are closed between a response and the next request as well. */
export const patienceMs = 1_000
/** A client that has waited for this long is probably not expecting a response. */
const responseMsMax = 5_000

/** Closes the TCP connections that may end now, and reports whether none is worth waiting for. */
export function finishFlows(
  flows: readonly ClientFlow[],
  { nowMs, elapsedMs }: { readonly nowMs: number; readonly elapsedMs: number },
): boolean {
  let isDone = true
  for (const flow of flows) {
    const idleMs = nowMs - flow.activeAtMs()
    const mayEnd = flow.isAwaited()
      ? idleMs >= responseMsMax
      : idleMs >= quietMs || elapsedMs >= patienceMs
    if (mayEnd) flow.end()
    else isDone = false
  }
  return isDone
}
