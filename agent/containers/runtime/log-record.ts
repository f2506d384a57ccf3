// Parses the records of a container's log, which the launcher writes (see log-program.ts):
//
//   | seconds 8 | ns 8 | length 4 | stream 4 | bytes |

import type { LogEntry } from '../executor.ts'

export interface LogRecord {
  readonly stream: LogEntry['stream']
  readonly seconds: number
  readonly nanoseconds: number
  readonly data: Buffer
}

export const headerBytes = 24
/**
 * The maximum number of bytes that a launcher reads from the container's output at once. It equals
 * the maximum size of a Docker log entry.
 */
export const readBytes = 16 * 1024
export const newline = 10
/**
 * The maximum length that a log record's header can declare. A header with a greater length is
 * invalid, because no launcher writes records that large.
 */
const recordBytesMax = 1024 * 1024

/** Parses the complete record at the given offset. */
export function recordAt(bytes: Buffer, at: number): LogRecord {
  const from = at + headerBytes
  return {
    seconds: bytes.readUInt32LE(at) + bytes.readUInt32LE(at + 4) * 2 ** 32,
    nanoseconds: bytes.readUInt32LE(at + 8),
    stream: bytes.readUInt32LE(at + 20) === 2 ? 'stderr' : 'stdout',
    data: bytes.subarray(from, from + bytes.readUInt32LE(at + 16)),
  }
}

export function atMsOf({ seconds, nanoseconds }: LogRecord): number {
  return seconds * 1_000 + nanoseconds / 1_000_000
}

/**
 * Returns the offset of the next valid header. If there is none, returns the offset at which the
 * remaining bytes are too few to be checked.
 */
export function nextHeader(bytes: Buffer, from: number): number {
  let at = from
  while (bytes.length - at >= headerBytes && !isHeader(bytes, at)) at++
  return at
}

/**
 * Reports whether the bytes form a plausible header: seconds below 2^36, nanoseconds below 10^9, a
 * valid length, and stream 1 or 2.
 */
export function isHeader(bytes: Buffer, at: number): boolean {
  const stream = bytes.readUInt32LE(at + 20)
  return (
    (stream === 1 || stream === 2) &&
    bytes.readUInt32LE(at + 16) <= recordBytesMax &&
    bytes.readUInt32LE(at + 12) === 0 &&
    bytes.readUInt32LE(at + 8) < 1e9 &&
    bytes.readUInt32LE(at + 4) < 16
  )
}

/** Returns the data length of the record at an offset, or undefined if the record is incomplete. */
export function lengthAt(bytes: Buffer, at: number): number | undefined {
  if (bytes.length - at < headerBytes) return undefined
  const length = bytes.readUInt32LE(at + 16)
  return bytes.length - at < headerBytes + length ? undefined : length
}
