// Cgroup usage: where cgroups are mounted, and what one has counted, in versions 1 and 2 (cgroup-v1/*.rst and
// cgroup-v2.rst of the kernel). Whoever has made it, Docker or the agent. What cannot be read is undefined: the
// controller is missing, or the container has just ended.

import { readTextIfAny } from '../../net/linux/text-file.ts'

export interface CgroupMounts {
  /** Of version 1: each option of a mount, and so each controller -> its folder. */
  readonly trees: ReadonlyMap<string, string>
  /** Of version 2. */
  readonly unified: string | undefined
}

export interface CgroupDirectory {
  readonly version: 1 | 2
  readonly path: string
}

export interface MemoryUse {
  readonly bytes: number
  /** Of these, what the kernel would give back: pages of files. */
  readonly cacheBytes: number
}

export interface BlockUse {
  /** "8:0": major and minor. */
  readonly device: string
  readonly readBytes: number
  readonly writtenBytes: number
}

/** By the lines of /proc/self/mounts. */
export function cgroupMountsIn(mounts: string): CgroupMounts {
  const trees = new Map<string, string>()
  let unified: string | undefined
  for (const line of mounts.split('\n')) {
    const [, path = '', type, options = ''] = line.split(' ')
    if (type === 'cgroup2') unified ??= path
    if (type !== 'cgroup') continue
    for (const option of options.split(',')) if (!trees.has(option)) trees.set(option, path)
  }
  return { trees, unified }
}

/** In version 1 it is the folder of `cpuacct`. */
export function readCpuNs({ version, path }: CgroupDirectory): number | undefined {
  if (version === 1) return readNumber(`${path}/cpuacct.usage`)
  const microseconds = readField(`${path}/cpu.stat`, 'usage_usec')
  return microseconds === undefined ? undefined : microseconds * 1_000
}

export function readMemory({ version, path }: CgroupDirectory): MemoryUse | undefined {
  const bytes = readNumber(`${path}/${version === 1 ? 'memory.usage_in_bytes' : 'memory.current'}`)
  if (bytes === undefined) return undefined
  const cache = version === 1 ? 'total_inactive_file' : 'inactive_file'
  return { bytes, cacheBytes: readField(`${path}/memory.stat`, cache) ?? 0 }
}

/** The file with the figures of `readBlockUse`; it is empty until a disk is used. */
export function blockFileOf({ version, path }: CgroupDirectory): string {
  return `${path}/${version === 1 ? 'blkio.throttle.io_service_bytes_recursive' : 'io.stat'}`
}

/** One for each device that it has used. */
export function readBlockUse(directory: CgroupDirectory): readonly BlockUse[] {
  const pattern =
    directory.version === 1
      ? /^(\d+:\d+) Read (\d+)\n\1 Write (\d+)$/gm
      : /(\d+:\d+) rbytes=(\d+) wbytes=(\d+)/g
  return [...readTextIfAny(blockFileOf(directory)).matchAll(pattern)].map(
    ([, device = '', read, written]) => ({
      device,
      readBytes: Number(read),
      writtenBytes: Number(written),
    }),
  )
}

/** Of a file that holds one; "max" is none. */
export function readNumber(path: string): number | undefined {
  const number = Number.parseInt(readTextIfAny(path), 10)
  return Number.isNaN(number) ? undefined : number
}

/** Of a file with lines "name number". */
export function readField(path: string, name: string): number | undefined {
  const text = `\n${readTextIfAny(path)}`
  const at = text.indexOf(`\n${name} `)
  return at < 0 ? undefined : Number.parseInt(text.slice(at + name.length + 2), 10)
}
