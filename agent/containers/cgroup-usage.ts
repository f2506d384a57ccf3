// Finds the cgroup mounts and reads the resource usage of a cgroup. Both cgroup v1 and v2 are
// supported (see cgroup-v1/*.rst and cgroup-v2.rst in the kernel). The cgroup may belong to Docker
// or to the agent. A usage value is undefined if its cgroup controller is missing or the container
// has just exited.

import { readTextIfAny } from '../../net/linux/kernel-files.ts'

export interface CgroupMounts {
  /**
   * The cgroup v1 mount points, indexed by mount option. The options include the controller names.
   */
  readonly trees: ReadonlyMap<string, string>
  /** The cgroup v2 mount point. */
  readonly unified: string | undefined
}

export interface CgroupDirectory {
  readonly version: 1 | 2
  readonly path: string
}

export interface MemoryUse {
  readonly bytes: number
  /** The amount of page cache that the kernel can reclaim. It is included in `bytes`. */
  readonly cacheBytes: number
}

export interface BlockUse {
  /** The major and minor device numbers, such as "8:0". */
  readonly device: string
  readonly readBytes: number
  readonly writtenBytes: number
}

/** Finds the cgroup mount points in the text of /proc/self/mounts. */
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

/**
 * Parses /proc/PID/cgroup, and maps each controller to the cgroup whose name contains the container
 * ID. For cgroup v2, the controller name is the empty string. The process may be in a child of the
 * container's cgroup. A controller is omitted if the container has no cgroup of its own for that
 * controller.
 */
export function containerCgroups(text: string, id: string): ReadonlyMap<string, string> {
  const paths = new Map<string, string>()
  for (const [, controllers = '', path = ''] of text.matchAll(/^\d+:([^:]*):(.*)$/gm)) {
    const names = path.split('/')
    const own = names.findIndex((name) => name.includes(id))
    if (id === '' || own < 0) continue
    for (const name of controllers.split(',')) paths.set(name, names.slice(0, own + 1).join('/'))
  }
  return paths
}

/**
 * Reads the CPU time that a cgroup has used. With cgroup v1, pass the directory of the `cpuacct`
 * controller.
 */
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

/**
 * Returns the path of the block I/O statistics file. The file is empty until the cgroup uses a
 * disk.
 */
export function blockFileOf({ version, path }: CgroupDirectory): string {
  return `${path}/${version === 1 ? 'blkio.throttle.io_service_bytes_recursive' : 'io.stat'}`
}

/** Returns the I/O counters of each block device that the cgroup has used. */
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

/** Reads a file that contains a single number. Returns undefined if the file contains "max". */
export function readNumber(path: string): number | undefined {
  const number = Number.parseInt(readTextIfAny(path), 10)
  return Number.isNaN(number) ? undefined : number
}

/** Reads one value from a file whose lines have the form "name number". */
export function readField(path: string, name: string): number | undefined {
  const text = `\n${readTextIfAny(path)}`
  const at = text.indexOf(`\n${name} `)
  return at < 0 ? undefined : Number.parseInt(text.slice(at + name.length + 2), 10)
}
