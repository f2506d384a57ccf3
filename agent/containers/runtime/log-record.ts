// A record of a container's log, as its launcher writes it (log-program.ts):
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
/** What a launcher reads at a time: as much as a log entry of Docker has. */
export const readBytes = 16 * 1024
export const newline = 10
/** A launcher reads less at once: what says that it is longer is no record. */
const recordBytesMax = 1024 * 1024

/** The whole one that begins there. */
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

/** Where the next record begins, from there on; where too little is left to tell, that place. */
export function nextHeader(bytes: Buffer, from: number): number {
  let at = from
  while (bytes.length - at >= headerBytes && !isHeader(bytes, at)) at++
  return at
}

/** Seconds below 2^36, nanoseconds below 10^9, a length that can be, stream 1 or 2. */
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

/** Undefined while the record is not whole. */
export function lengthAt(bytes: Buffer, at: number): number | undefined {
  if (bytes.length - at < headerBytes) return undefined
  const length = bytes.readUInt32LE(at + 16)
  return bytes.length - at < headerBytes + length ? undefined : length
}
