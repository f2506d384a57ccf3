// Triggers cheap minor collections to free the short-lived buffers that Node allocates for each
// socket read.
//
// V8 sees these buffers as small objects, so it does not collect the young generation for them.
// When their external memory reaches 64 MB, it collects the whole heap, which at 100 MB/s costs
// more than moving the data. Code that moves much data therefore reports its byte counts here, and
// a minor collection, which takes a millisecond, runs after every 24 MB.

import { collectGarbage } from './garbage.ts'

const bytesMax = 24 * 1024 * 1024

let bytesNoted = 0

/** Call this with the length of each buffer that is read from a socket. */
export function noteBuffer(length: number): void {
  bytesNoted += length
  if (bytesNoted < bytesMax) return
  bytesNoted = 0
  collectGarbage('minor')
}
