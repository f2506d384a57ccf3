// Cgroups: what a container may use, and what it has used. Two versions of them are about:
//
//   version 1:  /sys/fs/cgroup/memory/skep/ID   /sys/fs/cgroup/pids/skep/ID   ...   one tree each
//   version 2:  /sys/fs/cgroup/skep/ID          one tree for all
//
// The folders outlive the agent, as the containers do; who removes a container removes them.
//
// They are in the root, and not where systemd would have them (its CGROUP_DELEGATION). Below the agent's own service they
// would keep it from being started again: the kernel lets no process into a cgroup that hands controllers on, and before
// systemd 254 a service has no other place (DelegateSubgroup). As scopes of systemd they would end beside the agent when
// the machine goes down, and not by its word. What systemd may do to the root, turn a controller off, the kernel refuses
// while we hand that on.

import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmdirSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { CodedError, reasonOf, shortReasonOf } from '../../../core/base/error.ts'
import { type DeviceRule, filterDevices } from '../../../net/linux/device-filter.ts'
import { mountCgroups } from '../../../net/linux/mount.ts'
import { readTextIfAny } from '../../../net/linux/text-file.ts'
import {
  type CgroupDirectory,
  cgroupMountsIn,
  readCpuNs,
  readField,
  readMemory,
  readNumber,
} from '../cgroup-usage.ts'
import type { ContainerLimits } from '../container-config.ts'

export interface CgroupPlan {
  readonly id: string
  readonly limits: ContainerLimits
  /** Absent: all devices. */
  readonly devices?: readonly DeviceRule[]
}

export interface CgroupUsage {
  readonly cpuNs: number
  readonly memoryBytes: number
  readonly memoryBytesMax: number
  /** Of the memory, what the kernel would give back: pages of files. */
  readonly cacheBytes: number
  readonly processes: number
}

export interface Cgroups {
  readonly version: 1 | 2
  /** What this machine cannot limit, in words for people; empty: nothing. */
  readonly lacks: readonly string[]
  /** False where no device can be kept from a container: it must not make any then. */
  readonly canFilterDevices: boolean
  /** The controllers that there are. A limit of another is left out: the container runs without. */
  readonly offers: (controller: Controller) => boolean
  /** What of these limits is left out here, in words for people. */
  readonly discarded: (limits: ContainerLimits) => readonly string[]
  /**
   * Makes the cgroups of a container; returns the files that a process writes "0" into to join.
   * Throws failed-precondition for a limit that the kernel refuses; nothing is left then.
   */
  readonly make: (plan: CgroupPlan) => readonly string[]
  /** The files for one more process of a container that runs; `pid` is its first. */
  readonly procsFiles: (id: string, pid: number) => readonly string[]
  /** Pids of all that runs in them. */
  readonly processes: (id: string) => readonly number[]
  /** False while something runs in them. Fine when gone. */
  readonly remove: (id: string) => boolean
  readonly usage: (id: string) => CgroupUsage
  /** How many of its processes the kernel has killed for want of memory. */
  readonly oomKills: (id: string) => number
  readonly freeze: (id: string, isFrozen: boolean) => void
  readonly isFrozen: (id: string) => boolean
  /** Ids that have cgroups here, also those nobody knows any more; only of those made before. */
  readonly list: (beforeMs?: number) => readonly string[]
  /** Changes what may be used while it runs. */
  readonly limit: (id: string, limits: ContainerLimits) => void
}

export type Controller = 'cpu' | 'memory' | 'pids'

/** Folder of all our containers in each tree. */
const parent = 'skep'
/** The quota of processors is counted anew after this. */
const periodUs = 100_000
const nanoPerCpu = 1_000_000_000

/** Where they are mounted everywhere. */
const usualDirectory = '/sys/fs/cgroup'

/**
 * The cgroups of this machine. Mounts them where nobody has: sysvinit leaves that to those who need them. Throws
 * unavailable where that fails.
 */
export function openCgroups(): Cgroups {
  const find = (): Cgroups | undefined => cgroupsIn(readFileSync('/proc/self/mounts', 'utf8'))
  const found = find()
  if (found !== undefined) return found
  let reason = ''
  try {
    mountCgroups(usualDirectory)
  } catch (error) {
    reason = ` (${reasonOf(error)})`
  }
  const mounted = find()
  if (mounted !== undefined) return mounted
  const remedy = `mount -t cgroup2 none ${usualDirectory}`
  const text = `no cgroups are mounted, so no container can be limited${reason}: ${remedy}`
  throw new CodedError('unavailable', text)
}

