// Runs child processes in two ways. A process such as ssh can act as a connection through its stdin
// and stdout. Alternatively, a process can be given some input and run to completion.

import {
  type ChildProcess,
  type ChildProcessByStdio,
  type StdioOptions,
  spawn,
} from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { Duplex, PassThrough, Readable, type Writable } from 'node:stream'
import { assert } from '../../core/base/assert.ts'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import { isExecutable } from '../../net/base/assets.ts'

/**
 * Starts a program and returns its stdin and stdout as one stream. Its stderr is inherited unless
 * an `observer` is given. If the program cannot be started or exits with a non-zero code, the
 * stream fails with the error that `explain` returns.
 */
export function connectProgram(
  words: readonly [string, ...string[]],
  explain: (reason: number | null | Error) => Error = (reason) =>
    reason instanceof Error ? reason : new Error(`${words[0]} exited with code ${reason}`),
  observer: {
    readonly onErrorOutput?: (text: string) => void
    readonly onExit?: () => void
    /** Returns the error that ends the stream if the program's first output is wrong. */
    readonly checkStart?: (bytes: Buffer) => Error | undefined
  } = {},
): Duplex {
  const { onErrorOutput, onExit, checkStart } = observer
  const [program, ...args] = words
  const child =
    onErrorOutput === undefined
      ? spawn(program, args, { stdio: ['pipe', 'pipe', 'inherit'] })
      : spawn(program, args)
  child.stderr?.on('data', (bytes: Buffer) => onErrorOutput?.(bytes.toString()))
  if (onExit !== undefined) child.once('exit', onExit).once('error', onExit)
  const stream = new Duplex({
    read: () => void child.stdout.resume(),
    write: (bytes, _, done) => {
      if (child.stdin.write(bytes)) done()
      else child.stdin.once('drain', done)
    },
    final: (done) => void child.stdin.end(done),
    destroy: (error, done) => {
      child.kill()
      done(error)
    },
  })
  child.stdout.once('data', (bytes) => {
    const error = checkStart?.(bytes)
    if (error !== undefined) stream.destroy(error)
  })
  child.stdout.on('data', (bytes) => {
    if (!stream.destroyed && !stream.push(bytes)) child.stdout.pause()
  })
  // Ignore a broken pipe. It means that the child process is exiting, and the exit status explains
  // the failure better.
  child.stdin.on('error', () => undefined)
  child.on('error', (error) => stream.destroy(explain(error)))
  child.on('close', (code) => {
    if (code === 0) stream.push(null)
    else stream.destroy(explain(code))
  })
  return stream
}

/** Returns the error for text that ssh has delivered before the output of the remote program. */
export function loginScriptError(bytes: Buffer): Error {
  const text = JSON.stringify(bytes.toString('utf8', 0, 80).trim().split('\n')[0])
  return new Error(
    `the remote machine sent the unexpected text ${text}, probably from a login script such as ~/.bashrc: make the script print only in interactive shells`,
  )
}

/**
 * Starts a program that outlives this process. All errors are ignored, even a missing executable.
 */
export function startDetached([program, ...args]: readonly [string, ...string[]]): void {
  spawn(program, args, { stdio: 'ignore', detached: true })
    .on('error', () => undefined)
    .unref()
}

/**
 * Runs a shell script in a process that is not a child of this one and shares its output. Resolves
 * when the script has started.
 */
export async function startShellDetached(
  script: string,
  { args, inputFd }: { readonly args: readonly string[]; readonly inputFd: number },
): Promise<void> {
  const child = spawn('/bin/sh', ['-c', `{\n${script}\n} <&3 3<&- &`, ...args], {
    stdio: ['ignore', 'inherit', 'inherit', inputFd],
    detached: true,
  })
  const [code] = await once(child, 'exit')
  if (code !== 0) throw new Error('/bin/sh could not start a process')
}

