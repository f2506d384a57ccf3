// Runs programs in a cgroup with a memory limit, and reads their anonymous memory.

import { existsSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'

export interface MemoryCap {
  /** Returns a command that starts in the cgroup, so that V8 sizes its heap as on a small machine. */
  readonly wrap: (command: readonly string[]) => readonly string[]
  readonly anonymousBytes: () => number
  /** Removes the cgroup, whose processes must have ended. */
  readonly close: () => void
}

export function openMemoryCap(limitBytes: number): MemoryCap {
  const ownV1 = /^\d+:memory:(.*)$/m.exec(readFileSync('/proc/self/cgroup', 'utf8'))?.[1]
  const parent = ownV1 === undefined ? '/sys/fs/cgroup' : join('/sys/fs/cgroup/memory', ownV1)
  const directory = join(parent, `skep-bench-${process.pid}`)
  mkdirSync(directory)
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
      'echo 0 >"$0/cgroup.procs" && exec "$@"',
      directory,
      ...command,
    ],
    anonymousBytes: () => {
      const stat = readFileSync(join(directory, 'memory.stat'), 'utf8')
      return Number(/^(?:total_rss|anon) (\d+)$/m.exec(stat)?.[1])
    },
    close: () => rmdirSync(directory),
  }
}
