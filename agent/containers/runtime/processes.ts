// Reads a container's processes (for `docker top`) and network traffic counters from /proc.
// Processes that exit during the scan are skipped.

import { closeSync, constants } from 'node:fs'
import { uptime } from 'node:os'
import { CodedError } from '../../../core/base/error.ts'
import { openSync, readSync, readTextIfAny, statSync } from '../../../net/linux/kernel-files.ts'
import { ticksPerSecond } from '../../../net/linux/processor-times.ts'
import { readUserNames } from './security/users.ts'

export interface ProcessInfo {
  readonly pid: number
  readonly parent: number
  readonly user: string
  /** The CPU time that the process has used, in seconds. */
  readonly cpuSeconds: number
  readonly startedAtMs: number
  /** The terminal's name, such as "pts/0", or "?" if there is none. */
  readonly terminal: string
  readonly command: string
}

const commandBytesMax = 4_096

/**
 * Opens the /proc directory of a container's process. The descriptor keeps referring to that
 * process even if its ID is reused later. Throws `conflict` if the process has already exited.
 */
export function openProcess(pid: number, containerId: string): number {
  const gone = (): CodedError =>
    new CodedError('conflict', `Container ${containerId} is not running: process ${pid} is gone`)
  let fd: number
  try {
    fd = openSync(`/proc/${pid}`, constants.O_RDONLY | constants.O_DIRECTORY)
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error
    throw gone()
  }
  // If the process is in the container's cgroup, its ID has not been reused by an unrelated
  // process. The check works even for a container that has just started, because the main process
  // joins the cgroups before it does anything else.
  if (readTextIfAny(`/proc/self/fd/${fd}/cgroup`).includes(containerId)) return fd
  closeSync(fd)
  throw gone()
}

/** Returns details of the given processes, sorted by process ID. */
export function readProcesses(pids: readonly number[], nowMs: number): readonly ProcessInfo[] {
  const names = readUserNames(readTextIfAny('/etc/passwd'))
  const bootAtMs = nowMs - uptime() * 1_000
  return [...pids]
    .sort((left, right) => left - right)
    .flatMap((pid) => {
      // The format is "pid (name) state ppid pgrp session tty ...", and the name may contain any
      // character.
      const text = readTextIfAny(`/proc/${pid}/stat`)
      const fields = text.slice(text.lastIndexOf(')') + 2).split(' ')
      const owner = statSync(`/proc/${pid}`, { throwIfNoEntry: false })?.uid
      if (text === '' || owner === undefined) return []
      const number = (index: number): number => Number(fields[index])
      const name = text.slice(text.indexOf('(') + 1, text.lastIndexOf(')'))
      const words = readStart(`/proc/${pid}/cmdline`).replace(/\0+$/, '').replaceAll('\0', ' ')
      const tty = number(4)
      return [
        {
          pid,
          parent: number(1),
          user: names.get(owner) ?? String(owner),
          cpuSeconds: (number(11) + number(12)) / ticksPerSecond,
          startedAtMs: bootAtMs + (number(19) / ticksPerSecond) * 1_000,
          terminal: tty >> 8 === 136 ? `pts/${tty & 0xff}` : '?',
          command: words === '' ? `[${name}]` : words,
        },
      ]
    })
}

/** The traffic counters of a container's network interface. */
export interface InterfaceUse {
  readonly name: string
  readonly received: TrafficCount
  readonly sent: TrafficCount
}

export interface TrafficCount {
  readonly bytes: number
  readonly packets: number
  readonly errors: number
  readonly dropped: number
}

/**
 * Returns the traffic counters of a process's network interfaces, except lo. `root` is the
 * directory that contains proc.
 */
export function readTraffic(pid: number | 'self', root = ''): readonly InterfaceUse[] {
  // After two heading lines, each line has "name: bytes packets errors dropped fifo frame
  // compressed multicast" for received traffic, followed by the counters for sent traffic.
  const lines = readTextIfAny(`${root}/proc/${pid}/net/dev`).trim().split('\n').slice(2)
  return lines.flatMap((line) => {
    const [name = '', numbers = ''] = line.split(':')
    const counts = numbers.trim().split(/\s+/).map(Number)
    const from = (at: number): TrafficCount => {
      const [bytes = 0, packets = 0, errors = 0, dropped = 0] = counts.slice(at)
      return { bytes, packets, errors, dropped }
    }
    if (name.trim() === 'lo') return []
    return [{ name: name.trim(), received: from(0), sent: from(8) }]
  })
}

/** Reads only the start of a file, because a command line can be megabytes long. */
function readStart(path: string): string {
  const bytes = Buffer.alloc(commandBytesMax)
  try {
    const fd = openSync(path, constants.O_RDONLY)
    try {
      return bytes.toString('utf8', 0, readSync(fd, bytes))
    } finally {
      closeSync(fd)
    }
  } catch {
    return ''
  }
}
