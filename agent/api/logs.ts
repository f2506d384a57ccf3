// Implements GET /services/{id}/logs and GET /tasks/{id}/logs in Docker's stream format.
//
// Without a terminal, each entry is sent as a frame (agent/base/log-frames.ts). With a terminal,
// the bytes are sent without framing. An entry has this layout:
//
//   [time ' '] [details ' '] line         (`timestamps=1`, `details=1`)

import type { ServerResponse } from 'node:http'
import { defined } from '../../core/base/defined.ts'
import { CodedError, formatError } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import { sanitizeText } from '../../core/base/text.ts'
import { formatTime } from '../../core/base/time.ts'
import { nodeName } from '../../core/object/node.ts'
import { isEnded, stateRank, type Task } from '../../core/object/task.ts'
import { formatNames, missedNodesMax } from '../../core/status/wording.ts'
import { findNode, findService, findTask } from '../../core/store/query.ts'
import type { View } from '../../core/store/view.ts'
import { isOlder } from '../base/api-version.ts'
import { drained } from '../base/drained.ts'
import { encodeFrame } from '../base/log-frames.ts'
import type { LogOptions } from '../containers/executor.ts'
import type { TaskLogEntry, UnavailableLog } from './backend.ts'
import type { ClusterRequestContext } from './cluster-context.ts'
import { isOn, param, readTime } from './http/request-context.ts'
import { joinFragments } from './log-fragments.ts'
import { collectMissedLogs } from './missed-logs.ts'
import { readView } from './read-view.ts'

/**
 * GET /services/{id}/logs returns the logs of a service's current and past tasks. With `follow`,
 * the stream also includes new tasks and continues until the service is removed. The Skep
 * parameter `node` selects the tasks of one node, and no other node is asked.
 */
export async function serviceLogs(call: ClusterRequestContext): Promise<void> {
  const options = readOptions(call)
  const view = await readView(call)
  const { id, spec } = findService(view, param(call))
  const reference = call.query.get('node')
  const node = reference ? findNode(view, reference) : undefined
  const isWanted = (task: Task): boolean =>
    task.serviceId === id && (node === undefined || task.nodeId === node.id)
  await streamLogs(call, {
    options,
    tasks: view.tasksOfService(id).filter(isWanted),
    isWanted,
    isOver: (now) => now.get('service', id) === undefined,
    isTerminal: spec.task.container.tty === true,
  })
}

/** GET /tasks/{id}/logs. With `follow`, the stream continues until the task has exited. */
export async function taskLogs(call: ClusterRequestContext): Promise<void> {
  const options = readOptions(call)
  const task = findTask(await readView(call), param(call))
  await streamLogs(call, {
    options,
    tasks: [task],
    isWanted: ({ id }) => id === task.id,
    isOver: (now) => isEnded(now.get('task', task.id)?.status.state ?? 'remove'),
    isTerminal: task.spec.container.tty === true,
  })
}

function readOptions(call: ClusterRequestContext): LogOptions {
  const stdout = isOn(call, 'stdout')
  const stderr = isOn(call, 'stderr')
  if (!stdout && !stderr) {
    throw new CodedError('bad-request', "must specify at least one of 'stdout' or 'stderr'")
  }
  const sinceMs = readTime(call, 'since')
  const untilMs = readTime(call, 'until')
  const tail = readTail(call.query.get('tail') ?? '')
  return {
    stdout,
    stderr,
    follow: isOn(call, 'follow'),
    ...defined({ sinceMs, untilMs, tail }),
  }
}

/**
 * Parses `?tail=`, the number of log lines to show. Returns undefined if the client wants all
 * lines. Throws `bad-request`.
 */
export function readTail(text: string): number | undefined {
  if (text === '' || text === 'all') return undefined
  if (/^-\d+$/.test(text)) {
    throw new CodedError('bad-request', 'negative tail values not supported')
  }
  if (!/^\d{1,9}$/.test(text)) {
    throw new CodedError('bad-request', 'tail value must be a positive integer or "all"')
  }
  return Number(text)
}

interface LogRequest {
  readonly options: LogOptions
  /** The tasks that exist when the request arrives. */
  readonly tasks: readonly Task[]
  /** Reports whether an existing or new task belongs in the stream. */
  readonly isWanted: (task: Task) => boolean
  /** Reports whether no further tasks can be added to the stream. */
  readonly isOver: (now: View) => boolean
  readonly isTerminal: boolean
}

/**
 * Holds the cancellation signal of a log stream, and a callback that reports nodes whose logs could
 * not be read.
 */
