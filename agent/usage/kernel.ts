// Reads the usage counters of this machine and its containers from /proc, /sys and cgroups, without
// calling the container engine. Nothing here throws, and a value that cannot be read is absent.
//
// Data passes through several devices, such as a partition, dm-crypt and the disk, or a veth, a
// bridge and the network card. Each byte is counted only once, at the physical device.

import { statfs } from 'node:fs/promises'
import { defined } from '../../core/base/defined.ts'
import type { ContainerStatus } from '../../core/object/task.ts'
import type { Amounts } from '../../core/usage/measure.ts'
import type { Capacity } from '../../core/usage/reading.ts'
import { existsSync, readlinkSync, readTextIfAny } from '../../net/linux/kernel-files.ts'
import { parseProcessorTimes } from '../../net/linux/processor-times.ts'
import { inBackground } from '../base/async-files.ts'
import {
  type BlockUse,
  blockFileOf,
  type CgroupDirectory,
  type CgroupMounts,
  cgroupMountsIn,
  containerCgroups,
  readBlockUse,
  readCpuNs,
  readMemory,
} from '../containers/cgroup-usage.ts'
import { type InterfaceUse, readTraffic } from '../containers/runtime/processes.ts'

/** The sources of the kernel's counters for one container. */
export interface ContainerSources {
  readonly cpu?: CgroupDirectory
  readonly memory?: CgroupDirectory
  readonly block?: CgroupDirectory
  /**
   * A process in the container's network namespace. It is absent if the container uses the host
   * network.
   */
  readonly networkPid?: number
}

/** The unit of /proc/diskstats, regardless of the disk's actual sector size. */
const sectorBytes = 512
/**
 * The interface names that count as network cards if the machine is itself an LXC, OpenVZ or
 * systemd-nspawn container.
 */
const cardName = /^(eth|venet|host)\d+$/
/**
 * The size limit of the caches. Devices and interfaces are created and removed continually, so the
 * caches would otherwise grow forever.
 */
const keptMax = 4_096

