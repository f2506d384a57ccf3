// Processes of a container, as `docker top` shows them: what the kernel says of each that is in its
// cgroup. They may end while we look; those are left out. And the traffic of its interfaces.

import { closeSync, constants, openSync, readSync, statSync } from 'node:fs'
import { uptime } from 'node:os'
import { CodedError } from '../../../core/base/error.ts'
import { ticksPerSecond } from '../../../net/linux/processor-times.ts'
import { readTextIfAny } from '../../../net/linux/text-file.ts'
import { readUserNames } from './security/users.ts'

export interface ProcessFacts {
  readonly pid: number
  readonly parent: number
  readonly user: string
  /** Seconds of processor time. */
  readonly cpuSeconds: number
  readonly startedAtMs: number
  /** "pts/0", or "?". */
  readonly terminal: string
  readonly command: string
}

const commandBytesMax = 4_096

/**
 * The folder in /proc of a container's process, open: whatever is reached through it is that process's,
 * also when its number has another one by then. Throws conflict if it has one already.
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
  // Its first process joins the container's cgroups before it does anything else.
  if (readTextIfAny(`/proc/self/fd/${fd}/cgroup`).includes(containerId)) return fd
  closeSync(fd)
  throw gone()
}

/** Facts of these processes, in the order of their pids. */
export function readProcesses(pids: readonly number[], nowMs: number): readonly ProcessFacts[] {
  const names = readUserNames(readTextIfAny('/etc/passwd'))
  const bootAtMs = nowMs - uptime() * 1_000
  return [...pids]
    .sort((left, right) => left - right)
    .flatMap((pid) => {
      // "pid (name) state ppid pgrp session tty ...": the name may have anything in it.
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

/** What has gone through an interface since the container has it. */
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

/** Traffic of the interfaces that a process sees, but for lo. `root` has proc in it. */
export function readTraffic(pid: number | 'self', root = ''): readonly InterfaceUse[] {
  // Two lines of headings, then "name: bytes packets errors dropped fifo frame compressed multicast",
  // and the same for what was sent.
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

/** Its beginning: each of a container's processes may have megabytes of arguments. */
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