interface Reader {
  readonly signal: AbortSignal
  readonly onMissed: (missed: UnavailableLog) => void
}

async function streamLogs(call: ClusterRequestContext, asked: LogRequest): Promise<void> {
  const { response, signal } = call
  const isMultiplexed = !asked.isTerminal && !isOlder(call.version, '1.42')
  const subtype = isMultiplexed ? 'multiplexed-stream' : 'raw-stream'
  response.writeHead(200, { 'Content-Type': `application/vnd.docker.${subtype}` })
  // Send the headers now, because the client waits for them and the first log line may take a long
  // time.
  response.flushHeaders()
  try {
    if (asked.options.follow) await follow(call, asked)
    else {
      const missed: UnavailableLog[] = []
      const onMissed = (node: UnavailableLog): number => missed.push(node)
      await copyLogs(call, asked, { tasks: asked.tasks, reader: { signal, onMissed } })
      if (!signal.aborted) await warnOf(call, asked, missed)
    }
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    if (signal.aborted) return
    const text = Buffer.from(`Error grabbing logs: ${formatError(error)}\n`)
    response.write(asked.isTerminal ? text : encodeFrame('system', text))
  }
  response.end()
}

/** Writes the logs of the given tasks to the response until the logs end. */
async function copyLogs(
  call: ClusterRequestContext,
  asked: LogRequest,
  { tasks, reader }: { readonly tasks: readonly Task[]; readonly reader: Reader },
): Promise<void> {
  const { options } = asked
  const serviceOf = new Map(tasks.filter(mayHaveLogs).map((task) => [task.id, task.serviceId]))
  const format = formatOf(call, asked)
  const log = call.api.backend.logs([...serviceOf.keys()], options, reader)
  // The output of a terminal is a stream of bytes, in which a newline may never come.
  for await (const entries of asked.isTerminal ? log : joinFragments(log)) {
    if (reader.signal.aborted) return
    const pieces = entries
      .filter((entry) => options[entry.stream])
      .map((entry) => formatEntry(entry, serviceOf.get(entry.taskId) ?? '', format))
    if (pieces.length === 0) continue
    bundle(call.response)
    if (!call.response.write(Buffer.concat(pieces))) await drained(call.response)
  }
}

/**
 * Combines all writes of this event loop iteration into one, because a separate write for each line
 * is much slower.
 */
function bundle(response: ServerResponse): void {
  if (response.writableCorked > 0) return
  response.cork()
  setImmediate(() => response.uncork())
}

function formatOf(
  call: ClusterRequestContext,
  { isTerminal }: LogRequest,
): { readonly isTerminal: boolean; readonly hasTime: boolean; readonly hasDetails: boolean } {
  return { isTerminal, hasTime: isOn(call, 'timestamps'), hasDetails: isOn(call, 'details') }
}

/**
 * Writes a warning to the stderr stream of the response. The warning names the nodes whose logs are
 * missing. Docker's clients abort unless every log line names the task that produced it. The
 * warning is therefore sent as a log line of a task on the first of these nodes.
 */
async function warnOf(
  call: ClusterRequestContext,
  asked: LogRequest,
  missed: readonly UnavailableLog[],
): Promise<void> {
  const [first] = missed
  if (first === undefined) return
  const { view } = call.api.backend.stale()
  const names = missed.map(({ nodeId, reason }) => {
    const hostname = view.get('node', nodeId)?.description?.hostname
    return `node ${hostname ?? nodeId} is not available${hostname === undefined ? '' : ` (${reason})`}`
  })
  const hostnames = missed.map(({ nodeId: id }) => nodeName(view.get('node', id) ?? { id }))
  const reasons =
    missed.length > missedNodesMax
      ? `nodes ${formatNames(hostnames.sort())} are not available`
      : names.join(', ')
  const text = `warning: incomplete log stream. some logs could not be retrieved for the following reasons: ${sanitizeText(reasons)}\n`
  const entry: TaskLogEntry = {
    taskId: first.taskId,
    nodeId: first.nodeId,
    stream: 'stderr',
    data: Buffer.from(text),
    time: formatTime(call.api.backend.nowMs()),
  }
  const serviceId = view.get('task', first.taskId)?.serviceId ?? ''
  call.response.write(formatEntry(entry, serviceId, formatOf(call, asked)))
}

