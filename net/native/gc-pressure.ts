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

let bytesNoted = 0

/** Call this with the length of each buffer that is read from a socket. */
export function noteBuffer(length: number): void {
  bytesNoted += length
  if (bytesNoted < bytesMax) return
  bytesNoted = 0
  collectGarbage('minor')
}

/**
 * Call this with the length of each chunk of an image or another large file that the main thread
 * passes on. Each chunk exists in several buffers, for example before and after compression. Without
 * a minor collection every 1.5 MB, V8 collects an idle agent's whole heap for every 4 MB of the file.
 */
export function noteFileChunk(length: number): void {
  noteBuffer(16 * length)
}