/** Those that are mounted by these lines of /proc/self/mounts. */
export function cgroupsIn(mounts: string): Cgroups | undefined {
  const { trees: all, unified } = cgroupMountsIn(mounts)
  const trees = [...all].filter(([name]) => controllers.has(name))
  // It only counts. Last, for the first is asked for processes, and containers of an earlier agent are not in it.
  const counting = [...all].filter(([name]) => name === 'blkio')
  if (trees.length > 0) return firstVersion(new Map([...trees, ...counting]))
  return unified === undefined ? undefined : secondVersion(unified)
}

/** Those of version 1 that we use. */
const controllers = new Set(['cpu', 'cpuacct', 'memory', 'pids', 'devices', 'freezer'])

/** Limits as files to be written, in order; `isOptional`: where the kernel has it. */
interface Setting {
  readonly controller: Controller
  readonly file: string
  readonly value: string
  readonly isOptional?: boolean
}

function firstVersion(trees: ReadonlyMap<string, string>): Cgroups {
  const directory = (controller: string, id: string): string =>
    join(trees.get(controller) ?? '', parent, id)
  const directories = (id: string): readonly string[] => [
    ...new Set([...trees.keys()].map((controller) => directory(controller, id))),
  ]
  const limit = (id: string, limits: ContainerLimits): void => {
    for (const setting of firstSettings(limits)) {
      if (trees.has(setting.controller)) apply(directory(setting.controller, id), setting)
    }
  }
  const offers = (controller: Controller): boolean => trees.has(controller)
  const denyAll = (path: string): void => writeFileSync(join(path, 'devices.deny'), 'a')
  const devicesTree = trees.get('devices')
  const filter =
    devicesTree === undefined
      ? 'all devices: their cgroup controller is not mounted'
      : tryFilter(devicesTree, denyAll)
  return {
    version: 1,
    lacks: filter === undefined ? lacksOf(offers) : [...lacksOf(offers), filter],
    offers,
    discarded: (limits) => discardedOf(firstSettings(limits), offers),
    canFilterDevices: filter === undefined,
    make: ({ id, limits, devices }) =>
      made(directories(id), () => {
        limit(id, limits)
        if (devices === undefined || filter !== undefined) return
        denyAll(directory('devices', id))
        for (const rule of devices) {
          writeFileSync(join(directory('devices', id), 'devices.allow'), deviceLine(rule))
        }
      }),
    procsFiles: (id) =>
      directories(id)
        .filter((path) => path !== directory('blkio', id) || existsSync(path))
        .map(procsFileOf),
    processes: (id) => pidsIn(directories(id)[0] ?? ''),
    remove: (id) => removeAll(directories(id)),
    usage: (id) => {
      const memory = directory('memory', id)
      return {
        cpuNs: readCpuNs({ version: 1, path: directory('cpuacct', id) }) ?? 0,
        ...memoryIn({ version: 1, path: memory }),
        memoryBytesMax: numberIn(join(memory, 'memory.limit_in_bytes')),
        processes: numberIn(join(directory('pids', id), 'pids.current')),
      }
    },
    oomKills: (id) =>
      readField(join(directory('memory', id), 'memory.oom_control'), 'oom_kill') ?? 0,
    freeze: (id, isFrozen) => {
      writeFileSync(join(directory('freezer', id), 'freezer.state'), isFrozen ? 'FROZEN' : 'THAWED')
    },
    // Also FREEZING, for as long as one of them is busy in the kernel.
    isFrozen: (id) => textIn(join(directory('freezer', id), 'freezer.state')).startsWith('FR'),
    list: (beforeMs) => [
      ...new Set(
        [...trees.values()].flatMap((tree) => subdirectories(join(tree, parent), beforeMs)),
      ),
    ],
    limit,
  }
}

function firstSettings(limits: ContainerLimits): readonly Setting[] {
  const { nanoCpus, cpuShares, memoryBytes, memoryReservationBytes, swappiness, pids } = limits
  const settings: Setting[] = []
  const add = (controller: Controller, name: string, value: number, isOptional = false): void => {
    settings.push({ controller, file: `${controller}.${name}`, value: String(value), isOptional })
  }
  if (cpuShares !== undefined) add('cpu', 'shares', cpuShares)
  if (nanoCpus !== undefined) {
    add('cpu', 'cfs_period_us', periodUs)
    add('cpu', 'cfs_quota_us', quotaUs(nanoCpus))
  }
  if (memoryBytes !== undefined) {
    // Only where the kernel counts swap. It must never be less than the memory alone, also while both
    // change.
    add('memory', 'memsw.limit_in_bytes', -1, true)
    add('memory', 'limit_in_bytes', memoryBytes)
    add('memory', 'memsw.limit_in_bytes', swapAndMemory(limits, memoryBytes), true)
  }
  if (memoryReservationBytes !== undefined) {
    add('memory', 'soft_limit_in_bytes', memoryReservationBytes)
  }
  if (swappiness !== undefined) add('memory', 'swappiness', swappiness)
  if (pids !== undefined) add('pids', 'max', pids)
  return settings
}

