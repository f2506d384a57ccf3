// Returns memory to the operating system after startup and after each burst of work.
//
// An idle agent has three kinds of unneeded memory: free space in V8's heap, malloc's free lists,
// and pages of the executable that were used only at startup. Those pages amount to about
// 20 MB. They are unmodified copies of the file, so they can be dropped, and the kernel reads them
// again on demand.
//
//   r-xp /usr/bin/agent  Anonymous: 0 kB    code        dropped
//   r--p /usr/bin/agent  Anonymous: 0 kB    constants   dropped
//   r--p /usr/bin/agent  Anonymous: 84 kB   relocated   kept, because these pages differ from the file,
//                                                       and dropping them would crash the process
//   rw-p, heap, stack                                   kept

import { freemem } from 'node:os'
import { CodedError } from '../../core/base/error.ts'
import { readFileSync, readlinkSync } from '../../net/linux/kernel-files.ts'
import { readAnonymousBytes } from '../../net/linux/process-facts.ts'
import { checked, libc, MADV_DONTNEED } from '../../net/native/ffi.ts'
import { collectGarbage } from '../../net/native/garbage.ts'

import type { Clock } from './clock.ts'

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
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
  /** Returns the node's role among several managers. A worker or a single manager has none. */
  readonly quorumRole: () => keyof typeof releaseMsMax
  /** Returns the CPU time used by this process so far. The default is `ownCpuMs`. */
  readonly cpuUsedMs?: () => number
  /** Returns the time for which the machine's cores have been idle so far. */
  readonly machineIdleMs?: () => number
  /** Returns the size of the main thread's heap, including its free space. */
  readonly heapBytes?: () => number
  /** Returns the machine's available memory and this process's anonymous memory. */
  readonly readMemory?: () => { readonly availableBytes: number; readonly ownBytes: number }
  /** Releases memory. The default is `releaseMemory`. */
  readonly giveBack?: (collection: Collection) => unknown
}

type Collection = 'major' | 'shrinking'

/** The interval between checks for idleness. */
export const idleCheckMs = 10_000
/**
 * The agent counts as idle if it uses less than 4% of a CPU core. For comparison, the idle leader
 * of a five-node cluster uses 1% to 2%.
 */
const quietCpuMs = idleCheckMs / 25
/**
 * Memory is released again after the agent has used this much CPU time since the last release. The
 * threshold is high because each release costs about 100 ms of CPU time. An idle leader reaches it
 * after a few minutes.
 */
const workCpuMs = 3_000
/**
 * An idle agent also releases memory when it has grown by this factor, as after a short burst or with
 * light traffic. It waits for a minute after the last release, so that its pauses stay rare.
 */
const idleGrowth = { factor: 1.1, checksMin: 6 } as const
/**
 * A process that gets little CPU time looks idle, but a release would pause it for seconds. A release
 * therefore waits, for up to three minutes, while the machine has less than a tenth of a core to spare.
 */
const saturation = { idleMs: idleCheckMs / 10, checksMax: 18 } as const
/** An agent that is not idle is paused for a release only if its heap has grown by this factor. */
const heapGrowthMin = 1.5
/**
 * Below this much available memory, the kernel starts to evict the agent's code, which pauses the
 * agent for much longer than a release. Even a busy agent then releases memory after each such growth.
 */
const shortage = { availableBytes: 64e6, growthBytes: 10e6 } as const
/**
 * The heap is shrunk only if an ordinary release took less time than this, because shrinking pauses
 * the agent for about twice as long. A silent leader is replaced after 400 ms, a leader steps down
 * if its followers are silent, and any other node is marked as down only after 3 s. On a slower
 * machine, V8 shrinks the heap incrementally, which takes minutes and frees less.
 */
const releaseMsMax = { leader: 80, follower: 250, none: 400 } as const
/** The agent handles heartbeats and requests for this long between the two collections. */
const shrinkDelayMs = 500

const headPattern = /^([0-9a-f]+)-([0-9a-f]+) (\S{4}) [0-9a-f]+ \S+ (\d+)\s+(.*)$/
const anonymousPattern = /^Anonymous:\s+(\d+) kB$/

/**
 * Checks the agent's CPU usage every ten seconds. Memory is released when the agent first becomes
 * idle after startup, a burst of work or growth. If the agent never becomes idle, memory is released
 * when its CPU usage has fallen to half of the peak. A steady load causes a release only if the
 * machine is short of memory. Returns a function that stops the checks.
 */
