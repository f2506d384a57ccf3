// Returns memory to the operating system when the agent is idle, which is most of the time.
//
// An idle agent has three kinds of unneeded memory: garbage in V8's heap, malloc's free lists, and
// pages of the executable that were used only at startup. Those pages are the largest part, about
// 20 MB. They are unmodified copies of the file, so they can be dropped, and the kernel reads them
// again on demand.
//
//   r-xp /usr/bin/agent  Anonymous: 0 kB    code        dropped
//   r--p /usr/bin/agent  Anonymous: 0 kB    constants   dropped
//   r--p /usr/bin/agent  Anonymous: 84 kB   relocated   kept, because these pages differ from the file,
//                                                       and dropping them would crash the process
//   rw-p, heap, stack                                   kept

import { readFileSync, readlinkSync } from 'node:fs'
import { CodedError } from '../../core/base/error.ts'
import { checked, libc, MADV_DONTNEED } from '../../net/native/ffi.ts'
import { collectGarbage } from '../../net/native/garbage.ts'
import type { Clock } from '../base/clock.ts'

/**
 * A memory mapping of the executable. Its pages are unmodified, so they can safely be dropped at
 * any time.
 */
export interface CleanMapping {
  readonly address: bigint
  readonly sizeBytes: bigint
}

/** The resident set size before and after memory was released. */
export interface Trimmed {
  readonly rssBytesBefore: number
  readonly rssBytesAfter: number
}

export interface TrimOptions {
  readonly clock: Pick<Clock, 'after'>
  /** Returns the CPU time used by this process so far. The default is `ownCpuMs`. */
  readonly cpuUsedMs?: () => number
  /** Releases memory. The default is `releaseMemory`. */
  readonly giveBack?: () => Trimmed
  /** A callback that runs after each release of memory. */
  readonly onTrimmed?: (trimmed: Trimmed) => void
}

/** The interval between checks for idleness. */
export const idleCheckMs = 10_000
/**
 * The agent counts as idle if it uses less than 4% of a CPU core. For comparison, the idle leader
 * of a five-node cluster uses 1% to 2%.
 */
const quietCpuMs = idleCheckMs / 25
/**
 * Memory is released again after the agent has used this much CPU time since the last release. The
 * threshold is high because each release costs about 30 ms of CPU time. An idle leader reaches it
 * after a few minutes.
 */
const workCpuMs = 3_000

const headPattern = /^([0-9a-f]+)-([0-9a-f]+) (\S{4}) [0-9a-f]+ \S+ (\d+)\s+(.*)$/
const anonymousPattern = /^Anonymous:\s+(\d+) kB$/

/**
 * Checks every ten seconds whether the agent is idle. Memory is released when the agent first
 * becomes idle after startup or after a burst of work. Returns a function that stops the checks.
 */
export function startTrimming(options: TrimOptions): () => void {
  const cpuUsedMs = options.cpuUsedMs ?? ownCpuMs
  const giveBack = options.giveBack ?? releaseMemory
  let lastLookMs = cpuUsedMs()
  // Startup counts as a burst of work.
  let hasWorked = true
  let lastTrimMs = lastLookMs
  let cancel = options.clock.after(idleCheckMs, look)
  return () => cancel()

  function look(): void {
    cancel = options.clock.after(idleCheckMs, look)
    const nowMs = cpuUsedMs()
    const isQuiet = nowMs - lastLookMs < quietCpuMs
    lastLookMs = nowMs
    if (!isQuiet || nowMs - lastTrimMs >= workCpuMs) hasWorked = true
    if (!isQuiet || !hasWorked) return
    try {
      const trimmed = giveBack()
      hasWorked = false
      options.onTrimmed?.(trimmed)
    } catch (error) {
      // A system error, such as running out of descriptors, is harmless here. The next check tries
      // again.
      if (!(error instanceof Error && 'code' in error)) throw error
    }
    // Do not count the cost of releasing memory as work.
    lastLookMs = cpuUsedMs()
    lastTrimMs = lastLookMs
  }
}

/**
 * Collects garbage, trims malloc's heap and drops the unmodified pages of the executable. This
 * takes about 30 ms of CPU time and works only on Linux. Throws an error with the code `internal`
 * if a system call fails. The process can safely continue after that error.
 */
export function releaseMemory(): Trimmed {
  const rssBytesBefore = process.memoryUsage.rss()
  collectGarbage()
  libc().malloc_trim(0n)
  const executable = readlinkSync('/proc/self/exe')
  for (const mapping of cleanMappings(readFileSync('/proc/self/smaps', 'utf8'), executable)) {
    const { address, sizeBytes } = mapping
    const what = `madvise of ${sizeBytes} bytes at 0x${address.toString(16)}`
    checked(what, libc().madvise(address, sizeBytes, MADV_DONTNEED))
  }
  return { rssBytesBefore, rssBytesAfter: process.memoryUsage.rss() }
}

/**
 * Parses /proc/PID/smaps and returns the private, read-only mappings of `path` that have no
 * anonymous pages. Throws `damaged-data` for unexpected input, because dropping the wrong mapping
 * would crash the process.
 */
export function cleanMappings(smaps: string, path: string): CleanMapping[] {
  const found: CleanMapping[] = []
  let candidate: CleanMapping | undefined
  for (const line of smaps.split('\n')) {
    const head = headPattern.exec(line)
    if (head !== null) {
      if (candidate !== undefined) throw noAnonymousLine(candidate)
      const [, from = '', to = '', mode = '', inode = '', name = ''] = head
      if (name !== path || inode === '0' || (mode !== 'r-xp' && mode !== 'r--p')) continue
      const address = BigInt(`0x${from}`)
      candidate = { address, sizeBytes: BigInt(`0x${to}`) - address }
      continue
    }
    const anonymous = anonymousPattern.exec(line)
    if (anonymous === null || candidate === undefined) continue
    if (anonymous[1] === '0') found.push(candidate)
    candidate = undefined
  }
  if (candidate !== undefined) throw noAnonymousLine(candidate)
  return found
}

function noAnonymousLine(mapping: CleanMapping): CodedError {
  const where = `0x${mapping.address.toString(16)}`
  return new CodedError('damaged-data', `smaps has no Anonymous line for the mapping at ${where}`)
}

let inheritedCpuMs = 0

/** Excludes the CPU time that this process used before execve from `ownCpuMs`. */
export function discountCpu(ms: number): void {
  inheritedCpuMs = ms
}

/** Returns the CPU time that this executable has used. */
export function ownCpuMs(): number {
  return processCpuMs() - inheritedCpuMs
}

/** Returns the CPU time that this process has used with all its executables. */
export function processCpuMs(): number {
  const { user, system } = process.cpuUsage()
  return (user + system) / 1000
}