/** What Docker calls MemorySwap. */
export function swapAndMemory({ swapBytes }: ContainerLimits, memoryBytes: number): number {
  if (swapBytes === undefined) return memoryBytes * 2
  return swapBytes < 0 ? -1 : memoryBytes + swapBytes
}

function quotaUs(nanoCpus: number): number {
  // The kernel takes no less than a millisecond.
  return Math.max(1_000, Math.round((nanoCpus / nanoPerCpu) * periodUs))
}

function secondVersion(root: string): Cgroups {
  const directory = (id: string): string => join(root, parent, id)
  let offered = enableControllers(root)
  const limit = (id: string, limits: ContainerLimits): void => {
    for (const setting of secondSettings(limits)) {
      if (offered.has(setting.controller)) apply(directory(id), setting)
    }
  }
  const offers = (controller: Controller): boolean => offered.has(controller)
  const lacks = lacksOf(offers)
  const filter = tryFilter(root, (path) => filterDevices(path, []))
  return {
    version: 2,
    lacks: filter === undefined ? lacks : [...lacks, filter],
    canFilterDevices: filter === undefined,
    offers,
    discarded: (limits) => discardedOf(secondSettings(limits), offers),
    make: ({ id, limits, devices }) => {
      // Others (systemd) may have changed it.
      offered = enableControllers(root)
      return made([directory(id)], () => {
        limit(id, limits)
        if (devices !== undefined && filter === undefined) filterDevices(directory(id), devices)
      })
    },
    procsFiles: (id, pid) => {
      // Where a container hands controllers on to cgroups of its own, no process may join the one above them.
      const isDivided = textIn(join(directory(id), 'cgroup.subtree_control')) !== ''
      const [, path] = /^0::(.+)$/m.exec(isDivided ? textIn(`/proc/${pid}/cgroup`) : '') ?? []
      return [procsFileOf(path === undefined ? directory(id) : join(root, path))]
    },
    processes: (id) => pidsIn(directory(id)),
    remove: (id) => removeAll([directory(id)]),
    usage: (id) => ({
      cpuNs: readCpuNs({ version: 2, path: directory(id) }) ?? 0,
      ...memoryIn({ version: 2, path: directory(id) }),
      memoryBytesMax: numberIn(join(directory(id), 'memory.max')),
      processes: numberIn(join(directory(id), 'pids.current')),
    }),
    oomKills: (id) => readField(join(directory(id), 'memory.events'), 'oom_kill') ?? 0,
    freeze: (id, isFrozen) => {
      writeFileSync(join(directory(id), 'cgroup.freeze'), isFrozen ? '1' : '0')
    },
    isFrozen: (id) => textIn(join(directory(id), 'cgroup.freeze')) === '1',
    list: (beforeMs) => subdirectories(join(root, parent), beforeMs),
    limit,
  }
}

/**
 * Hands controllers down to our folder, as far as they go; returns those that arrive. Nobody (systemd)
 * can take one back while our folder hands it on. Processes are only in the folders below it: the kernel
 * wants none beside those who get controllers.
 */
function enableControllers(root: string): ReadonlySet<string> {
  const directories = [root, join(root, parent)]
  mkdirSync(join(root, parent), { recursive: true })
  for (const directory of directories) {
    const path = join(directory, 'cgroup.subtree_control')
    const enabled = wordsIn(path)
    const there = wordsIn(join(directory, 'cgroup.controllers'))
    for (const controller of ['cpu', 'memory', 'pids', 'io']) {
      if (enabled.has(controller) || !there.has(controller)) continue
      try {
        writeFileSync(path, `+${controller}`)
      } catch {
        // Processes are in it, or it is not ours: `lacks` says what does not arrive.
      }
    }
  }
  return wordsIn(join(root, parent, 'cgroup.subtree_control'))
}

function wordsIn(path: string): ReadonlySet<string> {
  return new Set(textIn(path).split(/\s+/))
}

function secondSettings(limits: ContainerLimits): readonly Setting[] {
  const { nanoCpus, cpuShares, memoryBytes, memoryReservationBytes, swapBytes, pids } = limits
  const settings: Setting[] = []
  const add = (controller: Controller, name: string, value: string, isOptional = false): void => {
    settings.push({ controller, file: `${controller}.${name}`, value, isOptional })
  }
  if (cpuShares !== undefined) add('cpu', 'weight', String(weightOf(cpuShares)))
  if (nanoCpus !== undefined) add('cpu', 'max', `${quotaUs(nanoCpus)} ${periodUs}`)
  if (memoryBytes !== undefined) {
    add('memory', 'max', String(memoryBytes))
    const swap = swapBytes ?? memoryBytes
    add('memory', 'swap.max', swap < 0 ? 'max' : String(swap), true)
  }
  if (memoryReservationBytes !== undefined) {
    add('memory', 'low', String(memoryReservationBytes))
  }
  if (pids !== undefined) add('pids', 'max', String(pids))
  return settings
}

