// Reads the contents of a write piece by piece, whether they are in memory or in an open file.
// The functions block, so the main thread must not use them for a file on a disk.

import { closeSync, openSync, readSync, writeFileSync } from 'node:fs'
import { CodedError } from '../../../core/base/error.ts'
import { checked, closeFd, cString, libc } from '../../../net/native/ffi.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import type { FileContents } from '../contracts.ts'

const pieceBytes = 256 * 1024
const MFD_CLOEXEC = 1

export function* piecesOf(contents: FileContents): Generator<Uint8Array, void> {
  for (let at = 0; at < contents.length; at += pieceBytes) {
    yield sliceOf(contents, at, Math.min(at + pieceBytes, contents.length))
  }
}

/** Returns a view of contents that are in memory, or reads a part of a file into a new buffer. */
export function sliceOf(contents: FileContents, start: number, end: number): Uint8Array {
  if (contents instanceof Uint8Array) return contents.subarray(start, end)
  noteBuffer(end - start)
  const bytes = Buffer.allocUnsafeSlow(end - start)
  if (readSync(contents.fd, bytes, 0, bytes.length, start) === bytes.length) return bytes
  throw new CodedError('internal', `a temporary file has fewer than ${contents.length} bytes`)
}

/**
 * Runs `work` with an empty file in memory. Unlike a buffer, the file can be shared with a child
 * process, and is freed without a garbage collection.
 */
export async function withMemoryFile<T>(work: (fd: number) => Promise<T>): Promise<T> {
  const fd = openMemoryFile()
  try {
    return await work(fd)
  } finally {
    closeSync(fd)
  }
}

/** Appends to a file of `withMemoryFile`. */
export function appendInMemory(fd: number, bytes: Uint8Array): void {
  writeFileSync(fd, bytes)
}

/** Returns the bytes that `fill` has written to an empty file. `fill` returns their number. */
export function readThroughFile(fill: (fd: number) => Promise<number>): Promise<Uint8Array> {
  return withMemoryFile(async (fd) => {
    const length = await fill(fd)
    return sliceOf({ fd, length }, 0, length)
  })
}

function openMemoryFile(): number {
  const fd = checked('file in memory', libc().memfd_create(cString('pack'), MFD_CLOEXEC))
  try {
    // When a thread is terminated, Node closes only the descriptors that Node has opened.
    return openSync(`/proc/self/fd/${fd}`, 'r+')
  } finally {
    closeFd(fd)
  }
}