export interface ProgramOptions {
  readonly input: string
  readonly timeoutMs: number
  readonly isQuiet?: boolean
}

/** The maximum size of a program's output. */
const outputBytesMax = 1024 * 1024

/**
 * Runs a program with the given input and returns its output. If the program fails, the result's
 * `failure` field says why. The program is killed if it exceeds the timeout or the output limit.
 * Its stderr is inherited unless `isQuiet` is set.
 */
export function runProgram(
  [program, ...args]: readonly [string, ...string[]],
  { input, timeoutMs, isQuiet = false }: ProgramOptions,
): Promise<{ readonly output: string; readonly failure?: string }> {
  const child = spawn(program, args, { stdio: ['pipe', 'pipe', isQuiet ? 'ignore' : 'inherit'] })
  const { promise, resolve } = Promise.withResolvers<{ output: string; failure?: string }>()
  const chunks: Buffer[] = []
  let size = 0
  const end = (failure?: string): void => {
    const output = Buffer.concat(chunks).toString('utf8')
    resolve(failure === undefined ? { output } : { output, failure })
  }
  const giveUp = (failure: string): void => {
    end(failure)
    child.kill('SIGKILL')
    // Close the pipe explicitly, because the program's own children could keep it open.
    child.stdout.destroy()
  }
  AbortSignal.timeout(timeoutMs).addEventListener('abort', () =>
    giveUp(`did not respond within ${timeoutMs / 1000} seconds`),
  )
  child.stdout.on('data', (bytes: Buffer) => {
    chunks.push(bytes)
    size += bytes.length
    if (size > outputBytesMax) giveUp(`wrote more than ${outputBytesMax} bytes`)
  })
  // Ignore write errors, because a program may exit without reading its input. The exit code shows
  // whether the program failed.
  child.stdin.on('error', () => undefined)
  child.on('error', (error: NodeJS.ErrnoException) => {
    end(error.code === 'ENOENT' ? 'is not installed' : `cannot be started: ${error.message}`)
  })
  child.on('close', (code, signal) => {
    if (code === 0) end()
    else end(code === null ? `was terminated by ${signal}` : `exited with code ${code}`)
  })
  child.stdin.end(input)
  return promise
}

export interface ShownProgramOptions {
  /** The variables in addition to those of this process. */
  readonly env: Readonly<Record<string, string>>
  /** Discards the program's stdout. */
  readonly isQuiet: boolean
}

/**
 * Runs a program whose output the user watches on stderr, and returns why it failed. The program has
 * no time limit, and ends with this process.
 */
export async function showProgram(
  [program, ...args]: readonly [string, ...string[]],
  { env, isQuiet }: ShownProgramOptions,
): Promise<string | undefined> {
  const kill = new AbortController()
  const onExit = (): void => kill.abort()
  process.once('exit', onExit)
  try {
    const child = spawn(program, args, {
      env: { ...process.env, ...env },
      stdio: ['ignore', isQuiet ? 'ignore' : 2, 'inherit'],
      signal: kill.signal,
    })
    const [code, signal] = await once(child, 'exit')
    if (code === 0) return undefined
    return code === null ? `was terminated by ${signal}` : `exited with code ${code}`
  } catch (error) {
    return `cannot be started: ${reasonOf(error)}`
  } finally {
    process.off('exit', onExit)
  }
}

/**
 * Starts a program in the root directory with only the given environment, and resolves when it runs.
 * Its stderr is discarded.
 */
export async function startIsolated(
  [program, ...args]: readonly [string, ...string[]],
  env: Readonly<Record<string, string | undefined>>,
): Promise<ChildProcessByStdio<Writable, Readable, null>> {
  const child = spawn(program, args, { env, cwd: '/', stdio: ['pipe', 'pipe', 'ignore'] })
  await once(child, 'spawn')
  return child.on('error', () => undefined)
}

