// Finds where to start reading a log for `--tail` and `--since`, so that the cost of these options
// does not depend on the log's length. The log files are scanned backward, one block of records at
// a time. The scan ends at a block that contains no requested line.
//
// Reading starts at the beginning of that block, because the first requested line may begin in that
// block. A stdout line can begin in an even earlier block if only stderr was written between the
// parts of the line. The same is true with stdout and stderr swapped. Such a line is returned
// without its beginning.

import type { LogOptions } from '../executor.ts'
import {
  atMsOf,
  headerBytes,
  isHeader,
  type LogRecord,
  lengthAt,
  newline,
  readBytes,
  recordAt,
} from './log-record.ts'

export interface ReadableFile {
  readonly size: () => Promise<number>
  readonly bytes: (range: { readonly from: number; readonly to: number }) => Promise<Buffer>
}

/** A block of consecutive records, and the offset of its first record. */
interface Step {
  readonly position: number
  readonly records: readonly LogRecord[]
}

/** The size of the largest record. Any range of this length contains the start of a record. */
const longestBytes = headerBytes + readBytes
const stepBytes = 4 * longestBytes

/**
 * Returns the file and offset at which to start, or undefined to read everything. `files` is
 * ordered oldest first.
 */
export async function findStart<File extends ReadableFile>(
  files: readonly File[],
  options: LogOptions,
): Promise<{ readonly file: File; readonly position: number } | undefined> {
  const { tail = Infinity, sinceMs = 0, untilMs = Infinity } = options
  const beganMs = await firstTime(files[0])
  if (tail === Infinity && sinceMs <= beganMs) return undefined
  // If a record has an earlier time than the log's first record, it was written while the system
  // clock was not set. Such a record does not end the backward scan, because the records before it
  // may have later times.
  const isTooOld = (record: LogRecord): boolean =>
    atMsOf(record) < sinceMs && atMsOf(record) >= beganMs
  const isAsked = (record: LogRecord): boolean =>
    options[record.stream] && atMsOf(record) >= sinceMs && atMsOf(record) <= untilMs
  let lines = 0
  for (const file of files.toReversed()) {
    for await (const { position, records } of stepsBack(file)) {
      if (lines >= tail || records.every(isTooOld)) return { file, position }
      for (const record of records) if (isAsked(record)) lines += countLines(record.data)
    }
  }
  return undefined
}

async function firstTime(file: ReadableFile | undefined): Promise<number> {
  const head = await file?.bytes({ from: 0, to: headerBytes })
  return head?.length === headerBytes && isHeader(head, 0) ? atMsOf(recordAt(head, 0)) : 0
}

function countLines(data: Buffer): number {
  let count = 0
  for (let at = data.indexOf(newline); at !== -1; at = data.indexOf(newline, at + 1)) count++
  return count
}

/**
 * Yields the blocks of records in a file, starting at the end of the file. Corrupt data is skipped.
 * This is harmless, because it only causes more of the log to be read.
 */
async function* stepsBack(file: ReadableFile): AsyncIterable<Step> {
  for (let to = await file.size(); to > 0; ) {
    const from = Math.max(0, to - stepBytes)
    const bytes = await file.bytes({ from, to })
    const starts = recordStarts(bytes, from === 0)
    const [first] = starts
    to = from + (first ?? 0)
    if (first !== undefined)
      yield { position: to, records: starts.map((at) => recordAt(bytes, at)) }
  }
}

/**
 * Returns the offsets of the complete log records in part of a file. A container can print data
 * that looks like records. Such fake records always end within the real record that contains them,
 * which is at most `longestBytes` long. Offsets below `longestBytes` are therefore not trusted,
 * unless `bytes` starts at the beginning of the file.
 */
function recordStarts(bytes: Buffer, isFromBeginning: boolean): readonly number[] {
  if (isFromBeginning) return chainFrom(bytes, 0)
  for (let at = 0; at < longestBytes; at++) {
    const starts = chainFrom(bytes, at).filter((start) => start >= longestBytes)
    if (starts.length > 0) return starts
  }
  return []
}

/**
 * Returns the offsets of the consecutive log records that start at `from`. Returns an empty list if
 * one of the records has an invalid header.
 */
function chainFrom(bytes: Buffer, from: number): readonly number[] {
  const starts: number[] = []
  for (let at = from; bytes.length - at >= headerBytes; ) {
    if (!isHeader(bytes, at)) return []
    const length = lengthAt(bytes, at)
    if (length === undefined) break
    starts.push(at)
    at += headerBytes + length
  }
  return starts
}