/** Streams logs as they are written, including the logs of tasks that start later. */
async function follow(call: ClusterRequestContext, asked: LogRequest): Promise<void> {
  const { backend } = call.api
  const stop = new AbortController()
  const missed = collectMissedLogs((nodes) => void warnOf(call, asked, nodes).catch(reject))
  const reader: Reader = {
    signal: AbortSignal.any([call.signal, stop.signal]),
    // With `follow`, a node whose logs are missing is reported immediately instead of at the end of
    // the stream, because the stream may never end.
    onMissed: missed.add,
  }
  const { promise, resolve, reject } = Promise.withResolvers<void>()
  const followed = new Set<TaskId>()
  let reading = 0
  const endIfOver = async (): Promise<void> => {
    if (reading === 0 && asked.isOver(backend.stale().view)) resolve()
  }
  const begin = (tasks: readonly Task[], options: LogOptions): void => {
    const fresh = tasks.filter(
      (task) => asked.isWanted(task) && hasBegun(task) && !followed.has(task.id),
    )
    if (fresh.length === 0) return
    for (const task of fresh) followed.add(task.id)
    reading += 1
    copyLogs(call, { ...asked, options }, { tasks: fresh, reader })
      .finally(() => {
        reading -= 1
      })
      .then(endIfOver)
      .catch(reject)
  }
  // `tail` does not apply to tasks that start later. Their logs are shown from the first line.
  const { tail: _, ...fromStart } = asked.options
  const unwatch = backend.watch((applied) => {
    begin(
      applied.flatMap(({ after }) => (after?.kind === 'task' ? [after] : [])),
      fromStart,
    )
    endIfOver().catch(reject)
  })
  call.signal.addEventListener('abort', () => resolve(), { once: true })
  try {
    begin(asked.tasks, asked.options)
    endIfOver().catch(reject)
    await promise
  } finally {
    unwatch()
    stop.abort()
    missed.close()
  }
}

/** Reports whether it is worth asking the task's node for logs. */
function mayHaveLogs({ status: { state, container } }: Task): boolean {
  if (container !== undefined) return true
  return stateRank(state) >= stateRank('starting') && state !== 'rejected'
}

/**
 * Reports whether the task's log can be followed. The log of a container that is still being
 * started would end immediately.
 */
function hasBegun({ status: { state, container } }: Task): boolean {
  return container !== undefined || stateRank(state) >= stateRank('running')
}

/** Encodes one log entry for the response. */
export function formatEntry(
  entry: TaskLogEntry,
  serviceId: string,
  format: {
    readonly isTerminal: boolean
    readonly hasTime: boolean
    readonly hasDetails: boolean
  },
): Buffer {
  const time = format.hasTime ? `${fixedTime(entry.time)} ` : ''
  const details = format.hasDetails ? `${formatDetails(entry, serviceId)} ` : ''
  const context = Buffer.from(time + details)
  if (format.isTerminal) return Buffer.concat([context, entry.data])
  return encodeFrame(entry.stream, context, entry.data)
}

const fixedTimeLength = '2026-01-02T03:04:05.123456789Z'.length

/** Pads the fractional seconds to nine digits, so that all timestamps have the same width. */
function fixedTime(time: string): string {
  if (time.length === fixedTimeLength) return time
  const match = /^([^.Z+]*)(?:\.(\d+))?(Z|[+-]\d\d:\d\d)$/.exec(time)
  return match === null ? time : `${match[1]}.${(match[2] ?? '').padEnd(9, '0')}${match[3]}`
}

/**
 * Formats the details of a log entry as a sorted list of URL-escaped key=value pairs. The details
 * are the IDs of the node, the service and the task, and the log driver's attributes.
 */
function formatDetails(entry: TaskLogEntry, serviceId: string): string {
  if (entry.details === undefined) {
    // This fast path matters because the function runs for every log line. IDs need no escaping.
    return `com.docker.swarm.node.id=${entry.nodeId},com.docker.swarm.service.id=${serviceId},com.docker.swarm.task.id=${entry.taskId}`
  }
  const details: Readonly<Record<string, string>> = {
    ...entry.details,
    'com.docker.swarm.node.id': entry.nodeId,
    'com.docker.swarm.service.id': serviceId,
    'com.docker.swarm.task.id': entry.taskId,
  }
  return Object.entries(details)
    .sort(([a], [b]) => (a < b ? -1 : 1))
    .map((pair) => pair.map(queryEscape).join('='))
    .join(',')
}

/** Escapes text like Go's url.QueryEscape. */
function queryEscape(text: string): string {
  return encodeURIComponent(text)
    .replaceAll('%20', '+')
    .replace(/[!'()*]/g, (one) => `%${one.charCodeAt(0).toString(16).toUpperCase()}`)
}
