// Logs of tasks on the wire, between a manager that wants them and the node that has them. The node opens the
// stream: it may be behind a NAT that lets nobody in.
//
//   manager                                          node
//     | -- logs.read: ticket, tasks, selection ----> |   request, from managers only
//     | <- logs: ticket ---------------------------- |   stream, opened by the node
//     | <- entry, entry, entry, end ---------------- |   frames, under the stream's flow control
//
//   manager without a connection to that node        another manager, which has one
//     | -- logs.where: node -----------------------> |   request
//     | -- logs.relay: node, tasks, selection -----> |   stream; the same frames come back on it
//
//   frame   [ entry, ... ]                                        MessagePack, its length before it
//   entry   [ task, 1 stdout | 2 stderr, time, bytes, details ]

import { concatBytes } from '../../core/base/bytes.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import { isId, type TaskId } from '../../core/base/id.ts'
import { type Fields, readCount, readFields, readFlag, readList, readOptional } from './check.ts'
import { decodeViews, encode } from './codec.ts'
import { createFrameParser, encodeFrame } from './length-frames.ts'

export const logKinds = {
  read: 'logs.read',
  stream: 'logs',
  where: 'logs.where',
  relay: 'logs.relay',
} as const

/** Which lines of a log are wanted. */
export interface LogSelection {
  readonly stdout: boolean
  readonly stderr: boolean
  readonly follow: boolean
  /** Milliseconds since 1970. */
  readonly sinceMs?: number
  readonly untilMs?: number
  /** Of these tasks only what is later; the first release sends all since `sinceMs`. */
  readonly sinceMsByTask?: Readonly<Record<string, number>>
  /** Last lines per task; absent: all. */
  readonly tail?: number
}

export interface LogRequestMessage {
  readonly tasks: readonly TaskId[]
  readonly log: LogSelection
}

/** One line, or a piece of a long one. */
export interface LogLine {
  readonly taskId: TaskId
  readonly stream: 'stdout' | 'stderr'
  /** RFC 3339 with nanoseconds. */
  readonly time: string
  readonly data: Uint8Array
  readonly details?: Readonly<Record<string, string>>
}

const tasksMax = 20_000
/** Data of one frame; longer lines go as several. */
const pieceBytesMax = 256 * 1024
const detailsBytesMax = 64 * 1024
/** Lines from which on a frame is closed: as much as a record of the channel holds. */
export const logBundleBytes = 16 * 1024
/** An entry without its data: two ids' worth of text. */
const entryBytes = 64
const frameBytesMax = logBundleBytes + pieceBytesMax + detailsBytesMax + 1024
const frameLimits = { bytesMax: frameBytesMax, depthMax: 3, itemsMax: 8_192 }

/** Reads what is asked for. Throws bad-request. */
export function readLogRequestMessage(fields: Fields): LogRequestMessage {
  const log = readFields(fields['log'], 'log')
  const time = (name: 'sinceMs' | 'untilMs'): { readonly [key: string]: number } => {
    const found = readOptional(log, name, () => readNumber(log, name))
    return found === undefined ? {} : { [name]: found }
  }
  const sinceMsByTask = readOptional(log, 'sinceMsByTask', () => readTimes(log['sinceMsByTask']))
  const tail = readOptional(log, 'tail', () => readCount(log, 'tail'))
  return {
    tasks: readList(fields, 'tasks', { max: tasksMax, item: readTaskId }),
    log: {
      stdout: readFlag(log, 'stdout'),
      stderr: readFlag(log, 'stderr'),
      follow: readFlag(log, 'follow'),
      ...time('sinceMs'),
      ...time('untilMs'),
      ...defined({ sinceMsByTask, tail }),
    },
  }
}

function readTimes(value: unknown): Readonly<Record<string, number>> {
  const times = readFields(value, 'sinceMsByTask')
  return Object.fromEntries(Object.keys(times).map((id) => [id, readNumber(times, id)]))
}

function readNumber(fields: Fields, name: string): number {
  const value = fields[name]
  if (typeof value === 'number' && Number.isFinite(value)) return value
  throw new CodedError('bad-request', `field ${name} must be a number`)
}

function readTaskId(value: unknown): TaskId {
  if (typeof value === 'string' && isId(value)) return value as TaskId
  throw new CodedError('bad-request', 'a list of tasks holds something that is no id')
}

/** The bytes of lines on the stream: each frame has as many of them as come to 16 KiB or so. */
export function encodeLogLines(lines: readonly LogLine[]): Uint8Array {
  const frames: Uint8Array[] = []
  let entries: unknown[] = []
  let bytes = 0
  const close = (): void => {
    if (entries.length > 0) frames.push(encodeFrame(encode(entries)))
    entries = []
    bytes = 0
  }
  for (const { taskId, stream, time, data, ...line } of lines) {
    // Details that do not fit are left out: the line matters more.
    const details = isShort(line.details) ? line.details : undefined
    for (let at = 0; at === 0 || at < data.length; at += pieceBytesMax) {
      const piece = data.subarray(at, at + pieceBytesMax)
      entries.push([taskId, stream === 'stdout' ? 1 : 2, time, piece, details ?? null])
      bytes += piece.length + entryBytes
      if (bytes >= logBundleBytes || details !== undefined) close()
    }
  }
  close()
  const [only] = frames
  return frames.length === 1 && only !== undefined ? only : concatBytes(frames)
}

function isShort(details: LogLine['details']): boolean {
  const texts = Object.entries(details ?? {}).flat()
  return texts.reduce((sum, text) => sum + text.length * 3 + 5, 0) <= detailsBytesMax
}

/** The lines of a stream, frame by frame, to its end. Throws bad-request, and what the stream throws. */
export async function* decodeLogLines(
  stream: AsyncIterable<Uint8Array>,
): AsyncIterable<readonly LogLine[]> {
  const parser = createFrameParser(frameBytesMax)
  for await (const bytes of stream) {
    for (const payload of parser.push(bytes)) {
      const entries = decodeViews(payload, frameLimits)
      if (!Array.isArray(entries)) throw noLine()
      yield entries.map(readLine)
    }
  }
  if (parser.heldBytes() > 0) throw new CodedError('bad-request', 'the logs end within a line')
}

function readLine(value: unknown): LogLine {
  const [task, stream, time, data, details]: readonly unknown[] = Array.isArray(value) ? value : []
  if ((stream !== 1 && stream !== 2) || typeof time !== 'string' || !(data instanceof Uint8Array)) {
    throw noLine()
  }
  const texts = details === null ? undefined : readFields(details, 'details')
  return {
    taskId: readTaskId(task),
    stream: stream === 1 ? 'stdout' : 'stderr',
    time,
    data,
    ...(texts === undefined
      ? {}
      : { details: Object.fromEntries(Object.entries(texts).map(([k, v]) => [k, String(v)])) }),
  }
}

function noLine(): CodedError {
  return new CodedError('bad-request', 'the logs hold something that is no line')
}
