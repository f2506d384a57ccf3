// An in-memory CliIo for tests. Output is collected in strings, files come from a record, and the
// clock advances only when a command sleeps.

import { existsSync } from 'node:fs'
import { mkdtemp, readFile, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { runProgram } from '../../../../agent/base/child.ts'
import { type LocalCommands, runCli } from '../../../../agent/cli/cli.ts'
import type { CliIo } from '../../../../agent/cli/cli-io.ts'
import { writersOf } from '../../../../agent/cli/output/terminal-text.ts'
import { CodedError } from '../../../../core/base/error.ts'

/** The simulated environment of a command. */
export interface MemoryOptions {
  readonly env?: Readonly<Record<string, string>>
  readonly files?: Readonly<Record<string, string | Uint8Array>>
  /** If true, files that are not listed in `files` are read from the disk. */
  readonly isReadingFiles?: boolean
  /** Simulates the programs that a command runs. */
  readonly programs?: Pick<CliIo, 'runProgram' | 'showProgram'>
  readonly input?: string
  readonly isTty?: boolean
  readonly columns?: number
  readonly nowMs?: number
  /** The number of the sleep during which Ctrl-C is pressed, starting at 1. */
  readonly interruptAtSleep?: number
  /** A callback that runs during each sleep, so that a test can change the cluster. */
  readonly onSleep?: (ms: number) => Promise<void>
}

/** The exit code and the output of a command. */
export interface RunResult {
  readonly exitCode: number
  readonly out: string
  readonly err: string
  /** The lines in which a stack command explains its rules. They are removed from `err`. */
  readonly rules?: string
}

/** Runs a command line in memory. */
export async function run(
  argv: readonly string[],
  options: MemoryOptions = {},
  local: LocalCommands = [],
): Promise<RunResult> {
  const written = { out: '', err: '' }
  const exitCode = await runCli(argv, memoryIo(written, options), async () => local)
  const pattern = /^(?:(?:The stack|Stack .+) follows \w+'s rules|Unlike Compose,) .*\n/gm
  const rules = written.err.match(pattern)?.join('')
  if (rules === undefined) return { exitCode, ...written }
  return { exitCode, out: written.out, err: written.err.replace(pattern, ''), rules }
}

function bytesOf(content: string | Uint8Array): Uint8Array {
  return typeof content === 'string' ? Buffer.from(content) : content
}

export function memoryIo(written: { out: string; err: string }, options: MemoryOptions): CliIo {
  let nowMs = options.nowMs ?? Date.parse('2026-11-22T17:00:00Z')
  let sleeps = 0
  let handler: (() => void) | undefined
  const tty = {
    isTty: options.isTty ?? false,
    drained: () => Promise.resolve(),
    onResize: () => () => undefined,
    ...(options.columns === undefined ? {} : { columns: options.columns }),
  }
  const textOf = (text: string | Uint8Array): string =>
    typeof text === 'string' ? text : Buffer.from(text).toString('utf8')
  const input = options.input ?? ''
  return {
    stdout: {
      ...tty,
      ...writersOf((text) => {
        written.out += textOf(text)
      }),
    },
    stderr: {
      ...tty,
      ...writersOf((text) => {
        written.err += textOf(text)
      }),
    },
    stdin: {
      isTty: tty.isTty,
      readAll: async () => Buffer.from(input),
      readLine: async () => input.split('\n')[0] ?? '',
      readSecretLine: async () => input.split('\n')[0] ?? '',
      hasUnread: async () => !tty.isTty && input !== '',
      pipe: (target) => {
        target.end(input)
        return () => undefined
      },
      setRaw: async () => () => undefined,
    },
    env: options.env ?? {},
    directory: '/home/me',
    now: () => nowMs,
    sleep: async (ms) => {
      nowMs += ms
      sleeps++
      await options.onSleep?.(ms)
      if (sleeps === options.interruptAtSleep) handler?.()
    },
    readFile: async (path) => {
      const text = options.files?.[path]
      if (text !== undefined) return bytesOf(text)
      if (options.isReadingFiles === true && existsSync(path)) return readFile(path)
      const detail = { isMissing: true }
      throw new CodedError('invalid-argument', `open ${path}: no such file or directory`, {
        detail,
      })
    },
    writeFile: async (_path, make) => void (await make()),
    streamFile: async function* (path) {
      yield bytesOf(path === '-' ? input : (options.files?.[path] ?? ''))
    },
    runProgram: options.programs?.runProgram ?? runProgram,
    showProgram: options.programs?.showProgram ?? (async () => 'is not available in this test'),
    withTemporaryDirectory: async (work) => {
      const path = await mkdtemp(join(tmpdir(), 'skep-cli-'))
      return await work(path).finally(() => rm(path, { recursive: true }))
    },
    localFiles: async () => (await import('../../../../agent/local/local-files.ts')).localFiles,
    imageArchives: async () =>
      (await import('../../../../agent/local/image-archives.ts')).imageArchives,
    saveFile: async (_path, bytes) => {
      for await (const _ of bytes);
    },
    onSignal: () => () => undefined,
    onInterrupt: (wanted) => {
      handler = wanted
      return () => {
        handler = undefined
      }
    },
  }
}
