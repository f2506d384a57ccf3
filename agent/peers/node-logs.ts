// Reads the logs of tasks on any nodes of the cluster as one stream.
//
//   client <-- manager <-- log-merge.ts <-+- this node's executor
//                                         +- log-streams.ts <-- log-sender.ts of another node
//
// Nodes send logs only to managers. A manager accepts from each node only the lines of that node's
// own tasks. A node that stops sending is abandoned after a timeout, because it would hold up the
// merged logs of all other nodes.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId, TaskId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { MessageHandler, RequestHandler, StreamHandler } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { decodeLogLines, type LogSelection, logKinds } from '../../net/wire/log-messages.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import type { Clock } from '../base/clock.ts'
import type { Executor } from '../containers/executor.ts'
import { isBefore, mergeEntries, mergeLogs, newestOf, type TaskLog } from './log-merge.ts'
import { createLogSender } from './log-sender.ts'
import { LogStreams, type NodeLogRequest } from './log-streams.ts'

export interface NodeLogsOptions {
  readonly ownId: NodeId
  readonly peers: Pick<Peers, 'request' | 'openStream' | 'peer'>
  readonly executor: Pick<Executor, 'logs'>
  readonly managers: () => readonly NodeId[]
  readonly clock: Pick<Clock, 'after' | 'sleep' | 'randomBytes'>
  readonly log: Log
}

/** A client's request for logs. */
export interface LogRequest {
  readonly tasks: readonly { readonly id: TaskId; readonly nodeId: NodeId }[]
  readonly log: LogSelection
  readonly signal: AbortSignal
  /** Reports whether to query the node now. A node that is down would only delay the other logs. */
  readonly isAsked: (nodeId: NodeId, tasks: readonly TaskId[]) => boolean
  /**
   * Reports whether these tasks can still produce output. If they cannot, a client that follows the
   * logs stops waiting for their unreachable node.
   */
  readonly isAlive: (tasks: readonly TaskId[]) => boolean
  /** Called at most once for each node whose logs could not be read completely. */
  readonly onMissed: (missed: {
    readonly nodeId: NodeId
    /**
     * The ID of one of the node's tasks. The failure is reported for this task, but applies to all
     * tasks of the node.
     */
    readonly taskId: TaskId
    readonly reason: string
  }) => void
}

export interface NodeLogs {
  /**
   * Returns the merged logs of the tasks. With `tail`, it returns the newest lines across all
   * tasks. A failure of one node does not interrupt the logs of other nodes.
   */
  readonly read: (request: LogRequest) => AsyncIterable<readonly TaskLog[]>
  /** The handlers that every node registers. */
  readonly nodeHandlers: { readonly requests: Readonly<Record<string, RequestHandler>> }
  /** The handlers that only managers register. */
  readonly managerHandlers: {
    readonly messages: Readonly<Record<string, MessageHandler>>
    readonly requests: Readonly<Record<string, RequestHandler>>
    readonly streams: Readonly<Record<string, StreamHandler>>
  }
}

/** The timeout for receiving the next log line. It does not apply with `--follow`. */
const silentMsMax = 15_000
/**
 * The delay before reconnecting to a node if the connection broke while the node's logs were being
 * followed.
 */
const retryMs = 1_000

export function createNodeLogs(options: NodeLogsOptions): NodeLogs {
  const streams = new LogStreams(options)
  const context = { ...options, streams }
  return {
    read: (request) => {
      const byNode = Map.groupBy(request.tasks, (task) => task.nodeId)
      const nodes = [...byNode].map(([nodeId, tasks]) => {
        const ids = tasks.map(({ id }) => id)
        return { nodeId, tasks: ids, request, lastTime: new Map(), isMissed: false }
      })
      return readNodes(context, nodes, request)
    },
    nodeHandlers: { requests: { [logKinds.read]: createLogSender(options) } },
    managerHandlers: { messages: {}, ...streams.handlers() },
  }
}

type ReadContext = NodeLogsOptions & { readonly streams: LogStreams }

interface NodeRead {
  readonly nodeId: NodeId
  readonly tasks: readonly TaskId[]
  readonly request: LogRequest
  /** The time of the last line received for each task. */
  readonly lastTime: Map<TaskId, string>
  isMissed: boolean
}

/**
 * Reads and merges the logs of all nodes. If `tail` is set, this function first selects the newest
 * lines across all nodes, and then follows the logs from that point. The selection is needed
 * because each node can apply `tail` only to its own tasks.
 */
