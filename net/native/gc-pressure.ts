// Triggers cheap minor collections to free the short-lived buffers that Node allocates for each
// socket read.
//
// V8 sees these buffers as small objects, so they do not trigger a collection of the young
// generation. When their external memory reaches 64 MB, V8 collects the whole heap instead. At 100
// MB/s, those collections cost more than moving the data. Code that moves a lot of data therefore
// reports its byte counts here. After every 24 MB, this file runs a minor collection, which takes a
// millisecond.

import { collectGarbage } from './garbage.ts'

const bytesMax = 24 * 1024 * 1024
const eagerBytesMax = 4 * 1024 * 1024
/** An eager thread collects everything once it has grown by this much, and by a third. */
const growthBytesMin = 6 * 1024 * 1024

let bytesNoted = 0
let eagerCount = 0
/** The least memory that the thread has held since the last major collection by this file. */
let leastBytes = Infinity

/** Call this with the length of each buffer that is read from a socket. */
export function noteBuffer(length: number): void {
  bytesNoted += length
  if (bytesNoted < (eagerCount > 0 ? eagerBytesMax : bytesMax)) return
  bytesNoted = 0
  collectGarbage('minor')
  if (eagerCount > 0) limitGrowth()
}

/** Makes this thread spend a little time to hold little garbage, until the result is called. */
export function collectEagerly(): () => void {
  eagerCount++
  return () => void eagerCount--
}

/**
 * Runs a major collection if the thread has grown. Buffers that wait in a queue during two minor
 * collections move to the old generation, where V8 lets 64 MB of them accumulate.
 */
export function limitGrowth(): void {
  const heap = process.getBuiltinModule('node:v8').getHeapStatistics()
  const heldBytes = heap.used_heap_size + heap.external_memory
  leastBytes = Math.min(leastBytes, heldBytes)
  if (heldBytes - leastBytes < eagerBytesMax + Math.max(growthBytesMin, leastBytes / 3)) return
  leastBytes = Infinity
  collectGarbage('major')
}

/**
 * Call this with the length of each chunk of an image or another large file that the main thread
 * passes on. Each chunk exists in several buffers, for example before and after compression. Without
 * a minor collection every 1.5 MB, V8 collects an idle agent's whole heap for every 4 MB of the file.
 */
export function noteFileChunk(length: number): void {
  noteBuffer(16 * length)
}
