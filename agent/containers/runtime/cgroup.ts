// Limits and measures the resources of containers with cgroups. Both cgroup versions are supported:
//
//   version 1:  /sys/fs/cgroup/memory/skep/ID   /sys/fs/cgroup/pids/skep/ID   ...   one tree per controller
//   version 2:  /sys/fs/cgroup/skep/ID          one tree for all controllers
//
// Like the containers, the cgroups outlive the agent. They are removed together with their
// container.
//
// The cgroups are placed directly under the root, although systemd's CGROUP_DELEGATION document
// advises against it. This is safe, because systemd cannot disable a controller in the root while
// the `skep` cgroup delegates that controller. Both alternatives have problems:
//
// - Cgroups under the agent's service would prevent the agent from restarting. The service's
//   cgroup would have to delegate controllers, and the kernel allows no process in such a cgroup.
//   DelegateSubgroup avoids the problem, but exists only since systemd 254.
// - If the containers were systemd scopes, systemd would stop them at shutdown, and the agent
//   could not stop them itself.

import { join } from 'node:path'
import { CodedError, reasonOf, shortReasonOf } from '../../../core/base/error.ts'
import { type DeviceRule, filterDevices } from '../../../net/linux/device-filter.ts'
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  readTextIfAny,
  rmdirSync,
  statSync,
  writeFileSync,
} from '../../../net/linux/kernel-files.ts'
import { mountCgroups } from '../../../net/linux/mount.ts'
import {
  type CgroupDirectory,
  cgroupMountsIn,
  readCpuNs,
  readField,
  readMemory,
  readNumber,
} from '../cgroup-usage.ts'
import type { ContainerLimits } from '../container-config.ts'
import { reserveCpu, reserveMemory, reserveProcesses, type Share } from './reserve.ts'

export interface CgroupPlan {
  readonly id: string
  readonly limits: ContainerLimits
  /** The allowed devices. By default, all devices are allowed. */
  readonly devices?: readonly DeviceRule[]
}

export interface CgroupUsage {
  readonly cpuNs: number
  readonly memoryBytes: number
  readonly memoryBytesMax: number
  /** The part of `memoryBytes` that is reclaimable page cache. */
  readonly cacheBytes: number
  readonly processes: number
  /** The container's own limit on processes, or 0 if it has none. */
  readonly processesMax: number
}

/** Describes the cgroup file systems that a container sees in /sys/fs/cgroup. */
export type CgroupView =
  | { readonly version: 2 }
  | {
      readonly version: 1
      /** The controllers of each hierarchy in which the container has its own cgroup. */
      readonly hierarchies: readonly (readonly string[])[]
    }

export interface Cgroups {
  readonly version: 1 | 2
  readonly view: CgroupView
  /** Messages for the user about limits that this machine cannot enforce. */
  readonly lacks: readonly string[]
  /**
   * Whether access to devices can be restricted. If not, containers must not be allowed to create
   * device nodes.
   */
  readonly canFilterDevices: boolean
  /**
   * Reports whether a cgroup controller is available. If a controller is unavailable, containers
   * run without its limits.
   */
  readonly offers: (controller: Controller) => boolean
  /** Returns one message for each limit in `limits` that this machine cannot enforce. */
  readonly discarded: (limits: ContainerLimits) => readonly string[]
  /**
   * Creates a container's cgroups and returns one file path for each. A process joins a cgroup by
   * writing "0" to that file. Throws `failed-precondition` if the kernel rejects a limit, and
   * leaves nothing behind in that case.
   */
  readonly make: (plan: CgroupPlan) => readonly string[]
  /**
   * Returns the cgroup files through which an additional process joins the cgroups of a running
   * container. `pid` is the container's main process.
   */
  readonly procsFiles: (id: string, pid: number) => readonly string[]
  /** Returns the IDs of all processes in the container's cgroups. */
  readonly processes: (id: string) => readonly number[]
  /**
   * Removes the container's cgroups, if they exist. Returns false if they still contain processes.
   */
  readonly remove: (id: string) => boolean
  /** Removes the parent of all containers' cgroups, unless it contains another agent's cgroups. */
  readonly removeParent: () => void
  readonly usage: (id: string) => CgroupUsage
  /** Returns the directory that has a controller's files, such as `memory.stat`, for a container. */
  readonly directoryOf: (controller: string, id: string) => string
  /** Returns how many of the container's processes the kernel's OOM killer has killed. */
  readonly oomKills: (id: string) => number
  /** Returns how often a limit has kept the container from starting a process or thread. */
  readonly refusedForks: (id: string) => number
  /** Adjusts the limits of all containers together, and returns them. */
  readonly reserve: () => Shares
  readonly freeze: (id: string, isFrozen: boolean) => void
  readonly isFrozen: (id: string) => boolean
  /**
   * Lists the IDs of the containers whose cgroups were created before `beforeMs`. The list includes
   * unknown containers.
   */
  readonly list: (beforeMs?: number) => readonly string[]
  /** Changes the limits of a running container. */
  readonly limit: (id: string, limits: ContainerLimits) => void
}

