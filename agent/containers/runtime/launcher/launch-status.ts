// Names the files that a launcher keeps in its container's directory, and parses its status file.

import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { readFileSync } from '../../../base/startup-files.ts'
import type { ContainerState } from '../container.ts'

/** The file names in the container's directory. */
export const launchFiles = {
  /** Released agents store the launcher in this file. */
  program: 'launcher',
  status: 'status',
  notify: 'bell',
  log: 'log',
  /** An empty file, which the agent leaves when it removes the log to free disk space. */
  removedLog: 'removed-log',
} as const

/**
 * Returns the name of a log file by its age, which is the number of times that it has been rotated.
 * Age 0 is the current file.
 */
export function logName(age: number): string {
  return age === 0 ? launchFiles.log : `${launchFiles.log}.${age}`
}

/**
 * The fields of the status file, eight bytes each. Add new fields only at the end, because newer
 * agents read the files of older launchers. `terminal` is the launcher's descriptor of the
 * container's terminal, or of the pipe to its standard input, or 0.
 */
export const statusWords = [
  ...(['phase', 'pid', 'startedSeconds', 'startedNs', 'wait', 'endedSeconds', 'endedNs'] as const),
  ...(['failedInstruction', 'failedResult', 'launcher', 'terminal'] as const),
] as const

export const phases = { running: 1, failed: 2, ended: 3 } as const

export type LaunchStatus = Readonly<Record<(typeof statusWords)[number], bigint>>

/** Reads the status file. Returns undefined if the launcher has not written it yet. */
export function readStatus(directory: string): Promise<LaunchStatus | undefined> {
  return readFile(join(directory, launchFiles.status)).then(parseStatus, () => undefined)
}

/** Like `readStatus`, for the agent's start. */
export function readStatusNow(directory: string): LaunchStatus | undefined {
  try {
    return parseStatus(readFileSync(join(directory, launchFiles.status)))
  } catch {
    return undefined
  }
}

function parseStatus(bytes: Buffer): LaunchStatus | undefined {
  if (bytes.length < statusWords.length * 8) return undefined
  const words = statusWords.map((word, index) => [word, bytes.readBigInt64LE(index * 8)])
  return Object.fromEntries(words) as LaunchStatus
}

/** Converts a launcher's status to the state of a running container. */
export function runningState(status: LaunchStatus): ContainerState {
  return {
    status: 'running',
    pid: Number(status.pid),
    startedAtMs: timeMs(status.startedSeconds, status.startedNs),
    exitCode: 0,
    isOomKilled: false,
  }
}

export function timeMs(seconds: bigint, nanoseconds: bigint): number {
  return Number(seconds) * 1_000 + Math.floor(Number(nanoseconds) / 1_000_000)
}

/**
 * Converts a wait(2) status to an exit code, which is 128 plus the signal number for a killed
 * process.
 */
export function exitCodeOf(wait: number): number {
  const signal = wait & 0x7f
  return signal === 0 ? (wait >> 8) & 0xff : 128 + signal
}
