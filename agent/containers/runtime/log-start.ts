// Log start: where reading may begin when only the last lines are asked for (`--tail`, `--since`), so that these
// cost the same in a log of any length. The files are walked from the end, a step at a time, until a whole step
// holds nothing that is asked for.
//
// That step is read too, for lines that have begun in it. One that has begun still earlier, while the other stream
// wrote all that, comes without its beginning.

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

/** Records that follow each other, and where the first begins. */
interface Step {
  readonly position: number
  readonly records: readonly LogRecord[]
}

/** Among so many bytes a record begins. */
const longestBytes = headerBytes + readBytes
const stepBytes = 4 * longestBytes

/** Of these files, the oldest first. Undefined: all is to be read. */
export async function findStart<File extends ReadableFile>(
  files: readonly File[],
  options: LogOptions,
): Promise<{ readonly file: File; readonly position: number } | undefined> {
  const { tail = Infinity, sinceMs = 0, untilMs = Infinity } = options
  const beganMs = await firstTime(files[0])
  if (tail === Infinity && sinceMs <= beganMs) return undefined
  // A time before the log's first is that of a clock which was not set: what stands before it may be younger.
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

/** From the end. What a power cut has spoilt is left out: then more is read than need be. */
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
 * Where whole records begin in a piece of a file. A program may print what looks like records; but these do not
 * follow each other without a gap beyond the end of the true one that holds them.
 */
function recordStarts(bytes: Buffer, isFromBeginning: boolean): readonly number[] {
  if (isFromBeginning) return chainFrom(bytes, 0)
  for (let at = 0; at < longestBytes; at++) {
    const starts = chainFrom(bytes, at).filter((start) => start >= longestBytes)
    if (starts.length > 0) return starts
  }
  return []
}

/** The whole records from there to the end; none if there is a gap. */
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
