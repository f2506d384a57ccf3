// Implements CliIo with the streams, environment and signals of this process. Files and terminals
// are opened on demand. The caller supplies the clock, because only agent/base/clock.ts may read
// the system time.

import { fstatSync, rmSync, writeSync } from 'node:fs'
import { CodedError, shortReasonOf } from '../../core/base/error.ts'
import { readPrefix } from '../../net/base/streams.ts'
import type { CliInput, CliIo, CliOutput } from './cli-io.ts'
import { invalid } from './flags/invalid.ts'
import { writersOf } from './output/terminal-text.ts'

/** The parts that the caller supplies: the clock, and everything that differs between systems. */
export interface CliTools
  extends Pick<CliIo, 'now' | 'sleep' | 'localFiles' | 'imageArchives'>,
    Pick<CliIo, 'isClient' | 'createKeyClient' | 'forbidCoreDumps'> {
  /** Stops the terminal from inserting `\r` before each `\n`, until it leaves raw mode. */
  readonly disableOutputProcessing: (fd: number) => Promise<void>
  /** Counts the unread bytes of a pipe, a socket or a file. This needs native code. */
  readonly countUnreadBytes?: (fd: number) => Promise<number>
}

/** Returns the CliIo of this process. */
export function processIo(tools: CliTools): CliIo {
  const { disableOutputProcessing: _, countUnreadBytes: _count, ...shared } = tools
  return {
    ...shared,
    stdout: outputOf(1, () => process.stdout),
    stderr: outputOf(2, () => process.stderr),
    stdin: processInput(tools),
    env: process.env,
    directory: process.cwd(),
    readFile,
    writeFile,
    streamFile,
    saveFile,
    withTemporaryDirectory,
    showProgram: async (words, options) =>
      (await import('../base/child.ts')).showProgram(words, options),
    runProgram: async (words, options) =>
      (await import('../base/child.ts')).runProgram(words, options),
    onInterrupt: (handler) => {
      process.on('SIGINT', handler)
      return () => process.off('SIGINT', handler)
    },
    onSignal: (handler) => {
      for (const signal of terminatingSignals) process.on(signal, handler)
      return () => {
        for (const signal of terminatingSignals) process.off(signal, handler)
      }
    },
  }
}

const terminatingSignals = ['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGQUIT', 'SIGUSR2'] as const

/** The exit code that a shell reports for a program killed by a closed pipe: 128 + SIGPIPE. */
const exitCodeOfPipe = 141

/**
 * Output up to this size is written straight to the file descriptor, without a Node stream. The
 * size is half of a pipe's capacity, so the write does not block. The console of Windows would
 * decode such output with its code page instead of UTF-8.
 */
const directBytesMax = process.platform === 'win32' ? 0 : 32 * 1024

/**
 * Returns a CliOutput that opens its Node stream only when necessary. Opening the stream takes
 * milliseconds, so short output is written straight to the file descriptor.
 */
function outputOf(fd: number, open: () => NodeJS.WriteStream): CliOutput {
  let opened: NodeJS.WriteStream | undefined
  let directBytes = 0
  const stream = (): NodeJS.WriteStream => {
    opened ??= open().on('error', endOutput)
    return opened
  }
  return {
    ...writersOf((text) => {
      const size = Buffer.byteLength(text)
      directBytes += size
      const written = opened === undefined && directBytes <= directBytesMax ? tryWrite(fd, text) : 0
      if (written < size) stream().write(written === 0 ? text : Buffer.from(text).subarray(written))
    }),
    drained: () =>
      opened?.writableNeedDrain === true
        ? new Promise((resolve) => stream().once('drain', () => resolve()))
        : Promise.resolve(),
    get isTty() {
      return stream().isTTY === true
    },
    get columns() {
      // Every table asks, so a pipe or a file is recognized without its stream.
      if (opened === undefined && directBytesMax > 0 && !fstatSync(fd).isCharacterDevice())
        return undefined
      return stream().isTTY === true && stream().columns > 0 ? stream().columns : undefined
    },
    get rows() {
      return stream().isTTY === true && stream().rows > 0 ? stream().rows : undefined
    },
    onResize: (handler) => {
      stream().on('resize', handler)
      return () => stream().off('resize', handler)
    },
  }
}

