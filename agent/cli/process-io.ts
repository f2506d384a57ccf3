// The real CliIo: this process's streams, environment and signals. Files and terminals are opened when a
// command asks for them. The clock comes from the caller: only agent/base/clock.ts may read it.

import { rmSync, writeSync } from 'node:fs'
import { CodedError, shortReasonOf } from '../../core/base/error.ts'
import { readPrefix } from '../../net/base/streams.ts'
import type { CliInput, CliIo, CliOutput } from './cli-io.ts'
import { invalid } from './flags/invalid.ts'

/** The time, a wait that an AbortSignal ends early, and archives of files. */
export type CliTools = Pick<CliIo, 'now' | 'sleep' | 'localFiles' | 'imageArchives'>

/** The CliIo of this process. */
export function processIo(tools: CliTools): CliIo {
  return {
    ...tools,
    stdout: outputOf(1, () => process.stdout),
    stderr: outputOf(2, () => process.stderr),
    stdin: processInput(),
    env: process.env,
    directory: process.cwd(),
    readFile,
    writeFile,
    streamFile,
    saveFile,
    runProgram: async (words, options) =>
      (await import('../base/child.ts')).runProgram(words, options),
    onInterrupt: (handler) => {
      process.on('SIGINT', handler)
      return () => process.off('SIGINT', handler)
    },
    onSignal: (handler) => {
      for (const signal of endingSignals) process.on(signal, handler)
      return () => {
        for (const signal of endingSignals) process.off(signal, handler)
      }
    },
  }
}

const endingSignals = ['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGQUIT', 'SIGUSR2'] as const

/** What a shell reports of a program whose reader went away: 128 + SIGPIPE. */
const exitCodeOfPipe = 141

/** Half of what a pipe holds: so much is written without waiting for its reader. */
const directBytesMax = 32 * 1024

/** Looking at a stream opens it, which takes milliseconds: a short output does without. */
function outputOf(fd: number, open: () => NodeJS.WriteStream): CliOutput {
  let opened: NodeJS.WriteStream | undefined
  let directBytes = 0
  const stream = (): NodeJS.WriteStream => {
    opened ??= open().on('error', endOutput)
    return opened
  }
  return {
    write: (text) => {
      const size = Buffer.byteLength(text)
      directBytes += size
      const written = opened === undefined && directBytes <= directBytesMax ? tryWrite(fd, text) : 0
      if (written < size) stream().write(written === 0 ? text : Buffer.from(text).subarray(written))
    },
    drained: () =>
      opened?.writableNeedDrain === true
        ? new Promise((resolve) => stream().once('drain', () => resolve()))
        : Promise.resolve(),
    get isTty() {
      return stream().isTTY === true
    },
    get columns() {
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

/** How many bytes were taken. The stream meets the same error again, and knows what to do: wait, or end. */
function tryWrite(fd: number, text: string | Uint8Array): number {
  try {
    return writeSync(fd, Buffer.from(text))
  } catch {
    return 0
  }
}

/** Ends the process: nothing more can be written. Only a reader that has gone is no failure. */
function endOutput(error: Error & { readonly code?: string }): never {
  if (error.code === 'EPIPE') process.exit(exitCodeOfPipe)
  try {
    writeSync(2, `cannot write the output: ${error.message}\n`)
  } catch {
    // It was standard error itself.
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
  // Not kept open meanwhile: who is interrupted leaves no empty file.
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

/** Exit codes by the signals that end a program which somebody has given up: 128 and their number. */
const givenUp = { SIGHUP: 129, SIGINT: 130, SIGTERM: 143 } as const

async function saveFile(path: string, bytes: AsyncIterable<Uint8Array>): Promise<void> {
  const files = await import('node:fs/promises')
  const found = await files.stat(path).catch(() => undefined)
  // A pipe or a device is written to, not replaced.
  const isPlain = found === undefined || found.isFile()
  const partial = isPlain ? `${path}.${process.pid}.part` : path
  const forget = (): void => {
    if (isPlain) rmSync(partial, { force: true })
  }
  // Whoever gives up finds no half of it.
  const leave = (signal: keyof typeof givenUp): never => {
    forget()
    process.exit(givenUp[signal])
  }
  const signals = Object.keys(givenUp)
  for (const signal of signals) process.on(signal, leave)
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
    for (const signal of signals) process.off(signal, leave)
  }
}

function fileError(cause: unknown): string {
  return shortReasonOf(cause)
}

function processInput(): CliInput {
  return {
    // A getter, for looking at stdin opens it, and most commands have no use for it.
    get isTty() {
      return process.stdin.isTTY === true
    },
    readAll: (sizeBytesMax) => readPrefix(process.stdin, sizeBytesMax),
    readLine: () => readInputLine({ isEchoed: true }),
    readSecretLine: () => readInputLine({ isEchoed: false }),
    pipe: (target) => {
      process.stdin.pipe(target)
      return () => {
        process.stdin.unpipe(target)
        process.stdin.pause()
      }
    },
    setRaw: async () => {
      const { passOutput } = await import('./client/raw-terminal.ts')
      process.stdin.setRawMode(true)
      passOutput(process.stdin.fd)
      return () => process.stdin.setRawMode(false)
    },
  }
}

/** Without a terminal nobody types: an answer comes at once, or never. */
const answerMsMax = 10_000

async function readInputLine(options: { readonly isEchoed: boolean }): Promise<string> {
  const isTty = process.stdin.isTTY === true
  const isHidden = isTty && !options.isEchoed
  const noAnswer = invalid(
    `no answer came on standard input, which is no terminal, within ${answerMsMax / 1000} s`,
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

/** Characters that a raw terminal gives for Ctrl-C, Ctrl-D, delete and backspace. */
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
