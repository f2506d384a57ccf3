// Accesses paths that a user has supplied from child processes. A system call on a mount that does
// not respond blocks its thread indefinitely, and a process cannot exit or execute an upgrade while
// one of its threads is blocked. path-operations.ts lists the operations.
//
// A child runs one operation at a time, and the operations on one path run in order. All paths share
// one child until an operation is slow. A child that misses its deadline is killed. If the kernel
// cannot end that child, its path fails immediately, so each path holds at most one child.

import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { MessageChannel, type MessagePort, parentPort } from 'node:worker_threads'
import { CodedError, type ErrorCode, reasonOf } from '../../core/base/error.ts'
import { untilAborted } from '../../net/base/abort.ts'
import { openDescriptorPair } from '../../net/linux/sockets/descriptor-passing.ts'
import { closeFd } from '../../net/native/ffi.ts'
import { ownProgram, startWithChannel } from './child.ts'
import { systemClock as clock } from './clock.ts'
import type { PathOperations, PathReply, PathRequest } from './path-operations.ts'
import { sendSharedFile } from './shared-file.ts'

/** A job thread sends this message, because only the main thread lives long enough to reap a child. */
export interface PathMessage {
  readonly type: 'path'
  readonly request: PathRequest
  readonly port: MessagePort
}

interface Call {
  readonly request: PathRequest
  readonly resolve: (reply: PathReply) => void
}

interface Child {
  readonly process: ChildProcess
  /** The socket that passes shared files to the child. */
  readonly socket: number
  state: 'idle' | 'busy' | 'slow' | 'killed' | 'stuck'
  call: Call | undefined
  cancelTimers: (() => void)[]
}

/** A disk that has spun down needs up to 20 seconds to respond. */
const defaultTimeoutMs = 30_000
/** Other paths wait this long for a busy child before they get another child. */
const patienceMs = 500
const idleMs = 2_000
/** Each child needs about 10 MB of memory. */
const childrenMax = 16
const waitingMax = 4096

const children = new Set<Child>()
const waiting = new Set<Call>()

/**
 * Runs an operation, whose first argument is an absolute path. Throws the operation's error with its
 * `code`, or `timeout`, `unavailable` or `resource-exhausted`. The deadline excludes the wait for
 * earlier operations. An operation that has timed out or was aborted may still take effect.
 */
export async function accessPath<Name extends keyof PathOperations>(
  name: Name,
  args: Parameters<PathOperations[Name]>,
  options: { readonly timeoutMs?: number; readonly signal?: AbortSignal } = {},
): Promise<Awaited<ReturnType<PathOperations[Name]>>> {
  const { timeoutMs = defaultTimeoutMs, signal = new AbortController().signal } = options
  signal.throwIfAborted()
  const reply = await (parentPort ? askMainThread : submit)({ name, args, timeoutMs }, signal)
  if (reply.type === 'result') return reply.value as Awaited<ReturnType<PathOperations[Name]>>
  if (reply.type === 'coded-error') throw new CodedError(reply.code, reply.message)
  throw Object.assign(new Error(reply.message), { code: reply.code, path: args[0] })
}

/** Runs the operation of a job thread on the main thread's children. */
export function relayPathMessage({ request, port }: PathMessage): void {
  const closed = new AbortController()
  port.on('message', () => undefined).once('close', () => closed.abort())
  submit(request, closed.signal).then(
    (reply) => port.postMessage(reply),
    () => port.close(),
  )
}

async function askMainThread(request: PathRequest, signal: AbortSignal): Promise<PathReply> {
  const { port1, port2: port } = new MessageChannel()
  parentPort?.postMessage({ type: 'path', request, port } satisfies PathMessage, [port])
  const [reply] = await untilAborted(once(port1, 'message'), signal).finally(() => port1.close())
  return reply
}

async function submit(request: PathRequest, signal: AbortSignal): Promise<PathReply> {
  if (waiting.size >= waitingMax) {
    return failure('resource-exhausted', `${waitingMax} file operations are already waiting`)
  }
  const { promise, resolve } = Promise.withResolvers<PathReply>()
  const call = { request, resolve }
  // A waiting caller keeps the process alive, but the children do not.
  const settled = new AbortController()
  clock.sleep(Infinity, settled.signal).catch(() => undefined)
  try {
    waiting.add(call)
    dispatch()
    return await untilAborted(promise, signal)
  } finally {
    waiting.delete(call)
    settled.abort()
  }
}