/**
 * Writes to the file descriptor, and returns the number of bytes written, or 0 on an error. After
 * an error, the caller repeats the write through the Node stream. The stream gets the same error,
 * and then either waits or terminates the process.
 */
function tryWrite(fd: number, text: string | Uint8Array): number {
  try {
    return writeSync(fd, Buffer.from(text))
  } catch {
    return 0
  }
}

/**
 * Exits the process after a write error. A closed pipe causes a silent exit, and any other error is
 * reported.
 */
function endOutput(error: Error & { readonly code?: string }): never {
  if (error.code === 'EPIPE') process.exit(exitCodeOfPipe)
  try {
    writeSync(2, `cannot write the output: ${error.message}\n`)
  } catch {
    // Standard error is the stream that failed, so the error cannot be reported.
  }
  process.exit(1)
}

async function readFile(path: string, sizeBytesMax?: number): Promise<Uint8Array> {
  const files = await import('node:fs/promises')
  try {
    const file = await files.open(path)
    try {
      return await readPrefix(file.createReadStream({ autoClose: false }), sizeBytesMax)
    } finally {
      await file.close()
    }
  } catch (cause) {
    const code = cause instanceof Error && 'code' in cause ? cause.code : undefined
    const detail = code === 'ENOENT' || code === 'EISDIR' ? { isMissing: true } : {}
    throw new CodedError('invalid-argument', `open ${path}: ${fileError(cause)}`, { cause, detail })
  }
}

async function writeFile(
  path: string,
  make: () => Promise<Uint8Array>,
  mode = 0o600,
): Promise<void> {
  const files = await import('node:fs/promises')
  const create = async (bytes: Uint8Array): Promise<void> => {
    let isMade = false
    try {
      const file = await files.open(path, 'wx', mode)
      isMade = true
      try {
        await file.writeFile(bytes)
        await file.sync()
      } finally {
        await file.close()
      }
    } catch (cause) {
      if (isMade) await files.rm(path, { force: true })
      throw new CodedError('invalid-argument', `create ${path}: ${fileError(cause)}`, { cause })
    }
  }
  // An empty file is created first, to check that the path is writable. That file is removed before
  // `make` runs, so that an interrupted command does not leave it behind.
  await create(new Uint8Array())
  await files.rm(path)
  await create(await make())
}

async function* streamFile(path: string): AsyncGenerator<Uint8Array> {
  if (path === '-') {
    yield* process.stdin
    return
  }
  const { createReadStream } = await import('node:fs')
  try {
    yield* createReadStream(path, { highWaterMark: 256 * 1024 })
  } catch (cause) {
    throw new CodedError('invalid-argument', `open ${path}: ${fileError(cause)}`, { cause })
  }
}

/** The exit code for each signal that cancels a command, which is 128 plus the signal's number. */
const signalExitCodes = { SIGHUP: 129, SIGINT: 130, SIGTERM: 143 } as const

/** Calls `remove` if the user cancels the command, until the returned function is called. */
export function removeOnCancel(remove: () => void): () => void {
  const leave = (signal: keyof typeof signalExitCodes): never =>
    process.exit(signalExitCodes[signal])
  const signals = Object.keys(signalExitCodes)
  for (const signal of signals) process.on(signal, leave)
  process.on('exit', remove)
  return () => {
    for (const signal of signals) process.off(signal, leave)
    process.off('exit', remove)
  }
}

async function withTemporaryDirectory<T>(work: (path: string) => Promise<T>): Promise<T> {
  const { mkdtemp } = await import('node:fs/promises')
  const parent = (await import('node:os')).tmpdir()
  const path = await mkdtemp(`${parent}/skep-`).catch((cause: unknown) => {
    const text = `cannot create a directory in ${parent} (${fileError(cause)}): set TMPDIR to another directory`
    throw new CodedError('invalid-argument', text, { cause })
  })
  const remove = (): void => rmSync(path, { recursive: true, force: true })
  const release = removeOnCancel(remove)
  try {
    return await work(path)
  } finally {
    release()
    remove()
  }
}

