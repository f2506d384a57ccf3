// What a launcher keeps in its container's folder, and what its status file says.

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { ContainerState } from '../container.ts'

/** Names in the container's folder. */
export const launchFiles = {
  program: 'launcher',
  status: 'status',
  notify: 'bell',
  log: 'log',
} as const

/** Name of a log file by its age: 0 is the one that is written. */
export function logName(age: number): string {
  return age === 0 ? launchFiles.log : `${launchFiles.log}.${age}`
}

/** What the status file says: eight bytes each. A later agent reads it too: only add at the end. */
export const statusWords = [
  ...(['phase', 'pid', 'startedSeconds', 'startedNs', 'wait', 'endedSeconds', 'endedNs'] as const),
  ...(['failedInstruction', 'failedResult', 'launcher', 'terminal'] as const),
] as const

export const phases = { running: 1, failed: 2, ended: 3 } as const

export type LaunchStatus = Readonly<Record<(typeof statusWords)[number], bigint>>

/** Undefined while the launcher has not said anything. */
export function readStatus(directory: string): LaunchStatus | undefined {
  let bytes: Buffer
  try {
    bytes = readFileSync(join(directory, launchFiles.status))
  } catch {
    return undefined
  }
  if (bytes.length < statusWords.length * 8) return undefined
  const words = statusWords.map((word, index) => [word, bytes.readBigInt64LE(index * 8)])
  return Object.fromEntries(words) as LaunchStatus
}

/** The state of a container that runs. */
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

/** Of wait(2): the code, or 128 and the signal. */
export function exitCodeOf(wait: number): number {
  const signal = wait & 0x7f
  return signal === 0 ? (wait >> 8) & 0xff : 128 + signal
}
