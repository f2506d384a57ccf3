// Keeps memory and processes for the agent and the system, by limiting the parent cgroup of all
// containers. Without a limit, the kernel evicts the agent's code long before it kills a container
// that leaks, and the whole machine stalls. CPU time needs no limit, because the scheduler treats all
// containers together as one competitor of the agent.

import { totalmem } from 'node:os'
import { dirname } from 'node:path'
import { codeOf } from '../../../core/base/system-faults.ts'
import { writeFileSync } from '../../../net/linux/kernel-files.ts'
import { type CgroupDirectory, readMemory, readNumber } from '../cgroup-usage.ts'

/** The agent needs 70 MB with its code. The rest is for the kernel and the system's own programs. */
const memory = { bytes: 112 * 2 ** 20, share: 0.01 } as const
/** The agent's threads and helpers, and an operator's login. */
const reservedProcesses = 256
/** If containers already exceed their share, the limit is their usage times this factor. */
const headroom = 1.1

/** Returns the limit for all containers together. They always get half of a tiny machine. */
export function limitOf({
  total,
  reserved,
  used,
}: Readonly<Record<'total' | 'reserved' | 'used', number>>): number {
  return Math.floor(Math.max(total - reserved, total / 2, used * headroom))
}

/** Limits the memory of the containers' parent cgroup. */
export function reserveMemory(parent: CgroupDirectory): void {
  const file = parent.version === 1 ? 'memory.limit_in_bytes' : 'memory.max'
  // The root has a limit if this machine is itself a container.
  const total = Math.min(totalmem(), readNumber(`${dirname(parent.path)}/${file}`) ?? Infinity)
  const { bytes = 0, cacheBytes = 0 } = readMemory(parent) ?? {}
  const reserved = memory.bytes + memory.share * total
  setLimit(`${parent.path}/${file}`, limitOf({ total, reserved, used: bytes - cacheBytes }))
}

/**
 * Limits the processes of the containers' parent cgroup. Returns the default limit for one container,
 * with which a leak leaves room for the other containers.
 */
export function reserveProcesses(parent: string): number {
  const limits = [
    '/proc/sys/kernel/pid_max',
    '/proc/sys/kernel/threads-max',
    `${dirname(parent)}/pids.max`,
  ]
  const total = Math.min(2 ** 22, ...limits.map((path) => readNumber(path) ?? Infinity))
  const used = readNumber(`${parent}/pids.current`) ?? 0
  setLimit(`${parent}/pids.max`, limitOf({ total, reserved: reservedProcesses, used }))
  return Math.floor(limitOf({ total, reserved: reservedProcesses, used: 0 }) * 0.75)
}

function setLimit(path: string, value: number): void {
  try {
    writeFileSync(path, String(value), { flag: 'r+' })
  } catch (error) {
    // A missing controller is reported elsewhere, and the next start of a container tries again.
    if (codeOf(error) === '') throw error
  }
}
