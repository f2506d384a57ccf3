// Collects requests for as long as more keep arriving, and then passes them on together. Each write
// to the Raft log costs messages, disk syncs and responses, which many commands can share. A
// request that arrives alone is passed on immediately.
//
//   event loop iteration   1      2      3      4
//   new requests           1      5      9      -      none arrived, so all 15 are passed on
//
// The batcher checks again in the next event loop iteration instead of setting a timer, so it never
// waits while the process is idle.

import type { Clock } from '../base/clock.ts'

/** The longest time that the first request of a batch waits for more requests. */
const waitMsMax = 2

/**
 * Returns a function that adds one request. `handOn` is called with each batch, in order of
 * arrival.
 */
export function createRequestBatcher<T>(
  clock: Pick<Clock, 'soon' | 'nextTurn' | 'steadyMs'>,
  handOn: (all: readonly T[]) => void,
): (one: T) => void {
  let waiting: T[] = []
  let seen = 0
  let firstAtMs = 0
  let wereMany = false

  const look = (): void => {
    const { length } = waiting
    const mayGrow = length > seen && (length > 1 || wereMany)
    if (mayGrow && clock.steadyMs() - firstAtMs < waitMsMax) {
      seen = length
      clock.nextTurn(look)
      return
    }
    const all = waiting
    waiting = []
    seen = 0
    wereMany = length > 1
    handOn(all)
  }
  return (one) => {
    if (waiting.push(one) > 1) return
    firstAtMs = clock.steadyMs()
    clock.soon(look)
  }
}
