// Child: programs that somebody asks. One may stand for a socket, as ssh does: what it reads and writes is the
// connection. Others are given a text, and answer with one.

import { spawn } from 'node:child_process'
import { Duplex } from 'node:stream'

/**
 * Starts a program whose standard input and output are a stream to somewhere. What it writes to standard
 * error is shown; an end with another code than 0 breaks the stream. `explain` makes the error of that code, or of
 * the reason why there is no such program.
 */
export function connectProgram(
  words: readonly [string, ...string[]],
  explain: (reason: number | null | Error) => Error = (reason) =>
    reason instanceof Error ? reason : new Error(`${words[0]} ended with code ${reason}`),
): Duplex {
  const [program, ...args] = words
  const child = spawn(program, args, { stdio: ['pipe', 'pipe', 'inherit'] })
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
  child.stdout.on('data', (bytes) => {
    if (!stream.push(bytes)) child.stdout.pause()
  })
  // A broken pipe explains less than the end of the program, which follows.
  child.stdin.on('error', () => undefined)
  child.on('error', (error) => stream.destroy(explain(error)))
  child.on('close', (code) => {
    if (code === 0) stream.push(null)
    else stream.destroy(explain(code))
  })
  return stream
}

/** Starts a program that outlives this one. Nothing is heard of it, not even that it is missing. */
export function startDetached([program, ...args]: readonly [string, ...string[]]): void {
  spawn(program, args, { stdio: 'ignore', detached: true })
    .on('error', () => undefined)
    .unref()
}

export interface ProgramOptions {
  readonly input: string
  readonly timeoutMs: number
  readonly isQuiet?: boolean
}

/** What a program may answer. */
const outputBytesMax = 1024 * 1024

/**
 * Gives a program a text, and resolves with what it writes when it ends. `failure` says how it has failed; one
 * that takes longer, or writes without end, is killed. What it writes to standard error is shown, if not `isQuiet`.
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
    // What it has started itself may hold the pipe open.
    child.stdout.destroy()
  }
  AbortSignal.timeout(timeoutMs).addEventListener('abort', () =>
    giveUp(`has not answered within ${timeoutMs / 1000} s`),
  )
  child.stdout.on('data', (bytes: Buffer) => {
    chunks.push(bytes)
    size += bytes.length
    if (size > outputBytesMax) giveUp(`writes over ${outputBytesMax} bytes`)
  })
  // One that does not read has its reasons, and an exit code.
  child.stdin.on('error', () => undefined)
  child.on('error', (error: NodeJS.ErrnoException) => {
    end(error.code === 'ENOENT' ? 'is not installed' : `cannot be started: ${error.message}`)
  })
  child.on('close', (code, signal) => {
    if (code === 0) end()
    else end(code === null ? `was ended by ${signal}` : `ends with code ${code}`)
  })
  child.stdin.end(input)
  return promise
}
