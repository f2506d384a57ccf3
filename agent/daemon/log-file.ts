// Writes the log file that the agent uses when no service manager collects its output, and limits its
// size. While the daemon serves, lines wait in memory, so that a disk that stalls delays nothing.
//
//   agent.log        the newest lines; copied to agent.log.1 when it is full
//   agent.log.1      the previous lines; overwritten at each rotation
//
// The file is truncated instead of renamed. The agent inherited the file's descriptor from the
// process that started it, and that descriptor would keep writing to a renamed file.

import { ftruncate, type Stats, writeFile } from 'node:fs'
import { copyFile, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { fstatSync, statSync, writeFileSync } from '../base/startup-files.ts'

const bytesMaxUsual = 8 * 1024 * 1024
/** Further lines are dropped while this much text waits for the disk. */
const waitingBytesMax = 1024 * 1024

/** Returns the path of the log file in a state directory. */
export function logPathIn(stateDirectory: string): string {
  return join(stateDirectory, 'agent.log')
}

export interface LogFileOptions {
  readonly path: string
  /** The descriptor that the log is written to. It must have O_APPEND set. */
  readonly fd: number
  readonly bytesMax?: number
}

export interface LogFile {
  readonly write: (text: string) => void
  /** Chooses whether writes block, as they do at first. Blocking begins by writing the waiting lines. */
  readonly setBlocking: (isBlocking: boolean) => void
}

/** Returns undefined if `fd` is not a regular file. A file other than `path` is never rotated. */
export function openLogFile(options: LogFileOptions): LogFile | undefined {
  const { path, fd, bytesMax = bytesMaxUsual } = options
  const own = fstatSync(fd)
  if (!own.isFile()) return undefined
  const isRotated = isAt(own, path)
  let [size, waiting, isBlocking, isBusy] = [own.size, '', true, false]
  const take = (): string => {
    const text = waiting
    waiting = ''
    size += Buffer.byteLength(text)
    return text
  }
  // A full disk must not end the agent, so all errors are ignored.
  const drain = async (): Promise<void> => {
    isBusy = true
    for (;;) {
      if (isRotated && size > bytesMax) {
        await copyFile(path, `${path}.1`)
          .catch(() => rm(`${path}.1`))
          .catch(() => undefined)
        size = 0
        await new Promise((done) => ftruncate(fd, done))
      }
      if (waiting === '') break
      await new Promise((done) => writeFile(fd, take(), done))
    }
    isBusy = false
  }
  const write = (text: string): void => {
    if (waiting.length < waitingBytesMax) waiting += text
    try {
      if (isBlocking && waiting !== '') writeFileSync(fd, take())
    } catch {
      // The line is lost.
    }
    if (!isBusy) void drain()
  }
  return {
    write,
    setBlocking: (is) => {
      isBlocking = is
      write('')
    },
  }
}

/**
 * Reports whether `path` refers to `file`. Returns false on any error, such as denied access. The
 * error can be ignored here, because the daemon reports it during startup.
 */
function isAt(file: Stats, path: string): boolean {
  try {
    const { ino, dev } = statSync(path)
    return ino === file.ino && dev === file.dev
  } catch {
    return false
  }
}