async function* readNodes(
  context: ReadContext,
  nodes: readonly NodeRead[],
  { tasks, log, signal }: LogRequest,
): AsyncIterable<readonly TaskLog[]> {
  const read = (part: LogSelection): AsyncIterable<readonly TaskLog[]> =>
    mergeEntries(
      nodes.map((node) => readNode(context, node, part)),
      part,
    )
  const { tail = 0 } = log
  if (tail === 0 || tasks.length < 2) {
    yield* read(log)
    return
  }
  yield* newestOf(read({ ...log, follow: false }), tail)
  if (log.follow && !signal.aborted) yield* read(log)
}

/** Reads one node's logs. With `--follow`, a lost node is retried until it is reachable again. */
async function* readNode(
  context: ReadContext,
  node: NodeRead,
  wanted: LogSelection,
): AsyncIterable<readonly TaskLog[]> {
  const { nodeId, tasks, request, lastTime } = node
  const { signal, onMissed } = request
  const [taskId] = tasks
  if (taskId === undefined) return
  const miss = (reason: string): void => {
    if (!node.isMissed && !signal.aborted) onMissed({ nodeId, taskId, reason })
    node.isMissed = true
  }
  while (!signal.aborted) {
    const log = resumed(wanted, lastTime)
    const seen = new Map(lastTime)
    try {
      if (!request.isAsked(nodeId, tasks))
        throw new CodedError('unavailable', `node ${nodeId} is down`)
      for await (const entries of readOnce(context, nodeId, { tasks, log, signal })) {
        const fresh = seen.size === 0 ? entries : entries.filter((entry) => !isSeen(entry, seen))
        for (const entry of fresh) lastTime.set(entry.taskId, entry.time)
        yield fresh
      }
      return
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      miss(error.message)
      if (!wanted.follow || !isRetried(error) || !request.isAlive(tasks)) return
    }
    await context.clock.sleep(retryMs, signal).catch(() => undefined)
    if (!request.isAlive(tasks)) return
  }
}

async function* readOnce(
  { ownId, executor, streams, clock }: ReadContext,
  nodeId: NodeId,
  request: NodeLogRequest,
): AsyncIterable<readonly TaskLog[]> {
  if (nodeId === ownId) {
    yield* mergeLogs(executor, { ...request, nodeId })
    return
  }
  const { tasks, log, signal } = request
  const stream = await streams.open(nodeId, request)
  const stop = (): void => stream.reset()
  signal.addEventListener('abort', stop, { once: true })
  const asked = new Set(tasks)
  try {
    const all = decodeLogLines(stream)
    // With `--follow` there is no timeout, because a task may write nothing for days.
    for await (const lines of log.follow ? all : withIdleTimeout(all, { stream, nodeId, clock })) {
      yield lines.flatMap((line) => (asked.has(line.taskId) ? [{ ...line, nodeId }] : []))
    }
  } finally {
    signal.removeEventListener('abort', stop)
  }
}

/**
 * Yields the items of a stream. If the next item does not arrive in time, this function resets the
 * stream and throws `timeout`.
 */
async function* withIdleTimeout<T>(
  items: AsyncIterable<T>,
  from: {
    readonly stream: MuxStream
    readonly nodeId: NodeId
    readonly clock: Pick<Clock, 'after'>
  },
): AsyncIterable<T> {
  const { stream, nodeId, clock } = from
  const text = `node ${nodeId} has not sent any more logs for ${silentMsMax / 1_000} seconds`
  const late = new CodedError('timeout', text)
  const watch = (): (() => void) => clock.after(silentMsMax, () => stream.reset(late))
  let cancel = watch()
  try {
    for await (const item of items) {
      cancel()
      yield item
      cancel = watch()
    }
  } finally {
    cancel()
  }
}

/**
 * Reports whether the client already received this line before the connection to the node was lost.
 */
function isSeen(entry: TaskLog, seen: ReadonlyMap<TaskId, string>): boolean {
  const time = seen.get(entry.taskId)
  return time !== undefined && !isBefore({ time }, entry)
}

function isRetried(error: CodedError): boolean {
  return ['unavailable', 'timeout', 'no-leader'].includes(error.code)
}

/**
 * Returns the log options for reconnecting to a node, so that each log resumes at the last line
 * received.
 */
function resumed(log: LogSelection, lastTime: ReadonlyMap<TaskId, string>): LogSelection {
  const times = [...lastTime].map(([id, time]) => [id, Date.parse(time)] as const)
  const first = times.reduce((least, [, ms]) => Math.min(least, ms), Infinity)
  if (!Number.isFinite(first)) return log
  const { tail: _, ...rest } = log
  return { ...rest, sinceMs: first, sinceMsByTask: Object.fromEntries(times) }
}
