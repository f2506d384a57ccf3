// Implements backpressure for writable streams.

import type { Writable } from 'node:stream'

/**
 * Resolves when the stream can accept more data or has closed. Await it after `write` has returned
 * false.
 */
export function drained(output: Writable): Promise<void> {
  return new Promise((resolve) => {
    const done = (): void => {
      output.off('drain', done).off('close', done)
      resolve()
    }
    output.on('drain', done).on('close', done)
    if (output.destroyed) done()
  })
}