/** A share is undefined if its cgroup controller is unavailable. */
export type Shares = Readonly<Record<'memory' | 'processes', Share | undefined>>

export type Controller = 'cpu' | 'memory' | 'pids'

/** The name of the parent cgroup of all containers. It exists in each cgroup hierarchy. */
const parent = 'skep'
/** The period over which the CPU quota is measured. */
const periodUs = 100_000
const nanoPerCpu = 1_000_000_000

/** The standard mount point for cgroups. */
const usualDirectory = '/sys/fs/cgroup'

/**
 * Opens this machine's cgroups. If none are mounted, as is common with sysvinit, it mounts them.
 * Throws `unavailable` if that fails.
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
  const text = `no cgroups are mounted${reason}, so containers cannot be limited; mount them with "${remedy}"`
  throw new CodedError('unavailable', text)
}

/** Opens the cgroups that are listed in the text of /proc/self/mounts. */
export function cgroupsIn(mounts: string): Cgroups | undefined {
  const { trees: listed, unified } = cgroupMountsIn(mounts)
  // The list includes mounts that a later mount of /sys hides, where a recursive mkdir would never return.
  const all = [...listed].filter(([, tree]) => existsSync(tree))
  const trees = all.filter(([name]) => controllers.has(name))
  if (trees.length === 0) {
    const isVisible = unified !== undefined && existsSync(join(unified, 'cgroup.controllers'))
    return isVisible ? secondVersion(unified) : undefined
  }
  // The passive controllers must not be first in the list, because a container's processes are read
  // from the cgroup of the first controller.
  const passive = all.filter(
    ([name, tree]) => name === 'blkio' || (name === 'cpuset' && canUseCpuset(tree)),
  )
  const used = new Map([...trees, ...passive])
  const hierarchies = [...new Set(used.values())].map((tree) =>
    all.flatMap(([name, path]) => (path === tree && controllerPattern.test(name) ? name : [])),
  )
  return firstVersion(used, hierarchies)
}

/** The cgroup v1 controllers with which the runtime limits and controls containers. */
const controllers = new Set(['cpu', 'cpuacct', 'memory', 'pids', 'devices', 'freezer'])
/**
 * The cgroup v1 controllers that limit nothing. blkio provides statistics, and Java ignores all
 * limits unless it finds cpuset. Containers that older agents started may lack these cgroups.
 */
const passiveControllers = ['blkio', 'cpuset']
const cpusetFiles = ['cpuset.cpus', 'cpuset.mems']
/** Matches the mount options that name a cgroup v1 controller (see cgroups(7)). */
const controllerPattern =
  /^(cpu|cpuacct|cpuset|memory|pids|devices|freezer|blkio|net_cls|net_prio|perf_event|hugetlb|rdma|misc)$/

/**
 * Reports whether containers can get a cgroup in the cpuset hierarchy. This is not the case if the
 * hierarchy is read-only, if another cgroup has reserved processors for its exclusive use, or if the
 * agent runs in a container whose own cpuset is empty.
 */