export function startTrimming(options: TrimOptions): () => void {
  const { clock, cpuUsedMs = ownCpuMs, giveBack = releaseMemory } = options
  const { readMemory = readOwnMemory, machineIdleMs = readMachineIdleMs } = options
  const heapBytes = options.heapBytes ?? (() => process.memoryUsage().heapTotal)
  let lastCheckMs = cpuUsedMs()
  // Startup counts as a burst of work.
  let peakMs = quietCpuMs
  let released = { cpuMs: lastCheckMs, heapBytes: heapBytes() }
  /** The lowest anonymous memory since the last release. */
  let lowestBytes = Number.POSITIVE_INFINITY
  let checksSinceRelease = 0
  let isRetry = false
  let postponedChecks = 0
  let lastIdleMs = machineIdleMs()
  let cancel = clock.after(idleCheckMs, () => attempt(check))
  return () => cancel()

  function attempt(step: () => void): void {
    cancel = clock.after(idleCheckMs, () => attempt(check))
    try {
      step()
    } catch (error) {
      // A system error, such as running out of descriptors, is harmless here. The next check tries
      // again.
      if (!(error instanceof Error && 'code' in error)) throw error
    }
    // Do not count the cost of releasing memory as work.
    lastCheckMs = cpuUsedMs()
  }

  function check(): void {
    const cpuMs = cpuUsedMs()
    const usedMs = cpuMs - lastCheckMs
    peakMs = Math.max(peakMs, usedMs)
    // V8's compilers leave megabytes in malloc's free lists, and returning them needs no collection.
    libc().malloc_trim(0n)
    const { availableBytes, ownBytes } = readMemory()
    lowestBytes = Math.min(lowestBytes, ownBytes)
    const hasGrown =
      ++checksSinceRelease >= idleGrowth.checksMin && ownBytes > lowestBytes * idleGrowth.factor
    const isDue =
      usedMs < quietCpuMs
        ? peakMs >= quietCpuMs || cpuMs - released.cpuMs >= workCpuMs || hasGrown
        : usedMs < peakMs / 2 && heapBytes() > released.heapBytes * heapGrowthMin
    const isShort =
      availableBytes < shortage.availableBytes && ownBytes > lowestBytes + shortage.growthBytes
    const idleMs = machineIdleMs()
    const isPostponed =
      idleMs - lastIdleMs < saturation.idleMs && postponedChecks < saturation.checksMax
    lastIdleMs = idleMs
    postponedChecks = isDue && isPostponed ? postponedChecks + 1 : 0
    if ((!isDue || isPostponed) && !isShort) return
    const startMs = clock.steadyMs()
    giveBack('major')
    const isSlow = clock.steadyMs() - startMs >= releaseMsMax[options.quorumRole()]
    // The first release after a burst can be slow because of the amount of garbage alone.
    isRetry = isSlow && !isRetry
    if (!isRetry) noteRelease()
    if (isSlow) return
    cancel()
    cancel = clock.after(shrinkDelayMs, () => attempt(shrink))
  }

  function shrink(): void {
    giveBack('shrinking')
    noteRelease()
  }

  function noteRelease(): void {
    peakMs = 0
    checksSinceRelease = 0
    lowestBytes = readMemory().ownBytes
    released = { cpuMs: cpuUsedMs(), heapBytes: heapBytes() }
  }
}

/** Reports whether the machine has so little memory left that the kernel evicts the code of programs. */
export function isShortOfMemory(): boolean {
  return freemem() < shortage.availableBytes
}

function readMachineIdleMs(): number {
  return 1_000 * Number(readFileSync('/proc/uptime', 'utf8').split(' ')[1])
}

function readOwnMemory(): { availableBytes: number; ownBytes: number } {
  return { availableBytes: freemem(), ownBytes: readAnonymousBytes('self') }
}

/**
 * Collects garbage, trims malloc's heap and drops the unmodified pages of the executable. This
 * works only on Linux. Throws an error with the code `internal` if a system call fails. The process
 * can safely continue after that error.
 */
export function releaseMemory(collection: Collection): Trimmed {
  const rssBytesBefore = process.memoryUsage.rss()
  collectGarbage(collection)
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