export class Kernel {
  readonly #root: string
  readonly #isDisk = remembered((device) => {
    const path = `${this.#root}/sys/dev/block/${device}`
    const target = linkIfAny(path)
    return target !== '' && !target.includes('/virtual/block/') && !existsSync(`${path}/partition`)
  })
  readonly #isCard = remembered(
    (name) => cardName.test(name) || existsSync(`${this.#root}/sys/class/net/${name}/device`),
  )
  #mounts: CgroupMounts | undefined

  #disk: DiskUse | undefined
  /** `readNode` reports the result of the last call. */
  readonly readDisks: () => Promise<void>

  /** `root` is the directory that contains proc and sys. */
  constructor(root = '', diskDirectories: readonly string[] = []) {
    this.#root = root
    this.readDisks = inBackground(async () => {
      const disks = await Promise.all(diskDirectories.map(readDisk))
      this.#disk = disks
        .filter((disk) => disk !== undefined)
        .sort(
          (one, other) => other.usedBytes / other.totalBytes - one.usedBytes / one.totalBytes,
        )[0]
    })
  }

  /**
   * Reads the capacity and usage of the machine. Of the disks that hold `diskDirectories`, only the
   * fullest is reported, as it was at the previous call.
   */
  readNode(): {
    readonly capacity: Capacity
    readonly amounts: Amounts
  } {
    const processors = parseProcessorTimes(readTextIfAny(`${this.#root}/proc/stat`))
    const meminfo = readTextIfAny(`${this.#root}/proc/meminfo`)
    const [total, available] = ['MemTotal', 'MemAvailable'].map((name) => {
      const kilobytes = new RegExp(`^${name}: +(\\d+)`, 'm').exec(meminfo)?.[1]
      return kilobytes === undefined ? undefined : Number(kilobytes) * 1_024
    })
    void this.readDisks()
    const disk = this.#disk
    const cards = readTraffic('self', this.#root).filter(({ name }) => this.#isCard(name))
    return {
      capacity: {
        cpus: processors?.count ?? 1,
        memoryBytes: total ?? 0,
        ...defined({ diskBytes: disk?.totalBytes }),
      },
      amounts: {
        ...defined({ Cpu: processors?.busySeconds, Disk: disk?.usedBytes }),
        ...(total === undefined || available === undefined
          ? {}
          : { Memory: Math.max(0, total - available) }),
        ...(cards.length === 0 ? {} : trafficOf(cards)),
        ...this.#blockOf(parseDiskStats(readTextIfAny(`${this.#root}/proc/diskstats`))),
      },
    }
  }

  /**
   * Finds the cgroups of a container. Returns undefined if the process is not in those cgroups,
   * which happens if the process has exited or its PID was reused.
   */
  findSources({ id, pid }: Pick<ContainerStatus, 'id' | 'pid'>): ContainerSources | undefined {
    const proc = `${this.#root}/proc`
    const paths = containerCgroups(readTextIfAny(`${proc}/${pid}/cgroup`), id)
    if (paths.size === 0) return undefined
    const mounts = this.#mounts ?? cgroupMountsIn(readTextIfAny(`${proc}/self/mounts`))
    if (mounts.trees.size === 0 && mounts.unified === undefined) return undefined
    this.#mounts = mounts
    const directoryOf = (controller: string): CgroupDirectory | undefined => {
      const [tree, first, second] = [
        mounts.trees.get(controller),
        paths.get(controller),
        paths.get(''),
      ]
      if (tree !== undefined && first !== undefined) return { version: 1, path: tree + first }
      if (mounts.unified === undefined || second === undefined) return undefined
      return { version: 2, path: mounts.unified + second }
    }
    const block = directoryOf('blkio')
    const isHostNetwork = linkIfAny(`${proc}/${pid}/ns/net`) === linkIfAny(`${proc}/self/ns/net`)
    return defined({
      cpu: directoryOf('cpuacct'),
      memory: directoryOf('memory'),
      block: block !== undefined && this.#isCounting(block, mounts) ? block : undefined,
      networkPid: isHostNetwork ? undefined : pid,
    })
  }

  readContainer({ cpu, memory, block, networkPid }: ContainerSources): Amounts {
    const cpuNs = cpu && readCpuNs(cpu)
    const used = memory && readMemory(memory)
    // The container has exited. Its missing files must not be mistaken for counters that are zero.
    if (cpuNs === undefined && used === undefined) return {}
    const traffic = networkPid === undefined ? [] : readTraffic(networkPid, this.#root)
    const disks = block === undefined ? [] : readBlockUse(block)
    return {
      ...(cpuNs === undefined ? {} : { Cpu: cpuNs / 1e9 }),
      ...(used === undefined ? {} : { Memory: Math.max(0, used.bytes - used.cacheBytes) }),
      ...(traffic.length === 0 ? {} : trafficOf(traffic)),
      ...(block === undefined ? {} : { Read: 0, Written: 0, ...this.#blockOf(disks) }),
    }
  }

  /**
   * Reports whether the kernel counts the I/O of a disk. With cgroup v1, newer kernels count I/O
   * only on devices that have had an I/O limit, which may be none or only a virtual one.
   */
  #isCounting(block: CgroupDirectory, { trees }: CgroupMounts): boolean {
    if (block.version === 2) return existsSync(blockFileOf(block))
    const counted = readBlockUse({ version: 1, path: trees.get('blkio') ?? '' })
    return counted.some(({ device }) => this.#isDisk(device))
  }

  #blockOf(devices: readonly BlockUse[]): Amounts {
    const disks = devices.filter(({ device }) => this.#isDisk(device))
    if (disks.length === 0) return {}
    return {
      Read: disks.reduce((sum, { readBytes }) => sum + readBytes, 0),
      Written: disks.reduce((sum, { writtenBytes }) => sum + writtenBytes, 0),
    }
  }
}

/**
 * Parses the format in iostats.rst: major, minor and name, then count, merges, sectors and time for
 * reads, and the same for writes.
 */
function parseDiskStats(text: string): readonly BlockUse[] {
  const lines = text.matchAll(/^ *(\d+) +(\d+) \S+ \d+ \d+ (\d+) \d+ \d+ \d+ (\d+)/gm)
  return [...lines].map(([, major, minor, read, written]) => ({
    device: `${major}:${minor}`,
    readBytes: Number(read) * sectorBytes,
    writtenBytes: Number(written) * sectorBytes,
  }))
}

function trafficOf(interfaces: readonly InterfaceUse[]): Amounts {
  return {
    Received: interfaces.reduce((sum, { received }) => sum + received.bytes, 0),
    Sent: interfaces.reduce((sum, { sent }) => sum + sent.bytes, 0),
  }
}

interface DiskUse {
  readonly usedBytes: number
  readonly totalBytes: number
}

async function readDisk(directory: string): Promise<DiskUse | undefined> {
  try {
    const { blocks, bfree, bavail, bsize } = await statfs(directory)
    const usedBytes = (blocks - bfree) * bsize
    const totalBytes = usedBytes + bavail * bsize
    return usedBytes >= 0 && totalBytes > 0 ? { usedBytes, totalBytes } : undefined
  } catch {
    return undefined
  }
}

function linkIfAny(path: string): string {
  try {
    return readlinkSync(path)
  } catch {
    return ''
  }
}

function remembered(ask: (key: string) => boolean): (key: string) => boolean {
  const answers = new Map<string, boolean>()
  return (key) => {
    if (answers.size >= keptMax) answers.clear()
    const answer = answers.get(key) ?? ask(key)
    answers.set(key, answer)
    return answer
  }
}