async function saveFile(path: string, bytes: AsyncIterable<Uint8Array>): Promise<void> {
  const files = await import('node:fs/promises')
  const found = await files.stat(path).catch(() => undefined)
  // Only a regular file is replaced. If the path is a pipe or a device, the data is written into
  // it.
  const isPlain = found === undefined || found.isFile()
  const partial = isPlain ? `${path}.${process.pid}.part` : path
  const forget = (): void => {
    if (isPlain) rmSync(partial, { force: true })
  }
  const release = removeOnCancel(forget)
  try {
    const file = await files.open(partial, isPlain ? 'wx' : 'w', 0o600)
    try {
      for await (const part of bytes) await file.writeFile(part)
      if (isPlain) await file.sync()
    } finally {
      await file.close()
    }
    if (isPlain) await files.rename(partial, path)
  } catch (cause) {
    forget()
    if (cause instanceof CodedError) throw cause
    throw new CodedError('invalid-argument', `write ${path}: ${fileError(cause)}`, { cause })
  } finally {
    release()
  }
}

function fileError(cause: unknown): string {
  return shortReasonOf(cause)
}

function processInput({ disableOutputProcessing, countUnreadBytes }: CliTools): CliInput {
  return {
    // This is a getter because the first access to process.stdin opens the stream, and most
    // commands do not need standard input.
    get isTty() {
      return process.stdin.isTTY === true
    },
    readAll: (sizeBytesMax) => readPrefix(process.stdin, sizeBytesMax),
    readLine: () => readInputLine({ isEchoed: true }),
    readSecretLine: () => readInputLine({ isEchoed: false }),
    hasUnread: async () => {
      const input = fstatSync(0)
      if (!input.isFile() && !input.isFIFO() && !input.isSocket()) return false
      return ((await countUnreadBytes?.(0)) ?? input.size) > 0
    },
    pipe: (target) => {
      // While a terminal closes, a read can fail with EIO instead of reporting the end of the input.
      if (process.stdin.isTTY) process.stdin.on('error', () => target.end())
      process.stdin.pipe(target)
      return () => {
        process.stdin.unpipe(target)
        process.stdin.pause()
      }
    },
    setRaw: async () => {
      process.stdin.setRawMode(true)
      await disableOutputProcessing(process.stdin.fd)
      return () => process.stdin.setRawMode(false)
    },
  }
}

/**
 * How long a prompt waits for an answer when standard input is not a terminal. A longer wait would
 * not help, because piped input arrives either immediately or never.
 */
const answerMsMax = 10_000

async function readInputLine(options: { readonly isEchoed: boolean }): Promise<string> {
  const isTty = process.stdin.isTTY === true
  const isHidden = isTty && !options.isEchoed
  const noAnswer = invalid(
    `standard input is not a terminal, and no reply arrived within ${answerMsMax / 1000} seconds`,
  )
  const limit = isTty ? undefined : setTimeout(() => process.stdin.destroy(noAnswer), answerMsMax)
  if (isHidden) process.stdin.setRawMode(true)
  try {
    return await firstLine({ isHidden })
  } finally {
    clearTimeout(limit)
    if (isHidden) process.stdin.setRawMode(false)
    process.stdin.pause()
  }
}

/** The characters that a terminal in raw mode sends for Ctrl-C, Ctrl-D, Delete and Backspace. */
const [ctrlC, ctrlD, del, backspace] = ['\x03', '\x04', '\x7f', '\b']

async function firstLine(options: { readonly isHidden: boolean }): Promise<string> {
  let line = ''
  process.stdin.setEncoding('utf8')
  for await (const chunk of process.stdin.iterator({ destroyOnReturn: false })) {
    for (const character of String(chunk)) {
      if (character === '\n' || character === '\r') return line
      if (!options.isHidden) line += character
      else if (character === ctrlC) throw new CodedError('bad-request', 'interrupted')
      else if (character === ctrlD) return line
      else if (character === del || character === backspace) line = line.slice(0, -1)
      else line += character
    }
  }
  return line
}
