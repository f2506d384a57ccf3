// Reads which processes the kernel's OOM killer has killed. /proc/vmstat only counts the kills, and
// includes containers that exceeded their own limit, so the details come from the kernel's log
// (see Documentation/ABI/testing/dev-kmsg and mm/oom_kill.c in the kernel's source).

import { closeSync, constants } from 'node:fs'
import { defined } from '../../core/base/defined.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { openSync, readSync, readTextIfAny } from './kernel-files.ts'

export interface OomKill {
  /** The time of the kill, counted from the boot. */
  readonly atMs: number
  readonly pid: number
  readonly name: string
  /** Whether a cgroup had reached its limit. The limit of all of Skep's containers does not count. */
  readonly isAtLimit: boolean
  /** The container of the process, with the built-in runtime or Docker. */
  readonly containerId?: string
}

/** A priority below 8 proves that the kernel wrote the record, and not a process. */
const killPattern =
  /^[0-7],\d+,(\d+),[^;]*;(Memory cgroup out|Out) of memory[^:]*: Killed process (\d+) \((.*)\) total-vm:/
/** This record precedes a kill. It names the cgroup that is at its limit, and that of the victim. */
const summaryPattern = /^[0-7],[^;]*;oom-kill:.*,task_memcg=([^,]*),.*,pid=(\d+),/
const sharedLimitPattern = /,oom_memcg=[^,]*\/skep,/
/** A read fails if the buffer is smaller than the record (CONSOLE_EXT_LOG_MAX). */
const recordBytesMax = 8192

/** Returns the number of OOM kills since the machine has booted. */
export function countOomKills(): number {
  return Number(/^oom_kill (\d+)$/m.exec(readTextIfAny('/proc/vmstat'))?.[1] ?? 0)
}

/**
 * Returns the kills that are still in the kernel's log, oldest first. Returns none if the log is not
 * readable, as in most containers.
 */
export function readOomKills(): OomKill[] {
  const kills: OomKill[] = []
  const record = Buffer.allocUnsafe(recordBytesMax)
  let fd: number | undefined
  let summary = ''
  try {
    fd = openSync('/dev/kmsg', constants.O_RDONLY | constants.O_NONBLOCK)
    for (let length = readRecord(fd, record); length > 0; length = readRecord(fd, record)) {
      const text = record.toString('utf8', 0, length)
      const kill = parseOomKill(text, summary)
      if (kill !== undefined) kills.push(kill)
      if (summaryPattern.test(text)) summary = text
    }
  } catch (error) {
    // The log ends with EAGAIN.
    if (codeOf(error) === '') throw error
  } finally {
    if (fd !== undefined) closeSync(fd)
  }
  return kills
}

/**
 * Parses a record of /dev/kmsg, with the last summary before it. Returns undefined unless the record
 * reports an OOM kill.
 */
export function parseOomKill(record: string, summary = ''): OomKill | undefined {
  const [, atUs, scope, pid, name] = killPattern.exec(record) ?? []
  if (name === undefined) return undefined
  const kill = { atMs: Number(atUs) / 1000, pid: Number(pid), name, isAtLimit: scope !== 'Out' }
  const [, cgroup = '', victim] = summaryPattern.exec(summary) ?? []
  if (victim !== pid) return kill
  const isAtLimit = kill.isAtLimit && !sharedLimitPattern.test(summary)
  return { ...kill, isAtLimit, ...defined({ containerId: /[0-9a-f]{64}/.exec(cgroup)?.[0] }) }
}

function readRecord(fd: number, record: Buffer): number {
  try {
    return readSync(fd, record)
  } catch (error) {
    // EPIPE means that records were overwritten. The next read returns the oldest remaining one.
    if (codeOf(error) !== 'EPIPE') throw error
    return readSync(fd, record)
  }
}