/** Shares of version 1, 2 to 262144, as the weights of version 2, 1 to 10000: as runc does it. */
function weightOf(shares: number): number {
  return 1 + Math.floor(((Math.min(Math.max(shares, 2), 262_144) - 2) * 9_999) / 262_142)
}

/** Why devices cannot be filtered; undefined: they can. Tried on a cgroup that is gone afterwards. */
function tryFilter(root: string, denyAll: (path: string) => void): string | undefined {
  const trial = join(root, parent, `trial-${process.pid}`)
  try {
    mkdirSync(trial, { recursive: true })
    denyAll(trial)
    return undefined
  } catch (error) {
    return `containers cannot make devices, for they cannot be kept from the host's: ${reasonOf(error)}`
  } finally {
    removeAll([trial])
  }
}

function made(directories: readonly string[], fill: () => void): readonly string[] {
  try {
    for (const directory of directories) mkdirSync(directory, { recursive: true })
    fill()
    return directories.map(procsFileOf)
  } catch (error) {
    removeAll(directories)
    throw error
  }
}

function procsFileOf(directory: string): string {
  return join(directory, 'cgroup.procs')
}

function apply(directory: string, { controller, file, value, isOptional }: Setting): void {
  const path = join(directory, file)
  if (isOptional === true && !existsSync(path)) return
  try {
    writeFileSync(path, value)
  } catch (error) {
    const text = `${controller} limit ${value} (${file}): ${shortReasonOf(error)}`
    throw new CodedError('failed-precondition', text, { cause: error })
  }
}

/** What brings a controller that the kernel has, but was told not to use. */
const remedies: Readonly<Partial<Record<Controller, string>>> = {
  memory:
    'put cgroup_enable=memory on the command line of the kernel (Raspberry Pi: /boot/firmware/cmdline.txt) and restart this machine',
}

function lacksOf(offers: (controller: Controller) => boolean): readonly string[] {
  return (['cpu', 'memory', 'pids'] as const)
    .filter((controller) => !offers(controller))
    .map((controller) => {
      const remedy = remedies[controller]
      const text = `limits of ${controller} do not hold: there is no cgroup controller for it`
      return remedy === undefined ? text : `${text}; ${remedy}`
    })
}

function discardedOf(
  settings: readonly Setting[],
  offers: (controller: Controller) => boolean,
): readonly string[] {
  const missing = new Set(settings.map(({ controller }) => controller).filter((c) => !offers(c)))
  return [...missing].map(
    (controller) => `${controller} limit discarded: this node has no cgroup controller for it`,
  )
}

/** With those that a container has made in them. False if one of them is in use. */
function removeAll(directories: readonly string[]): boolean {
  let areGone = true
  for (const directory of directories) {
    removeAll(subdirectories(directory).map((name) => join(directory, name)))
    try {
      rmdirSync(directory)
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT') areGone = false
    }
  }
  return areGone
}

function deviceLine({ kind, major, minor, canMake, canUse }: DeviceRule): string {
  const letters = `${canUse ? 'rw' : ''}${canMake ? 'm' : ''}`
  return `${kind === 'char' ? 'c' : 'b'} ${major ?? '*'}:${minor ?? '*'} ${letters}`
}

/** With those in cgroups that a container has made. */
function pidsIn(directory: string): readonly number[] {
  const own = textIn(procsFileOf(directory)).split('\n').map(Number).filter(Boolean)
  return [...own, ...subdirectories(directory).flatMap((name) => pidsIn(join(directory, name)))]
}

function subdirectories(path: string, beforeMs = Number.POSITIVE_INFINITY): readonly string[] {
  try {
    const entries = readdirSync(path, { withFileTypes: true })
    const directories = entries.filter((entry) => entry.isDirectory()).map(({ name }) => name)
    return directories.filter((name) => {
      const stat = statSync(join(path, name), { throwIfNoEntry: false })
      return stat !== undefined && stat.ctimeMs < beforeMs
    })
  } catch {
    return []
  }
}

function textIn(path: string): string {
  return readTextIfAny(path).trim()
}

/** 0 where there is no number: "max", or no file. */
function numberIn(path: string): number {
  return readNumber(path) ?? 0
}

function memoryIn(directory: CgroupDirectory): Pick<CgroupUsage, 'memoryBytes' | 'cacheBytes'> {
  const { bytes = 0, cacheBytes = 0 } = readMemory(directory) ?? {}
  return { memoryBytes: bytes, cacheBytes }
}