function canUseCpuset(tree: string): boolean {
  try {
    if (cpusetFiles.some((file) => textIn(join(tree, file)).trim() === '')) return false
    inheritCpuset(tree, parent)
    return true
  } catch {
    return false
  }
}

/**
 * Creates a cpuset cgroup with all processors and memory nodes of its parent. With cgroup v1, a new
 * cgroup has none, and no process can join it.
 */
function inheritCpuset(directory: string, name: string): void {
  mkdirSync(join(directory, name), { recursive: true })
  for (const file of cpusetFiles) {
    writeFileSync(join(directory, name, file), readFileSync(join(directory, file)))
  }
}

/**
 * A value to write to a cgroup file. An optional setting is skipped if the kernel lacks the file.
 */
interface Setting {
  readonly controller: Controller
  readonly file: string
  readonly value: string
  readonly isOptional?: boolean
}

function firstVersion(
  trees: ReadonlyMap<string, string>,
  hierarchies: readonly (readonly string[])[],
): Cgroups {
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
  const reserve = (): Shares => ({
    memory: offers('memory')
      ? reserveMemory({ version: 1, path: directory('memory', '') })
      : undefined,
    processes: offers('pids') ? reserveProcesses(directory('pids', '')) : undefined,
  })
  let defaults: ContainerLimits | undefined
  const denyAll = (path: string): void => writeFileSync(join(path, 'devices.deny'), 'a')
  const [devicesTree, cpusetTree] = [trees.get('devices'), trees.get('cpuset')]
  const filter =
    devicesTree === undefined
      ? 'access to devices cannot be restricted: the devices cgroup controller is not mounted'
      : tryFilter(devicesTree, denyAll)
  return {
    version: 1,
    view: { version: 1, hierarchies },
    lacks: filter === undefined ? lacksOf(offers) : [...lacksOf(offers), filter],
    offers,
    discarded: (limits) => discardedOf(firstSettings(limits), offers),
    canFilterDevices: filter === undefined,
    make: ({ id, limits, devices }) =>
      made(directories(id), () => {
        if (cpusetTree !== undefined) {
          // The parent is updated too, because processors may have come online in the meantime.
          inheritCpuset(cpusetTree, parent)
          inheritCpuset(join(cpusetTree, parent), id)
        }
        defaults ??= defaultsOf(reserve())
        limit(id, { ...defaults, ...limits })
        if (devices === undefined || filter !== undefined) return
        denyAll(directory('devices', id))
        for (const rule of devices) {
          writeFileSync(join(directory('devices', id), 'devices.allow'), deviceLine(rule))
        }
      }),
    procsFiles: (id) => {
      const optional = passiveControllers.map((controller) => directory(controller, id))
      return directories(id)
        .filter((path) => !optional.includes(path) || existsSync(path))
        .map(procsFileOf)
    },
    processes: (id) => pidsIn(directories(id)[0] ?? ''),
    remove: (id) => removeAll(directories(id)),
    removeParent: () => directories('').forEach(removeOne),
    directoryOf: directory,
    usage: (id) => {
      const memory = directory('memory', id)
      return {
        cpuNs: readCpuNs({ version: 1, path: directory('cpuacct', id) }) ?? 0,
        ...memoryIn({ version: 1, path: memory }),
        memoryBytesMax: numberIn(join(memory, 'memory.limit_in_bytes')),
        processes: numberIn(join(directory('pids', id), 'pids.current')),
        processesMax: numberIn(join(directory('pids', id), 'pids.max')),
      }
    },
    oomKills: (id) =>
      readField(join(directory('memory', id), 'memory.oom_control'), 'oom_kill') ?? 0,
    refusedForks: (id) => readField(join(directory('pids', id), 'pids.events'), 'max') ?? 0,
    reserve,
    freeze: (id, isFrozen) => {
      writeFileSync(join(directory('freezer', id), 'freezer.state'), isFrozen ? 'FROZEN' : 'THAWED')
    },
    // The state FREEZING also counts as frozen. A cgroup stays in that state while one of its
    // processes is busy in the kernel.
    isFrozen: (id) => textIn(join(directory('freezer', id), 'freezer.state')).startsWith('FR'),
    list: (beforeMs) => [
      ...new Set(
        [...trees.values()].flatMap((tree) => subdirectories(join(tree, parent), beforeMs)),
      ),
    ],
    limit,
  }
}

