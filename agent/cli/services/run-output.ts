// Follows the task of a one-off job from its creation to its end, and shows its output. The output
// comes from the task's log, so that nothing is missed and a deploy key can read it. Only a terminal
// with input is attached to the container.

import { parseTaskFailure } from '../../../core/object/task-failure.ts'
import { parseTaskWait } from '../../../core/object/task-wait.ts'
import { isFailedStart } from '../../../core/status/task-messages.ts'
import { formatFilters } from '../api.ts'
import type { TaskJson } from '../api-json.ts'
import type { CommandContext } from '../command.ts'
import {
  copyBytes,
  copyFrames,
  copyStreams,
  forwardSize,
  type StreamOptions,
} from '../containers/conversation.ts'
import { writeLine } from '../messages.ts'
import { hasEnded } from '../tasks/stop-wait.ts'
import { fullError } from '../tasks/task-errors.ts'
import { dependencyOf, findObstacle, oldestFirst } from './obstacles.ts'

export type RunStreams = StreamOptions

export type RunEnding =
  | { readonly type: 'exited'; readonly exitCode: number }
  | { readonly type: 'failed'; readonly reason: string }
  | { readonly type: 'interrupted' }
  | { readonly type: 'detached' }

interface Run {
  /** The ID of the job. */
  readonly id: string
  readonly streams: RunStreams
  /** Is aborted by Ctrl-C. */
  readonly signal: AbortSignal
}

/** The polling intervals while a change of the task is due, and while its output is streaming. */
const pollMs = { due: 100, streaming: 1000 }
/** A task that cannot start gets this long, because a node may be about to report what it lacks. */
const blockedMsMax = 5000

/** Throws if the connection is lost, or `not-found` if the job is removed. */
export async function followRun(context: CommandContext, run: Run): Promise<RunEnding> {
  try {
    const task = await awaitStart(context, run)
    if (!hasEnded(task) && task.Status?.State !== 'running')
      return { type: 'failed', reason: `the task cannot start: ${reasonOf(task)}` }
    return await awaitEnd(context, run, task)
  } catch (error) {
    if (run.signal.aborted) return { type: 'interrupted' }
    throw error
  }
}

/** Returns the first task, because an older leader replaces a task that was stopped. */
async function readTask(
  { api }: CommandContext,
  { id, signal }: Run,
): Promise<TaskJson | undefined> {
  const query = { filters: formatFilters({ service: [id] }) }
  return oldestFirst(await api.get<readonly TaskJson[]>('/tasks', { query, signal }))[0]
}

/** Returns the task when it has started, has ended, or will not start. */
async function awaitStart(context: CommandContext, run: Run): Promise<TaskJson> {
  const { io } = context
  let [shown, blockedSinceMs] = ['', Infinity]
  for (;;) {
    const task = await readTask(context, run)
    if (task !== undefined) {
      if (task.Status?.State === 'running' || hasEnded(task)) return task
      blockedSinceMs = isBlocked(task) ? Math.min(blockedSinceMs, io.now()) : Infinity
      if (io.now() - blockedSinceMs >= blockedMsMax) return task
      const text = isBlocked(task) ? '' : fullError(task)
      if (text !== '' && text !== shown) writeLine(io.stderr, `The task ${text}`)
      shown = text
    }
    await io.sleep(pollMs.due, run.signal)
  }
}

function isBlocked(task: TaskJson): boolean {
  const obstacle = findObstacle({ service: { ID: '' }, tasks: [task], nodes: new Set() })
  const type = parseTaskWait(task.Status?.Err)?.type
  const isAwaiting = dependencyOf(task) !== undefined || type === 'stop'
  const isUnplaced = task.Status?.State === 'pending' && !isAwaiting
  return obstacle?.type === 'blocked' || (obstacle !== undefined && isUnplaced)
}

