// Young garbage: buffers that Node makes for each read of a socket, and that are done with at once.
//
// To V8 they are small objects with much memory behind them. It sees no reason to look at the young
// ones, and when 64 MB have come together it looks through the whole heap, old things and all: at
// 100 MB/s that costs more than to move the bytes. So whoever moves many bytes says how many, and
// after some MB the young ones alone are looked through, which takes a millisecond.

import { collectGarbage } from './garbage.ts'

const bytesMax = 24 * 1024 * 1024

let bytesNoted = 0

/** To be called with the length of what a socket has given. */
export function noteBuffer(length: number): void {
  bytesNoted += length
  if (bytesNoted < bytesMax) return
  bytesNoted = 0
  collectGarbage('minor')
}
