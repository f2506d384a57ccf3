// Runs programs in a cgroup with a memory limit, and reads their memory and CPU time.

import { existsSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'

export interface MemoryCap {
  /** Returns a command that starts in the cgroup, so that V8 sizes its heap as on a small machine. */
  readonly wrap: (command: readonly string[]) => readonly string[]
  readonly anonymousBytes: () => number
  /** The size of files in memory, which the kernel cannot evict either. */
  readonly sharedBytes: () => number
  /** Includes the processes that have ended. */
  readonly cpuMs: () => number
  /** Limits the programs to this number of cores, but to no less than 0.01. Infinity ends the limit. */
  readonly limitCpu: (cores: number) => void
  /** Removes the cgroup, whose processes must have ended. */
  readonly close: () => void
}

let capsOpened = 0

export function openMemoryCap(limitBytes: number): MemoryCap {
  const name = `skep-bench-${process.pid}-${capsOpened++}`
  const [directory, cpuDirectory] = [
    join(parentOf('memory'), name),
    join(parentOf('cpuacct'), name),
  ]
  const quotaDirectory = join(parentOf('cpu'), name)
  const directories = new Set([directory, cpuDirectory, quotaDirectory])
  for (const each of directories) mkdirSync(each)
  const settings = {
    'memory.limit_in_bytes': limitBytes,
    'memory.memsw.limit_in_bytes': limitBytes,
    'memory.max': limitBytes,
    'memory.swap.max': 0,
  }
  for (const [name, value] of Object.entries(settings))
    if (existsSync(join(directory, name))) writeFileSync(join(directory, name), String(value))
  return {
    wrap: (command) => [
      'sh',
      '-c',
      'for each in "$0" "$1" "$2"; do echo 0 >"$each/cgroup.procs" || exit; done; shift 2; exec "$@"',
      directory,
      cpuDirectory,
      quotaDirectory,
      ...command,
    ],
    anonymousBytes: () => readNumber(`${directory}/memory.stat`, /^(?:total_rss|anon) (\d+)$/m),
    sharedBytes: () => readNumber(`${directory}/memory.stat`, /^shmem (\d+)$/m),
    cpuMs: () =>
      cpuDirectory === directory
        ? readNumber(`${directory}/cpu.stat`, /^usage_usec (\d+)$/m) / 1e3
        : readNumber(`${cpuDirectory}/cpuacct.usage`, /(\d+)/) / 1e6,
    limitCpu: (cores) => {
      const [file, unlimited] =
        quotaDirectory === directory ? ['cpu.max', 'max'] : ['cpu.cfs_quota_us', '-1']
      const quotaUs = Math.max(1_000, Math.round(cores * 100_000))
      writeFileSync(join(quotaDirectory, file), cores === Infinity ? unlimited : String(quotaUs))
    },
    close: () => {
      for (const each of directories) rmdirSync(each)
    },
  }
}

function parentOf(controller: string): string {
  const line = new RegExp(`^\\d+:[^:]*\\b${controller}\\b[^:]*:(.*)$`, 'm')
  const ownV1 = line.exec(readFileSync('/proc/self/cgroup', 'utf8'))?.[1]
  return ownV1 === undefined ? '/sys/fs/cgroup' : join('/sys/fs/cgroup', controller, ownV1)
}

function readNumber(path: string, pattern: RegExp): number {
  return Number(pattern.exec(readFileSync(path, 'utf8'))?.[1])
}