async function awaitEnd(context: CommandContext, run: Run, started: TaskJson): Promise<RunEnding> {
  const { io } = context
  const [abandon, closed] = [new AbortController(), new AbortController()]
  const reading = { ...run, signal: AbortSignal.any([run.signal, abandon.signal]) }
  const isAttached = run.streams.isInput && !hasEnded(started)
  const seen = { bytes: 0 }
  const output = (
    isAttached
      ? attach(context, reading, { task: started, seen })
      : copyLog(context, reading, started)
  ).finally(() => closed.abort())
  output.catch(() => undefined)
  const pause = (): Promise<void> =>
    closed.signal.aborted
      ? io.sleep(pollMs.due, run.signal)
      : io.sleep(pollMs.streaming, AbortSignal.any([run.signal, closed.signal]))
  try {
    let task = started
    while (!hasEnded(task)) {
      await pause()
      // An attachment fails if the container exits first, which the task's state then shows.
      const isDetached =
        closed.signal.aborted &&
        (await output.catch((error: unknown) => {
          if (!isAttached || seen.bytes > 0) throw error
        }))
      if (isDetached === true) return { type: 'detached' }
      task = (await readTask(context, run)) ?? task
    }
    if (task.Status?.State === 'orphaned') return endingOf(context, task)
    if (!isAttached) await output
    else {
      // An attachment that arrives after the exit waits for another start, and may have no output.
      for (let bytes = -1; bytes < seen.bytes && !closed.signal.aborted; await pause())
        bytes = seen.bytes
      if (seen.bytes === 0) await copyLog(context, run, task)
    }
    return endingOf(context, task)
  } finally {
    abandon.abort()
    await output.catch(() => undefined)
  }
}

/** Copies the task's log from its beginning until the task has ended. */
async function copyLog({ api, io }: CommandContext, run: Run, task: TaskJson): Promise<false> {
  if (isUnstarted(task)) return false
  const query = { follow: '1', stdout: '1', stderr: '1' }
  const { body } = await api.stream('GET', `/tasks/${task.ID}/logs`, { query, signal: run.signal })
  await (run.streams.isTerminal ? copyBytes(body, io.stdout) : copyFrames(body, io))
  return false
}

/** Connects the terminal to the container, and returns true if the user has detached. */
async function attach(
  context: CommandContext,
  { streams, signal }: Run,
  { task, seen }: { readonly task: TaskJson; readonly seen: { bytes: number } },
): Promise<boolean> {
  const { api, io } = context
  const path = `/containers/${task.Status?.ContainerStatus?.ContainerID}`
  const connection = await api.upgrade(`${path}/attach?stream=1&logs=1&stdin=1&stdout=1&stderr=1`)
  const close = (): void => void connection.socket.destroy()
  if (signal.aborted) close()
  signal.addEventListener('abort', close)
  const writeVerbatim = (bytes: string | Uint8Array): void => {
    seen.bytes += bytes.length
    io.stdout.writeVerbatim(bytes)
  }
  const stopSize = await forwardSize(context, path)
  try {
    return await copyStreams(
      { ...io, stdout: { ...io.stdout, writeVerbatim } },
      connection,
      streams,
    )
  } finally {
    stopSize()
  }
}

function isUnstarted({ Status }: TaskJson): boolean {
  const { State: state = '', Err: error, ContainerStatus: container } = Status ?? {}
  return isFailedStart({ state, error, container })
}

function endingOf({ io }: CommandContext, task: TaskJson): RunEnding {
  const { State, Err, ContainerStatus } = task.Status ?? {}
  if (State === 'complete') return { type: 'exited', exitCode: 0 }
  if (isUnstarted(task))
    return { type: 'failed', reason: `the task cannot start: ${reasonOf(task)}` }
  const failure = parseTaskFailure(Err)
  // A task that exits immediately may report no container.
  const code =
    (failure?.type === 'start' ? undefined : failure?.exitCode) ?? ContainerStatus?.ExitCode
  const exitCode = State === 'failed' ? (code ?? 0) : 0
  if (exitCode <= 0)
    return {
      type: 'failed',
      reason: `the command was interrupted, and is not repeated: ${reasonOf(task)}`,
    }
  const isPlainExit = failure?.type === 'exit' && failure.reason === undefined
  if (!isPlainExit) writeLine(io.stderr, reasonOf(task))
  return { type: 'exited', exitCode }
}

function reasonOf(task: TaskJson): string {
  return fullError(task) || task.Status?.Message || 'its node gave no reason'
}
