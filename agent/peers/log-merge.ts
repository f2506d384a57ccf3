// Merges the logs of several tasks into one stream. Existing lines are sorted by time. When logs
// are followed, lines are passed on as they arrive.

import { hasCode } from '../../core/base/error.ts'
import type { NodeId, TaskId } from '../../core/base/id.ts'
import type { LogSelection } from '../../net/wire/log-messages.ts'
import type { Executor, LogEntry } from '../containers/executor.ts'

export interface TaskLog extends LogEntry {
  readonly taskId: TaskId
  readonly nodeId: NodeId
}

/**
 * Merges the logs of tasks on one executor. Lines that arrive together are yielded as one batch. A
 * task without a container has an empty log.
 */
export function mergeLogs(
  executor: Pick<Executor, 'logs'>,
  options: {
    readonly tasks: readonly TaskId[]
    readonly nodeId: NodeId
    readonly log: LogSelection
    readonly signal: AbortSignal
  },
): AsyncIterable<readonly TaskLog[]> {
  const { tasks, nodeId, log, signal } = options
  const logOf = async function* (taskId: TaskId): AsyncIterable<readonly TaskLog[]> {
    const sinceMs = log.sinceMsByTask?.[taskId] ?? log.sinceMs
    const wanted = sinceMs === undefined ? log : { ...log, sinceMs }
    try {
      for await (const entries of executor.logs(taskId, wanted, signal)) {
        yield entries.map((entry) => ({ ...entry, taskId, nodeId }))
      }
    } catch (error) {
      if (!hasCode(error, 'not-found')) throw error
    }
  }
  return mergeEntries(tasks.map(logOf), log)
}

/**
 * Merges logs that are each sorted by time. With `follow`, it yields lines as they arrive instead
 * of sorting them.
 */
export async function* mergeEntries(
  logs: readonly AsyncIterable<readonly TaskLog[]>[],
  { follow }: { readonly follow: boolean },
): AsyncIterable<readonly TaskLog[]> {
  const sources = logs.map((entries) => entries[Symbol.asyncIterator]())
  try {
    yield* follow ? interleave(sources) : inOrder(sources)
  } finally {
    await Promise.all(sources.map((source) => source.return?.()))
  }
}

/** The maximum number of bytes to buffer while searching for the newest log lines. */
const heldBytesMax = 16 * 1024 * 1024
/** The estimated memory overhead of a line in addition to its text. */
const lineBytes = 200

/**
 * Yields the newest `count` lines of a finite log. If the buffered lines exceed the memory limit,
 * this function stops discarding lines, and yields the buffered lines and all later lines. The
 * result may therefore have more lines than requested, but never fewer.
 */
export async function* newestOf(
  log: AsyncIterable<readonly TaskLog[]>,
  count: number,
): AsyncIterable<readonly TaskLog[]> {
  let held: TaskLog[] = []
  let heldBytes = 0
  const forget = (): void => {
    for (const { data } of held.splice(0, held.length - count)) heldBytes -= data.length + lineBytes
  }
  let isPassing = false
  for await (const entries of log) {
    if (isPassing) {
      yield entries
      continue
    }
    for (const entry of entries) {
      held.push(entry)
      heldBytes += entry.data.length + lineBytes
    }
    // Discard old lines in bulk, because shifting the array for every line would take quadratic
    // time.
    if (held.length >= count * 2 || heldBytes > heldBytesMax) forget()
    if (heldBytes <= heldBytesMax) continue
    isPassing = true
    yield held
    held = []
  }
  if (held.length > count) forget()
  if (held.length > 0) yield held
}

type Source = AsyncIterator<readonly TaskLog[]>

/** A log and its current batch of entries. The entries before `at` have already been merged. */
interface Head {
  readonly source: Source
  readonly entries: readonly TaskLog[]
  readonly at: number
  readonly time: string
}

/**
 * Merges the logs by time using a heap. After an entry is taken, only the log that it came from is
 * advanced, so each output line needs a read from only one log.
 */
async function* inOrder(sources: readonly Source[]): AsyncIterable<readonly TaskLog[]> {
  const found = await Promise.all(sources.map(nextHead))
  const heads = found.filter((head) => head !== undefined)
  heads.sort((a, b) => (a.time < b.time ? -1 : 1)) // A sorted array is already a valid heap.
  let merged: TaskLog[] = []
  for (let first = heads[0]; first !== undefined; first = heads[0]) {
    const { entries, at, source } = first
    const isLast = heads.length === 1
    if (isLast) merged.push(...entries.slice(at))
    else merged.push(...entries.slice(at, at + 1))
    let next = isLast ? undefined : headAt(source, entries, at + 1)
    if (next === undefined) {
      yield merged
      merged = []
      next = (await nextHead(source)) ?? heads.pop()
    }
    if (next !== undefined && heads.length > 0) sink(heads, next)
  }
}

async function nextHead(source: Source): Promise<Head | undefined> {
  for (;;) {
    const { done, value } = await source.next()
    if (done === true) return undefined
    const head = headAt(source, value, 0)
    if (head !== undefined) return head
  }
}

function headAt(source: Source, entries: readonly TaskLog[], at: number): Head | undefined {
  const entry = entries[at]
  return entry === undefined ? undefined : { source, entries, at, time: sortable(entry.time) }
}

/**
 * Replaces the top element of the heap and restores the heap order. In that order, element n sorts
 * before elements 2n+1 and 2n+2.
 */
function sink(heads: Head[], head: Head): void {
  let at = 0
  for (;;) {
    let below = 2 * at + 1
    const [left, right] = [heads[below], heads[below + 1]]
    if (left === undefined) break
    if (right !== undefined && right.time < left.time) below++
    const smaller = right !== undefined && right.time < left.time ? right : left
    if (head.time <= smaller.time) break
    heads[at] = smaller
    at = below
  }
  heads[at] = head
}

/**
 * Yields batches from all logs as they arrive, reading at most one batch ahead in each log. Each
 * pending read is awaited only once. If a log is quiet, its read stays pending, and awaiting it
 * again for every line of the other logs would leak memory.
 */
async function* interleave(sources: readonly Source[]): AsyncIterable<readonly TaskLog[]> {
  const ready: {
    readonly source: Source
    readonly result: Promise<IteratorResult<readonly TaskLog[]>>
  }[] = []
  let wake: () => void = () => undefined
  const ask = (source: Source): void => {
    const result = source.next()
    const arrive = (): void => {
      ready.push({ source, result })
      wake()
    }
    result.then(arrive, arrive)
  }
  for (const source of sources) ask(source)
  for (let open = sources.length; open > 0; ) {
    const arrived = ready.shift()
    if (arrived === undefined) {
      await new Promise<void>((resolve) => {
        wake = resolve
      })
      continue
    }
    const { done, value } = await arrived.result
    if (done === true) open--
    else {
      ask(arrived.source)
      yield value
    }
  }
}

/**
 * Compares two RFC 3339 UTC times. They are compared as text after their fractions are padded to
 * nine digits.
 */
export function isBefore(a: Pick<LogEntry, 'time'>, b: Pick<LogEntry, 'time'>): boolean {
  return sortable(a.time) < sortable(b.time)
}

/**
 * The length of a timestamp as container engines write it, such as 2026-01-02T03:04:05.123456789Z.
 */
const wholeLength = 30

function sortable(time: string): string {
  if (time.length === wholeLength) return time
  const [whole = '', decimals = ''] = time.replace(/Z$/, '').split('.')
  return `${whole}.${decimals.padEnd(9, '0')}Z`
}
