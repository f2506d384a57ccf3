// Log file: an agent that no service manager keeps a log for writes it into a file of its own, and bounds that itself:
//
//   agent.log        the newest lines; when it is full, all of it goes to
//   agent.log.1      ... whose former lines are lost
//
// The file is emptied and not renamed, for the descriptor came from whoever has started the agent.

import { copyFileSync, fstatSync, ftruncateSync, rmSync, type Stats, statSync } from 'node:fs'
import { join } from 'node:path'

const bytesMaxUsual = 8 * 1024 * 1024

/** Where an agent with this state folder has it. */
export function logPathIn(stateDirectory: string): string {
  return join(stateDirectory, 'agent.log')
}

export interface LogFileOptions {
  readonly path: string
  /** What the lines are written to, with O_APPEND. */
  readonly fd: number
  readonly bytesMax?: number
}

/** Called with the length of each line that was written. Does nothing where the log goes somewhere else. */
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
      rmSync(`${path}.1`, { force: true }) // A full disk has no use for half of it.
    }
    ftruncateSync(fd)
    size = 0
  }
}

/** False also for who may not look there: what else is wrong then is said by the daemon's start. */
function isAt(file: Stats, path: string): boolean {
  try {
    const { ino, dev } = statSync(path)
    return ino === file.ino && dev === file.dev
  } catch {
    return false
  }
}