export interface ChildStreams {
  readonly input: Writable
  readonly output: Readable
  /** The output on descriptor 4. */
  readonly reports: Readable
  readonly kill: () => void
}

/** Starts a program that gets `fd` as its descriptor 3, and resolves when it runs. */
export async function startWithDescriptor(
  [program, ...args]: readonly [string, ...string[]],
  fd: number | undefined,
): Promise<ChildStreams> {
  const child = spawn(program, args, {
    env: { LD_LIBRARY_PATH: process.env['LD_LIBRARY_PATH'] },
    cwd: '/',
    stdio: ['pipe', 'pipe', 'ignore', fd ?? 'ignore', 'pipe'],
  })
  await once(child, 'spawn')
  const { stdin: input, stdout, stdio } = child.on('error', () => undefined)
  const reports = stdio[4]
  assert(input !== null && stdout !== null && reports instanceof Readable, 'the child has pipes')
  for (const stream of [input, stdout, reports]) stream.on('error', () => undefined)
  // Node discards the output of a child that has exited, unless a reader is attached.
  const [output, lines] = [stdout.pipe(new PassThrough()), reports.pipe(new PassThrough())]
  const kill = (): void => {
    child.kill('SIGKILL')
    for (const stream of [input, stdout, reports]) stream.destroy()
  }
  return { input, output, reports: lines, kill }
}

/**
 * Starts a Node program that shares only a message channel with this process, and `fd` as its
 * descriptor 4. The program does not keep this process alive. The caller must listen for the 'error'
 * event.
 */
export function startWithChannel(
  [program, ...args]: readonly [string, ...string[]],
  fd: number,
): ChildProcess {
  const child = spawn(program, args, {
    env: { LD_LIBRARY_PATH: process.env['LD_LIBRARY_PATH'] },
    cwd: '/',
    stdio: ['ignore', 'ignore', 'ignore', 'ipc', fd],
    serialization: 'advanced',
  })
  child.unref()
  child.channel?.unref()
  return child
}

/**
 * Starts a program in its own session, which gets `fd` as its descriptor 3 and outlives this process.
 * Returns its ID, or throws `unavailable`.
 */
export function startIndependent(
  [program, ...args]: readonly [string, ...string[]],
  { fd, onExit }: { readonly fd: number; readonly onExit: (how: string) => void },
): number {
  const child = spawn(program, args, {
    // One malloc arena saves memory.
    env: { LD_LIBRARY_PATH: process.env['LD_LIBRARY_PATH'], MALLOC_ARENA_MAX: '1' },
    cwd: '/',
    stdio: ['ignore', 'ignore', 'ignore', fd],
    detached: true,
  })
  child.on('error', () => undefined).unref()
  child.on('exit', (code, signal) =>
    onExit(signal === null ? `exited with code ${code}` : `was killed by ${signal}`),
  )
  if (child.pid !== undefined) return child.pid
  throw new CodedError(
    'unavailable',
    'the machine has run out of processes, memory or file descriptors',
  )
}

/** Starts a program in its own session, with these three descriptors and only this environment. */
export function startInSession(
  [program, ...args]: readonly [string, ...string[]],
  { stdio, env }: { readonly stdio: StdioOptions; readonly env: NodeJS.ProcessEnv },
): ChildProcess {
  const child = spawn(program, args, { env, cwd: '/', stdio, detached: true })
  child.unref()
  return child
}

/** Returns the command that starts this agent. After an upgrade, the installed file may differ. */
export function ownProgram(): readonly [string, ...string[]] {
  if (isExecutable()) return ['/proc/self/exe']
  // Node does not strip the types of files that npm has installed (npm/agent.sh).
  const hook = join(import.meta.dirname, '../npm/strip-types.mjs')
  const flags = hook.includes('/node_modules/') ? ['--import', hook] : []
  return [
    process.execPath,
    '--disable-warning=ExperimentalWarning',
    ...flags,
    join(import.meta.dirname, '../main.ts'),
  ]
}
