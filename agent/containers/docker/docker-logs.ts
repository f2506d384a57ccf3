// Parses Docker's log stream into entries. For a container without a terminal, each line is a frame
// (see agent/base/log-frames.ts). With a terminal there are no frames, and all lines count as
// stdout.
//
//   2026-01-02T03:04:05.123456789Z k=v,k2=v2 text\n

import { concatBytes } from '../../../core/base/bytes.ts'
import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { FrameDecoder } from '../../base/log-frames.ts'
import type { LogEntry, LogOptions } from '../executor.ts'

/** The maximum length of a log line. A stream with a longer line is treated as invalid. */
const lineBytesMax = 16 * 1024 * 1024
/** Log drivers split long lines into fragments of this size. */
const pieceBytes = 16 * 1024
/** The length of an RFC 3339 timestamp with nine decimals, a time zone and a trailing space. */
const timeBytesMax = 36
const newline = 10
const space = 32

/** Builds the query for GET /containers/ID/logs. Timestamps and details are always requested. */
export function logQuery(options: LogOptions): Readonly<Record<string, string | number | boolean>> {
  return {
    stdout: options.stdout,
    stderr: options.stderr,
    follow: options.follow,
    timestamps: true,
    details: true,
    tail: options.tail ?? 'all',
    ...(options.sinceMs === undefined ? {} : { since: seconds(options.sinceMs) }),
    ...(options.untilMs === undefined ? {} : { until: seconds(options.untilMs) }),
  }
}

/** Converts milliseconds to Docker's time format, "seconds.fraction". */
export function seconds(ms: number): string {
  const whole = Math.floor(ms / 1000)
  return `${whole}.${String(Math.floor(ms - whole * 1000)).padStart(3, '0')}`
}

/**
 * Parses a framed log stream and yields one batch of entries per chunk. Throws `damaged-data` if
 * the stream is invalid or stops in the middle of a frame.
 */
export async function* parseFrames(
  body: AsyncIterable<Uint8Array>,
): AsyncIterable<readonly LogEntry[]> {
  const decoder = new FrameDecoder()
  for await (const chunk of body) {
    const entries: LogEntry[] = []
    for (const { stream, bytes } of decoder.push(chunk)) {
      if (stream === 'system')
        throw new CodedError(
          'damaged-data',
          'the log stream contains an error instead of a log line',
        )
      entries.push(parseLine(bytes, stream))
    }
    if (entries.length > 0) yield entries
  }
  const { pendingBytes } = decoder
  if (pendingBytes > 0) {
    throw new CodedError('damaged-data', `the log stream ends ${pendingBytes} bytes into a frame`)
  }
}

/**
 * Parses the log stream of a container with a terminal. The parser must cope with a program that
 * never writes a newline.
 */
export async function* parseLines(
  body: AsyncIterable<Uint8Array>,
): AsyncIterable<readonly LogEntry[]> {
  let rest: Uint8Array = new Uint8Array()
  for await (const chunk of body) {
    rest = rest.length === 0 ? chunk : concatBytes([rest, chunk])
    const entries: LogEntry[] = []
    let end = rest.indexOf(newline)
    while (end !== -1) {
      entries.push(...parsePieces(rest.subarray(0, end + 1)))
      rest = rest.subarray(end + 1)
      end = rest.indexOf(newline)
    }
    for (let next = nextPiece(rest); next > 0; next = nextPiece(rest)) {
      entries.push(parseLine(rest.subarray(0, next), 'stdout'))
      rest = rest.subarray(next)
    }
    if (entries.length > 0) yield entries
  }
  if (rest.length > 0) yield [...parsePieces(rest)]
}

/**
 * Docker splits long log lines into fragments. Returns the offset of the second fragment in an
 * unfinished line, or 0 if that fragment has not arrived yet. Throws `damaged-data` if the line
 * exceeds the size limit without being split.
 */
function nextPiece(line: Uint8Array): number {
  if (line.length < pieceBytes + timeBytesMax) return 0
  const { data } = parseLine(line, 'stdout')
  if (data.length < pieceBytes + timeBytesMax) return 0
  if (startsWithTime(data.subarray(pieceBytes))) return line.length - data.length + pieceBytes
  if (line.length <= lineBytesMax) return 0
  throw new CodedError(
    'damaged-data',
    `invalid terminal log: ${line.length} bytes without a timestamp`,
  )
}

/**
 * Splits a line into its fragments. Docker sends a line over 16 KiB as several fragments. Each
 * fragment has a timestamp, and there is no newline between fragments.
 */
function* parsePieces(line: Uint8Array): Iterable<LogEntry> {
  let rest = line
  while (rest.length > 0) {
    const entry = parseLine(rest, 'stdout')
    const following = entry.data.subarray(pieceBytes)
    if (!startsWithTime(following)) {
      yield entry
      return
    }
    yield { ...entry, data: entry.data.subarray(0, pieceBytes) }
    rest = following
  }
}

function startsWithTime(bytes: Uint8Array): boolean {
  const head = new TextDecoder().decode(bytes.subarray(0, timeBytesMax))
  return /^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d+(Z|[+-]\d\d:\d\d) /.test(head)
}

function parseLine(line: Uint8Array, stream: LogEntry['stream']): LogEntry {
  const timeEnd = line.indexOf(space)
  const detailsEnd = timeEnd === -1 ? -1 : line.indexOf(space, timeEnd + 1)
  if (detailsEnd === -1) return { stream, time: '', data: line }
  const text = Buffer.from(line.buffer, line.byteOffset, detailsEnd)
  const details = parseDetails(text.toString('utf8', timeEnd + 1))
  return {
    stream,
    time: text.toString('latin1', 0, timeEnd),
    data: line.subarray(detailsEnd + 1),
    ...defined({ details }),
  }
}

function parseDetails(source: string): Readonly<Record<string, string>> | undefined {
  return source === ''
    ? undefined
    : Object.fromEntries(new URLSearchParams(source.replaceAll(',', '&')))
}