function dispatch(): void {
  for (const call of waiting) {
    const [path] = call.request.args
    const all = [...children]
    const holder = all.find((child) => child.call?.request.args[0] === path)
    const idle = all.find(({ state }) => state === 'idle')
    const mayStart = all.length < childrenMax && all.every(({ state }) => state !== 'busy')
    if (holder?.state === 'stuck') finish(call, timeoutOf(holder.call ?? call))
    else if (holder === undefined && (idle !== undefined || mayStart)) run(call, idle)
    else if (all.every(({ state }) => state === 'stuck')) {
      const text = `cannot access ${path} while ${childrenMax} other paths are not responding; repair or unmount their file systems`
      finish(call, failure('resource-exhausted', text))
    }
  }
}

function run(call: Call, idle: Child | undefined): void {
  waiting.delete(call)
  try {
    const child = idle ?? start()
    enter(child, 'busy', call.request.timeoutMs, () => {
      for (const each of [call, ...waiting]) {
        if (each.request.args[0] === call.request.args[0]) finish(each, timeoutOf(call))
      }
      kill(child)
    })
    child.call = call
    sendSharedFile(child.socket, call.request.args)
    child.process.send(call.request, (error) => {
      if (error === null || child.state !== 'busy' || !children.has(child)) return
      // An idle child can die unnoticed during a stall. It has not received the request, so a new one may run it.
      child.call = undefined
      if (idle === undefined) finish(call, crashOf(call, reasonOf(error)))
      else run(call, undefined)
      kill(child)
    })
  } catch (error) {
    finish(call, crashOf(call, reasonOf(error)))
  }
}

function start(): Child {
  const { process, socket } = spawnChild()
  const child: Child = { process, socket, state: 'idle', call: undefined, cancelTimers: [] }
  const end = (reason: string): void => {
    for (const cancel of child.cancelTimers) cancel()
    child.call?.resolve(crashOf(child.call, reason))
    if (children.delete(child)) closeFd(socket)
    dispatch()
  }
  process.on('error', (error) => end(reasonOf(error)))
  process.on('exit', (code, signal) => end(`it ended with ${signal ?? `code ${code}`}`))
  process.on('message', (message: PathReply | 'started') => {
    if (child.state !== 'busy' && child.state !== 'slow') return
    if (message === 'started') {
      child.cancelTimers.push(clock.after(patienceMs, () => mark(child, 'slow')))
      return
    }
    child.call?.resolve(message)
    child.call = undefined
    enter(child, 'idle', idleMs, () => kill(child))
    dispatch()
  })
  children.add(child)
  return child
}

function spawnChild(): Pick<Child, 'process' | 'socket'> {
  const { own, other } = openDescriptorPair()
  try {
    return { process: startWithChannel([...ownProgram(), '__access-paths'], other), socket: own }
  } catch (error) {
    closeFd(own)
    throw error
  } finally {
    closeFd(other)
  }
}

function kill(child: Child): void {
  child.process.kill('SIGKILL')
  enter(child, 'killed', idleMs, () => mark(child, 'stuck'))
  dispatch()
}

/** Changes the state, and calls `onLimit` unless another state is entered within `limitMs`. */
function enter(child: Child, state: Child['state'], limitMs: number, onLimit: () => void): void {
  for (const cancel of child.cancelTimers) cancel()
  child.state = state
  child.cancelTimers = [clock.after(limitMs, onLimit)]
}

function mark(child: Child, state: 'slow' | 'stuck'): void {
  child.state = state
  dispatch()
}

function finish(call: Call, reply: PathReply): void {
  waiting.delete(call)
  call.resolve(reply)
}

function timeoutOf({ request: { args, timeoutMs } }: Call): PathReply {
  const text = `${args[0]} did not respond within ${timeoutMs / 1000} seconds; check its disk or file server`
  return failure('timeout', text)
}

function crashOf({ request }: Call, reason: string): PathReply {
  return failure('unavailable', `the process that accesses ${request.args[0]} failed: ${reason}`)
}

function failure(code: ErrorCode, message: string): PathReply {
  return { type: 'coded-error', code, message }
}
