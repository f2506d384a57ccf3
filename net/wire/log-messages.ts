// The messages that carry task logs from a node to a manager. The node opens the stream, because it may be behind a
// NAT that accepts no incoming connections.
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
import { CodedError } from '../../core/base/error.ts'
import { isId, type TaskId } from '../../core/base/id.ts'
import { count, flag, invalid, list, optional, readFields, refine, struct } from './check.ts'
import { decodeViews, encode } from './codec.ts'
import { createFrameParser, encodeFrame } from './length-frames.ts'

export const logKinds = {
  read: 'logs.read',
  stream: 'logs',
  where: 'logs.where',
  relay: 'logs.relay',
} as const

/** Selects the lines of a log. */
export interface LogSelection {
  readonly stdout: boolean
  readonly stderr: boolean
  readonly follow: boolean
  /** Milliseconds since 1970. */
  readonly sinceMs?: number
  readonly untilMs?: number
  /**
   * Overrides `sinceMs` with a later start time for individual tasks. Agents of Skep's first
   * release ignore this field and use `sinceMs`.
   */
  readonly sinceMsByTask?: Readonly<Record<string, number>>
  /** The number of most recent lines for each task. If absent, all lines are sent. */
  readonly tail?: number
}

/**
 * Reports whether a selection asks for the proxy's access log. Such a selection has neither stream,
 * and its only "task" is the ID of a service. A released manager relays that request intact, whereas
 * it would drop a new field. A released node finds no container with that ID, and sends no lines.
 */
export function isAccessSelection({ stdout, stderr }: LogSelection): boolean {
  return !stdout && !stderr
}

export interface LogRequestMessage {
  readonly tasks: readonly TaskId[]
  readonly log: LogSelection
}

/** One log line, or a piece of a long line. */
export interface LogLine {
  readonly taskId: TaskId
  readonly stream: 'stdout' | 'stderr'
  /** The timestamp, in RFC 3339 format with nanoseconds. */
  readonly time: string
  readonly data: Uint8Array
  readonly details?: Readonly<Record<string, string>>
}

const tasksMax = 20_000
/** The maximum size of the data in one entry. Longer lines are split. */
const pieceBytesMax = 256 * 1024
const detailsBytesMax = 64 * 1024
/**
 * No more log entries are added to a frame once it reaches this size. This is the amount of data
 * that the connection encrypts as one record.
 */
export const logBundleBytes = 16 * 1024
/** The approximate size of an entry without its data. */
const entryBytes = 64
const frameBytesMax = logBundleBytes + pieceBytesMax + detailsBytesMax + 1024
const frameLimits = { bytesMax: frameBytesMax, depthMax: 3, itemsMax: 8_192 }

const timesByTask = refine(readFields, (times) =>
  Object.fromEntries(Object.entries(times).map(([id, time]) => [id, finiteNumber(time, id)])),
)

/** Reads the fields that `logs.read` and `logs.relay` have in common. Throws `bad-request`. */
export const readLogRequestMessage = struct<LogRequestMessage>('logs', {
  tasks: list(readTaskId, tasksMax),
  log: struct<LogSelection>('log', {
    stdout: flag,
    stderr: flag,
    follow: flag,
    sinceMs: optional(finiteNumber),
    untilMs: optional(finiteNumber),
    sinceMsByTask: optional(timesByTask),
    tail: optional(count()),
  }),
})

function finiteNumber(value: unknown, name: string): number {
  if (typeof value === 'number' && Number.isFinite(value)) return value
  throw invalid(name, 'must be a number')
}

function readTaskId(value: unknown): TaskId {
  if (typeof value === 'string' && isId(value)) return value as TaskId
  throw new CodedError('bad-request', 'a list of tasks contains an invalid ID')
}

/** Encodes lines as frames of about 16 KiB each. */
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
    // The line's `details` are omitted if they are too large, so that the line itself can still be
    // sent.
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

/** Yields the lines of each frame until the stream ends. Throws `bad-request` or the stream's error. */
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
  if (parser.heldBytes() > 0)
    throw new CodedError('bad-request', 'the log stream ended in the middle of a line')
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
  return new CodedError('bad-request', 'the log stream contains an invalid entry')
}