/** Returns the default limits, with which a leak of processes leaves room for other containers. */
function defaultsOf({ processes }: Shares): ContainerLimits {
  return processes === undefined ? {} : { pids: Math.floor(processes.limit * 0.75) }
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
    // The memsw file limits memory plus swap, and exists only if swap accounting is enabled. The
    // memsw limit must never be below the memory limit, so the memsw limit is removed while the
    // memory limit changes.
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

/** Returns the combined limit for memory and swap, which Docker calls MemorySwap. */
export function swapAndMemory({ swapBytes }: ContainerLimits, memoryBytes: number): number {
  if (swapBytes === undefined) return memoryBytes * 2
  return swapBytes < 0 ? -1 : memoryBytes + swapBytes
}

function quotaUs(nanoCpus: number): number {
  // The kernel's minimum quota is one millisecond.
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
  const reserve = (): Shares => {
    if (offers('cpu')) reserveCpu(directory(''))
    return {
      memory: offers('memory') ? reserveMemory({ version: 2, path: directory('') }) : undefined,
      processes: offers('pids') ? reserveProcesses(directory('')) : undefined,
    }
  }
  let defaults: ContainerLimits | undefined
  const lacks = lacksOf(offers)
  const filter = tryFilter(root, (path) => filterDevices(path, []))
  return {
    version: 2,
    view: { version: 2 },
    lacks: filter === undefined ? lacks : [...lacks, filter],
    canFilterDevices: filter === undefined,
    offers,
    discarded: (limits) => [
      ...discardedOf(secondSettings(limits), offers),
      ...(limits.swappiness === undefined
        ? []
        : ['memory swappiness discarded: this node uses cgroup v2, which has no such setting']),
    ],
    make: ({ id, limits, devices }) => {
      // The cgroup controllers are enabled again, because another program, such as systemd, may
      // have changed them.
      offered = enableControllers(root)
      return made([directory(id)], () => {
        defaults ??= defaultsOf(reserve())
        limit(id, { ...defaults, ...limits })
        if (devices !== undefined && filter === undefined) filterDevices(directory(id), devices)
      })
    },
    procsFiles: (id, pid) => {
      // If the container delegates controllers to nested cgroups, no process may join its top
      // cgroup. The new process then joins the cgroup of the main process.
      const isDivided = textIn(join(directory(id), 'cgroup.subtree_control')) !== ''
      const [, path] = /^0::(.+)$/m.exec(isDivided ? textIn(`/proc/${pid}/cgroup`) : '') ?? []
      return [procsFileOf(path === undefined ? directory(id) : join(root, path))]
    },
    processes: (id) => pidsIn(directory(id)),
    remove: (id) => removeAll([directory(id)]),
    removeParent: () => removeOne(directory('')),
    directoryOf: (_controller, id) => directory(id),
    usage: (id) => ({
      cpuNs: readCpuNs({ version: 2, path: directory(id) }) ?? 0,
      ...memoryIn({ version: 2, path: directory(id) }),
      memoryBytesMax: numberIn(join(directory(id), 'memory.max')),
      processes: numberIn(join(directory(id), 'pids.current')),
      processesMax: numberIn(join(directory(id), 'pids.max')),
    }),
    oomKills: (id) => readField(join(directory(id), 'memory.events'), 'oom_kill') ?? 0,
    refusedForks: (id) => readField(join(directory(id), 'pids.events'), 'max') ?? 0,
    reserve,
    freeze: (id, isFrozen) => {
      writeFileSync(join(directory(id), 'cgroup.freeze'), isFrozen ? '1' : '0')
    },
    isFrozen: (id) => textIn(join(directory(id), 'cgroup.freeze')) === '1',
    list: (beforeMs) => subdirectories(join(root, parent), beforeMs),
    limit,
  }
}

/**
 * Enables as many cgroup controllers as possible for the containers, and returns the enabled
 * controllers. The controllers are also enabled in the containers' parent cgroup, so that systemd
 * cannot disable them. The parent cgroup has no processes of its own, because the kernel allows no
 * processes in a cgroup that delegates controllers.
 */
function enableControllers(root: string): ReadonlySet<string> {
  const directories = [root, join(root, parent)]
  mkdirSync(join(root, parent), { recursive: true })
  for (const directory of directories) {
    const path = join(directory, 'cgroup.subtree_control')
    const enabled = wordsIn(path)
    const there = wordsIn(join(directory, 'cgroup.controllers'))
    for (const controller of ['cpu', 'cpuset', 'memory', 'pids', 'io']) {
      if (enabled.has(controller) || !there.has(controller)) continue
      try {
        writeFileSync(path, `+${controller}`)
      } catch {
        // Enabling a controller fails if the cgroup contains processes or is not writable. The
        // error is ignored here, because `lacks` reports the missing controller to the user.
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

/**
 * Converts cgroup v1 shares (2 to 262144) to a cgroup v2 weight (1 to 10000), like runc 1.3.2. On
 * logarithmic scales, the curve is the parabola through both limits and the defaults, 1024 and 100.
 */
function weightOf(shares: number): number {
  if (shares <= 2) return 1
  if (shares >= 262_144) return 10_000
  const bits = Math.log2(shares)
  return Math.ceil(10 ** (((bits - 1) * (bits + 126)) / 612))
}

/**
 * Tests device filtering on a temporary cgroup. Returns the reason for a failure, or undefined on
 * success.
 */
function tryFilter(root: string, denyAll: (path: string) => void): string | undefined {
  const trial = join(root, parent, `trial-${process.pid}`)
  try {
    mkdirSync(trial, { recursive: true })
    denyAll(trial)
    return undefined
  } catch (error) {
    return `containers cannot create device nodes, because access to the host's devices cannot be restricted: ${reasonOf(error)}`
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
    const text = `cannot set the ${controller} limit ${value} (${file}): ${shortReasonOf(error)}`
    throw new CodedError('failed-precondition', text, { cause: error })
  }
}

/** Instructions for enabling a controller that the kernel supports but has disabled. */
const remedies: Readonly<Partial<Record<Controller, string>>> = {
  memory:
    'add cgroup_enable=memory to the kernel command line (/boot/firmware/cmdline.txt on a Raspberry Pi) and reboot',
}

function lacksOf(offers: (controller: Controller) => boolean): readonly string[] {
  return (['cpu', 'memory', 'pids'] as const)
    .filter((controller) => !offers(controller))
    .map((controller) => {
      const remedy = remedies[controller]
      const text = `${controller} limits are not enforced because the cgroup controller is unavailable`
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

/**
 * Removes cgroups, including nested cgroups that a container has created. Returns false if any is
 * still in use.
 */
function removeAll(directories: readonly string[]): boolean {
  let areGone = true
  for (const directory of directories) {
    removeAll(subdirectories(directory).map((name) => join(directory, name)))
    if (!removeOne(directory)) areGone = false
  }
  return areGone
}

function removeOne(directory: string): boolean {
  try {
    rmdirSync(directory)
    return true
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === 'ENOENT'
  }
}

function deviceLine({ kind, major, minor, access }: DeviceRule): string {
  const letters = [...new Set(access)].join('')
  return `${kind === 'char' ? 'c' : 'b'} ${major ?? '*'}:${minor ?? '*'} ${letters}`
}

/** Returns the processes in a cgroup and in its nested cgroups. */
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

/** Reads a number from a file. Returns 0 if the file is missing or contains "max". */
function numberIn(path: string): number {
  return readNumber(path) ?? 0
}

function memoryIn(directory: CgroupDirectory): Pick<CgroupUsage, 'memoryBytes' | 'cacheBytes'> {
  const { bytes = 0, cacheBytes = 0 } = readMemory(directory) ?? {}
  return { memoryBytes: bytes, cacheBytes }
}
