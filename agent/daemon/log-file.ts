// Limits the size of the log file that the agent uses when no service manager collects its output.
//
//   agent.log        the newest lines; copied to agent.log.1 when it is full
//   agent.log.1      the previous lines; overwritten at each rotation
//
// The file is truncated instead of renamed. The agent inherited the file's descriptor from the
// process that started it, and that descriptor would keep writing to a renamed file.

import { copyFileSync, fstatSync, ftruncateSync, rmSync, type Stats, statSync } from 'node:fs'
import { join } from 'node:path'

const bytesMaxUsual = 8 * 1024 * 1024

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

/**
 * Returns a function to call with the length of each written line. The function does nothing if
 * `fd` is not the log file.
 */
export function boundLogFile(options: LogFileOptions): (bytes: number) => void {
  const { path, fd, bytesMax = bytesMaxUsual } = options
  const own = fstatSync(fd)
  if (!own.isFile() || !isAt(own, path)) return () => undefined
  let size = own.size
  return (bytes) => {
    size += bytes
    if (size <= bytesMax) return
    try {
      copyFileSync(path, `${path}.1`)
    } catch {
      rmSync(`${path}.1`, { force: true }) // If the disk is full, remove the partial copy.
    }
    ftruncateSync(fd)
    size = 0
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
