// Keeps memory, processes and CPU time for the agent and the system, by limiting the parent cgroup of
// all containers. Without a limit, the kernel evicts the agent's code long before it kills a container
// that leaks, and the whole machine stalls.
//
//   limit = the machine's total - the use of all other programs - a reserve
//
// The use of the other programs changes, so shortage-watch.ts adjusts the limits periodically.

import { availableParallelism, totalmem } from 'node:os'
import { dirname } from 'node:path'
import { codeOf } from '../../../core/base/system-faults.ts'
import { readTextIfAny, writeFileSync } from '../../../net/linux/kernel-files.ts'
import { type CgroupDirectory, readMemory, readNumber } from '../cgroup-usage.ts'

/** The limit of all containers together, and how much of it the kernel cannot reclaim. */
export interface Share {
  readonly limit: number
  readonly used: number
}

const mib = 2 ** 20
/** The kernel does not reuse the first 300 PIDs. The rest is for helpers and an operator's login. */
const reservedProcesses = 300 + 256
/** Containers always get this part of the machine, however much other programs use. */
const shareMin = 0.25
/** If containers already exceed their share, the limit is at most their usage times this factor. */
const headroom = 1.1
/** The weight of the containers for each CPU. Each other cgroup under the root has 100. */
const weightPerCpu = 25

/** Limits the memory of the containers' parent cgroup. */
export function reserveMemory(parent: CgroupDirectory): Share {
  const file = parent.version === 1 ? 'memory.limit_in_bytes' : 'memory.max'
  const root = { version: parent.version, path: dirname(parent.path) }
  // The root has a limit if this machine is itself a container.
  const total = Math.min(totalmem(), readNumber(`${root.path}/${file}`) ?? Infinity)
  const { programBytes, unwrittenBytes } = readStat(parent)
  const othersBytes = Math.max(0, readStat(root).programBytes - programBytes)
  const { bytes = 0, cacheBytes = 0 } = readMemory(parent) ?? {}
  const limit = applyLimit(`${parent.path}/${file}`, {
    total,
    reserved: othersBytes + reservedBytesOf(total),
    // The kernel frees the excess during the write, so that must not have to wait for a disk.
    used: bytes - Math.max(0, cacheBytes - unwrittenBytes),
  })
  return { limit, used: programBytes }
}

/**
 * The reserve holds the code of the agent and the system, the memory that the kernel keeps free
 * (its watermarks), and the kernel's own data.
 */
function reservedBytesOf(totalBytes: number): number {
  return 64 * mib + Math.min(0.07 * totalBytes, 128 * mib) + 0.01 * totalBytes
}

/** Limits the processes of the containers' parent cgroup. Each thread counts as a process. */
export function reserveProcesses(parent: string): Share {
  const root = dirname(parent)
  const limits = ['/proc/sys/kernel/pid_max', '/proc/sys/kernel/threads-max', `${root}/pids.max`]
  const total = Math.min(2 ** 22, ...limits.map((path) => readNumber(path) ?? Infinity))
  const used = readNumber(`${parent}/pids.current`) ?? 0
  const all =
    readNumber(`${root}/pids.current`) ??
    Number(/\/(\d+)/.exec(readTextIfAny('/proc/loadavg'))?.[1] ?? 0)
  const reserved = Math.max(0, all - used) + reservedProcesses
  return { limit: applyLimit(`${parent}/pids.max`, { total, reserved, used }), used }
}

/**
 * Leaves four fifths of a CPU to the agent when it needs them, with cgroup v2. The CPUWeight of the
 * agent's unit counts only within system.slice, and the containers compete with that whole slice. The
 * kernel spreads a cgroup's weight over its busy CPUs, so the default suffices from four CPUs on.
 */
export function reserveCpu(parent: string, cpuCount = availableParallelism()): void {
  write(`${parent}/cpu.weight`, Math.min(100, weightPerCpu * cpuCount))
}

/**
 * Writes the limit, and returns it. The usage can prevent a lower limit, but never raises the limit,
 * because a leak would then take the reserve step by step.
 */
function applyLimit(
  path: string,
  { total, reserved, used }: Readonly<Record<'total' | 'reserved' | 'used', number>>,
): number {
  const needed = Math.min(used * headroom, readNumber(path) ?? Infinity)
  const limit = Math.floor(Math.max(total - reserved, total * shareMin, needed))
  write(path, limit)
  return limit
}

/**
 * Returns the memory of programs and of tmpfs, which only swap can free, and the page cache that is
 * not on the disk yet. MemAvailable is not used, because it takes the cache of ZFS for used memory.
 */
function readStat({ version, path }: CgroupDirectory) {
  const text = readTextIfAny(`${path}/memory.stat`)
  const sum = (pattern: RegExp): number =>
    [...text.matchAll(pattern)].reduce((bytes, [, value]) => bytes + Number(value), 0)
  return {
    programBytes: sum(version === 1 ? /^total_(?:rss|shmem) (\d+)/gm : /^(?:anon|shmem) (\d+)/gm),
    unwrittenBytes: sum(/^(?:total|file)_(?:dirty|writeback) (\d+)/gm),
  }
}

function write(path: string, value: number): void {
  try {
    writeFileSync(path, String(value), { flag: 'r+' })
  } catch (error) {
    // A missing controller is reported elsewhere, and the next adjustment tries again.
    if (codeOf(error) === '') throw error
  }
}
