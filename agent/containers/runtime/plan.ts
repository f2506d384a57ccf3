// Converts a container's configuration to a launch plan, which holds all settings that the launcher
// needs. This file looks up the details that depend on the host, such as the image's users, but
// starts nothing.

import { chmod, mkdir, writeFile } from 'node:fs/promises'
import { join, posix } from 'node:path'
import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { lookUp } from '../../../core/base/look-up.ts'
import { cleanPath, isWithin } from '../../../core/object/volume/task-storage.ts'
import { splitMountOptions, tmpfsDefaults } from '../../../core/spec/mount-options.ts'
import { kindOfTarget, type MountTarget } from '../../../core/spec/mount-targets.ts'
import type { DeviceRule } from '../../../net/linux/device-filter.ts'
import { existsSync, readdirSync } from '../../../net/linux/kernel-files.ts'
import { isInUserNamespace } from '../../../net/linux/user-namespace.ts'
import { readTextOrEmpty } from '../../base/async-files.ts'
import { type ReadFile, statConfined } from '../../base/confined-path.ts'
import { defaultLogLimits } from '../container-config.ts'
import { ImageFiles } from '../images/image-files.ts'
import type { Cgroups } from './cgroup.ts'
import { type ContainerMount, commandOf, type ResolvedConfig } from './container.ts'
import { fileOptionsOf } from './drivers/log-options.ts'
import type { SourceFiles } from './host-sources.ts'
import type { HookPlan } from './launcher/hook-program.ts'
import type { LaunchPlan } from './launcher/launch.ts'
import type { LogPlan } from './launcher/log-program.ts'
import { type BindPlan, type MountPlan, mountFlags } from './launcher/mount-program.ts'
import type { ProcessPlan } from './launcher/process-program.ts'
import { ownProcessor } from './launcher/syscalls.ts'
import { ownHostsLine } from './network/hosts-entries.ts'
import type { AppArmor } from './security/apparmor.ts'
import { type Capability, capabilitiesOf, isAll, ownCapabilities } from './security/capabilities.ts'
import {
  cdiNodeOf,
  cdiRules,
  type DeviceNode,
  defaultDeviceRules,
  defaultDevices,
  givenDevices,
  privilegedDevices,
  writtenRules,
} from './security/devices.ts'
import { resourceLimits } from './security/resource-limits.ts'
import { defaultFilter, profileFilter } from './security/seccomp.ts'
import type { Selinux } from './security/selinux.ts'
import { findUser } from './security/users.ts'
import type { VolumeStore } from './volumes.ts'

/** The host resources from which a container is built. */
export interface PlanSources {
  /** The container's own directory. */
  readonly directory: string
  readonly layersDirectory: string
  /** The layers, relative to `layersDirectory`, top layer first. */
  readonly layers: readonly string[]
  readonly cgroups: Cgroups
  readonly appArmor: AppArmor
  readonly selinux: Selinux
  readonly volumes: VolumeStore
}

export interface PlanContext extends PlanSources {
  readonly procsFiles: readonly string[]
  /** The content of the container's /etc/resolv.conf. */
  readonly resolvConf: string
  readonly addresses: readonly string[]
  /** The /etc/hosts lines for other containers, or the empty string. */
  readonly neighbors: string
  /** Covers the bind mounts, and the subpaths of volumes with driver options. */
  readonly sourceFiles: SourceFiles
}

const defaultEnvPath = 'PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin'

/** The contents of a container's /etc/passwd and /etc/group. */
export type Accounts = Readonly<Record<'passwd' | 'group', string>>

export async function readAccounts(read: ReadFile): Promise<Accounts> {
  const [passwd, group] = await Promise.all([read('etc/passwd'), read('etc/group')])
  const decoder = new TextDecoder()
  return { passwd: decoder.decode(passwd), group: decoder.decode(group) }
}

/**
 * Returns the process settings for a container's main process, or for an exec process if `request`
 * is given. Throws `invalid-argument`.
 */
export function processOf(
  config: ResolvedConfig,
  context: Pick<PlanContext, 'cgroups' | 'appArmor' | 'selinux'> & {
    readonly accounts: Accounts
    /** For a running container, a file descriptor for the /proc directory of its main process. */
    readonly processFd?: number
  },
  request: {
    readonly args?: readonly string[]
    readonly env?: readonly string[]
    readonly directory?: string
    readonly user?: string
    readonly isPrivileged?: boolean
    readonly isTty?: boolean
  } = {},
): ProcessPlan {
  const { accounts, processFd } = context
  const { home, ...user } = findUser(request.user ?? config.user, accounts, config.groups)
  const isPrivileged = request.isPrivileged ?? config.isPrivileged
  const capabilities = capabilitiesFor(config, context.cgroups, isPrivileged)
  const filter = isPrivileged ? undefined : filterOf(config, capabilities)
  const profile = context.appArmor.profileOf(config, processFd)
  const selinuxContext = context.selinux.contextOf(config, processFd)
  const own = [defaultEnvPath, `HOSTNAME=${config.hostname}`]
  const terminal = (request.isTty ?? config.isTty) ? ['TERM=xterm'] : []
  const env = joinEnv([...own, ...terminal, ...config.env, ...(request.env ?? [])])
  return {
    args: request.args ?? commandOf(config),
    env: env.some((each) => /^HOME=./s.test(each)) ? env : joinEnv([...env, `HOME=${home}`]),
    directory: request.directory ?? (config.folder === '' ? '/' : config.folder),
    ...defined({ oomScoreAdj: config.oomScoreAdj }),
    ...user,
    limits: resourceLimits(config.ulimits),
    capabilities,
    ...defined({ filter, profile, selinuxContext }),
    hasNoNewPrivileges: config.hasNoNewPrivileges,
  }
}

/** Returns the container's writable layer and its image layers, top layer first. */
export function layerPathsOf({
  directory,
  layersDirectory,
  layers,
}: Pick<PlanContext, 'directory' | 'layersDirectory' | 'layers'>): readonly string[] {
  return [join(directory, 'upper'), ...layers.map((layer) => join(layersDirectory, layer))]
}

function capabilitiesFor(
  config: Pick<ResolvedConfig, 'capabilityAdd' | 'capabilityDrop'>,
  cgroups: Cgroups,
  isPrivileged: boolean,
): ReadonlySet<Capability> {
  const own = ownCapabilities()
  if (isPrivileged) return own
  const { capabilityAdd: add, capabilityDrop: drop } = config
  const missing = [...capabilitiesOf({ add, drop: ['ALL'] })].find((each) => !own.has(each))
  if (missing !== undefined && !add.some(isAll)) {
    const text = `capability ${missing} cannot be given to a container because the agent does not have it on this machine`
    throw new CodedError('failed-precondition', text)
  }
  // The MKNOD capability is dropped if this machine cannot restrict a container's access to
  // devices.
  const canHave = (each: Capability): boolean =>
    own.has(each) && (cgroups.canFilterDevices || each !== 'MKNOD')
  return new Set([...capabilitiesOf({ add, drop })].filter(canHave))
}

/**
 * Compiles the default seccomp filter in advance. Otherwise starting the first container would
 * block the event loop for too long.
 */
export function prepareDefaultFilter(cgroups: Cgroups): void {
  const capabilities = capabilitiesFor({ capabilityAdd: [], capabilityDrop: [] }, cgroups, false)
  defaultFilter({ processor: ownProcessor(), capabilities })
}

function filterOf(
  { seccomp }: ResolvedConfig,
  capabilities: ReadonlySet<Capability>,
): Buffer | undefined {
  if (seccomp === 'unconfined') return undefined
  const options = { processor: ownProcessor(), capabilities }
  return seccomp === 'default' ? defaultFilter(options) : profileFilter(seccomp, options)
}

/**
 * Merges environment variables. If a name occurs several times, its last value is used, at the
 * position of its first occurrence. A name without a value removes the variable.
 */
function joinEnv(all: readonly string[]): readonly string[] {
  const values = new Map<string, string | undefined>()
  for (const each of all) {
    const at = each.indexOf('=')
    values.set(at === -1 ? each : each.slice(0, at), at === -1 ? undefined : each)
  }
  return [...values.values()].filter((each) => each !== undefined)
}

/** Returns the device rules of a container, or undefined if all devices are allowed. */
export function deviceRulesOf(config: ResolvedConfig): readonly DeviceRule[] | undefined {
  if (config.isPrivileged) return undefined
  return [
    ...defaultDeviceRules,
    ...givenDevices(config.devices).rules,
    ...(config.deviceRules ?? []).flatMap(writtenRules),
    ...(config.cdi?.nodes ?? []).flatMap(cdiRules),
  ]
}

/** Returns the container's device nodes. A CDI device replaces any other node at its path. */
function deviceNodesOf(config: ResolvedConfig, user: ProcessPlan): readonly DeviceNode[] {
  const all = [
    ...(config.isPrivileged
      ? privilegedDevices(config.devices)
      : [...defaultDevices, ...givenDevices(config.devices).nodes]),
    ...(config.cdi?.nodes ?? []).map((node) => cdiNodeOf(node, user)),
  ]
  return [...new Map(all.map((node) => [posix.normalize(node.path), node])).values()]
}

/** Writes the OCI bundle in which hooks look up the container's root, and returns their plan. */
async function hooksOf(
  { id, cdi }: ResolvedConfig,
  directory: string,
  { profile }: ProcessPlan,
): Promise<HookPlan | undefined> {
  if (cdi === undefined || cdi.hooks.length === 0) return undefined
  const bundle = join(directory, 'bundle')
  await mkdir(bundle, { recursive: true })
  const root = { path: join(directory, 'root') }
  await writeFile(join(bundle, 'config.json'), JSON.stringify({ ociVersion: '1.0.2', root }))
  const profileDirectory = profile?.directory
  return { hooks: cdi.hooks, containerId: id, bundle, ...defined({ profileDirectory }) }
}

/** The paths in /sys that are hidden from containers. The list is the same as Docker's. */
const maskedSys = ['/sys/firmware', '/sys/devices/virtual/powercap'] as const

/**
 * Returns the thermal throttling directories, which are hidden because they leak information about
 * other workloads.
 */
function throttlePaths(): readonly string[] {
  const directory = '/sys/devices/system/cpu'
  return (existsSync(directory) ? readdirSync(directory) : [])
    .filter((name) => /^cpu\d+$/.test(name))
    .map((name) => `${directory}/${name}/thermal_throttle`)
    .filter((path) => existsSync(path))
}

/**
 * Builds the launch plan and writes the container's hosts, hostname and resolv.conf files. Throws
 * `invalid-argument`.
 */
export async function planOf(config: ResolvedConfig, context: PlanContext): Promise<LaunchPlan> {
  const { directory, cgroups, procsFiles, layersDirectory, layers } = context
  const { image, replacedPaths } = await openImage(config, context)
  const accounts = await readAccounts((path) => image.read(path))
  const process = processOf(config, { ...context, accounts })
  if (process.args.length === 0) {
    throw new CodedError('invalid-argument', 'No command specified')
  }
  const log = logOf(config)
  const devices = deviceNodesOf(config, process)
  const mounts = await Promise.all(config.mounts.map((mount) => mountOf(mount, context, image)))
  const isMapped = isInUserNamespace()
  return {
    process,
    procsFiles,
    root: {
      directory,
      layersDirectory,
      layers,
      isDisposable: config.isDisposable === true,
      mounts: inOrder([
        ...(await ownFiles(config, context, image)),
        ...(await withImageModes(mounts, context, process)),
        // A process in a user namespace cannot create device nodes. In that case the host's device
        // nodes are bind-mounted, as in runc.
        ...(isMapped ? devices : []).map(({ source, path }) =>
          bindOf(source, path, { isFile: true }),
        ),
      ]),
      replacedPaths,
      devices: isMapped ? [] : devices,
      cgroups: cgroups.view,
      workingDirectory: await image.resolve(process.directory),
      maskedPaths: [...maskedSys, ...throttlePaths()],
      shmBytes: config.shmBytes,
      sysctls: checkedSysctls(config),
      isReadOnly: config.isReadOnly,
      isPrivileged: config.isPrivileged,
      hasMqueue: true,
      ...defined({ hooks: await hooksOf(config, directory, process) }),
    },
    hostname: config.hostname,
    ...defined({ domainname: config.domainname }),
    network: config.network === 'host' ? 'host' : 'own',
    isTty: config.isTty,
    input: config.hasInput ? 'held' : 'none',
    hasInit: config.hasInit,
    ...defined({ log }),
  }
}

/** The files in a container's directory that are mounted in its /etc. */
export const networkFiles = ['hosts', 'hostname', 'resolv.conf'] as const

/**
 * Returns the files that the container will see below its mounts. As in Docker, the runtime's own
 * files replace the image's markers, and its links at the network files, which may lead into /proc.
 */
export async function openImage(
  { mounts }: ResolvedConfig,
  sources: PlanSources,
): Promise<{ readonly image: ImageFiles; readonly replacedPaths: readonly string[] }> {
  const layers = layerPathsOf(sources)
  const whole = new ImageFiles(layers)
  const upper = new ImageFiles(layers.slice(0, 1))
  // A volume on /etc has its own copy of the links, so they must keep leading to the network files.
  const isCovered = mounts.some(({ target }) => cleanPath(target) === '/etc')
  const replacedPaths: string[] = []
  for (const path of ['/.dockerenv', '/etc/mtab']) {
    if ((await whole.lstat(path)) && !(await upper.lstat(path))) replacedPaths.push(path)
  }
  for (const path of isCovered ? [] : networkFiles.map((name) => `/etc/${name}`)) {
    if ((await whole.lstat(path))?.isSymbolicLink()) replacedPaths.push(path)
  }
  return { image: whole.without(replacedPaths), replacedPaths }
}

const hostsPath = '/etc/hosts'
const hostsHead = `127.0.0.1\tlocalhost
::1\tlocalhost ip6-localhost ip6-loopback
fe00::0\tip6-localnet
ff00::0\tip6-mcastprefix
ff02::1\tip6-allnodes
ff02::2\tip6-allrouters
`

/**
 * Writes hosts, hostname and resolv.conf, and returns their mounts. They are writable unless the
 * container is read-only.
 */
async function ownFiles(
  config: ResolvedConfig,
  context: PlanContext,
  image: ImageFiles,
): Promise<readonly MountPlan[]> {
  const { directory, resolvConf, addresses, neighbors } = context
  const { hostname, hosts } = config
  const lines = [
    ...hosts.map((line) => line.trim().replace(/\s+/, '\t')),
    ...addresses.map((address) => ownHostsLine(config, address)),
  ]
  // A container on the host's network also gets the entries of the host's /etc/hosts.
  const ofHost = config.network === 'host' ? await readTextOrEmpty(hostsPath) : ''
  const head = ofHost === '' ? hostsHead : `${ofHost.trimEnd()}\n`
  const files: Readonly<Record<(typeof networkFiles)[number], string>> = {
    hosts: `${head}${lines.map((line) => `${line}\n`).join('')}${neighbors}`,
    hostname: `${hostname}\n`,
    'resolv.conf': resolvConf,
  }
  const mounts = Object.entries(files).map(async ([name, text]) => {
    const source = join(directory, name)
    await writeFile(source, text)
    await chmod(source, 0o644)
    const target = await image.resolve(`/etc/${name}`)
    const plan = bindOf(source, target, { isFile: true, isReadOnly: config.isReadOnly })
    // The mount is optional, because its mount point cannot be created if /etc is a read-only
    // volume that lacks the file.
    return { ...plan, isOptional: true }
  })
  return await Promise.all(mounts)
}

export function bindOf(
  source: string,
  target: string,
  options: { readonly isFile: boolean; readonly isReadOnly?: boolean },
): BindPlan {
  return { type: 'bind', source, target, isReadOnly: false, isRecursive: false, ...options }
}

/** Sorts mounts by depth, so that a mount on /etc does not hide a mount on /etc/hosts. */
export function inOrder<Plan extends MountPlan>(mounts: readonly Plan[]): readonly Plan[] {
  const depth = ({ target }: MountPlan): number => posix.normalize(target).split('/').length
  return [...mounts].sort((left, right) => depth(left) - depth(right))
}

const propagations: Readonly<Record<string, number>> = {
  private: mountFlags.private,
  rprivate: mountFlags.private,
  slave: mountFlags.slave,
  rslave: mountFlags.slave,
}

/** Throws `invalid-argument` or `not-supported`. */
export async function mountOf(
  mount: ContainerMount,
  context: Pick<PlanContext, 'volumes' | 'sourceFiles'>,
  image: ImageFiles,
): Promise<MountPlan> {
  const { volumes } = context
  checkTarget(mount)
  const target = await image.resolve(mount.target)
  checkTarget({ type: mount.type, target })
  const { isReadOnly } = mount
  switch (mount.type) {
    case 'bind': {
      const { source, isRecursive, propagation } = mount
      const isFile = context.sourceFiles.get(mount.target) === true
      const flag = propagation === undefined ? undefined : lookUp(propagations, propagation)
      if (propagation !== undefined && flag === undefined) {
        const text = `bind propagation ${propagation} is not supported: the embedded runtime supports only private and slave`
        throw new CodedError('not-supported', text)
      }
      return {
        type: 'bind',
        source,
        target,
        isFile,
        isReadOnly,
        isRecursive,
        ...defined({ propagation: flag, hasWritableSubmounts: mount.hasWritableSubmounts }),
      }
    }
    case 'volume': {
      const source = volumes.directoryOf(mount.name)
      const { subpath } = mount
      if (subpath === undefined) {
        return { ...bindOf(source, target, { isFile: false, isReadOnly }), isRecursive: true }
      }
      const isFile = context.sourceFiles.get(mount.target) ?? (await isFileInside(source, subpath))
      return { ...bindOf(source, target, { isFile, isReadOnly }), beneath: subpath }
    }
    case 'tmpfs':
      return tmpfsOf(target, mount.options, isReadOnly)
    default:
      return mount satisfies never
  }
}

function checkTarget({ type, target }: MountTarget): void {
  if (!target.startsWith('/')) {
    throw new CodedError('invalid-argument', `invalid mount path: '${target}' must be absolute`)
  }
  const kind = kindOfTarget({ type, target })
  if (kind === 'ordinary' || kind === 'proc-file') return
  const why = kind === 'root' ? "destination can't be '/'" : 'it is inside /proc'
  throw new CodedError('invalid-argument', `invalid mount path ${target}: ${why}`)
}

/**
 * Reports whether a volume subpath is a file, which determines the type of the mount point. This is
 * not a security check, because the launcher resolves the path safely itself.
 */
async function isFileInside(directory: string, subpath: string): Promise<boolean> {
  const path = posix.normalize(subpath)
  const isOut = path.startsWith('/') || path.split('/')[0] === '..'
  const found = isOut ? undefined : await statConfined(directory, path)
  if (found !== undefined) return !found.isDirectory()
  const why = isOut ? 'it points outside the volume' : 'no such file or directory'
  throw new CodedError('invalid-argument', `volume subpath ${subpath}: ${why}`)
}

function tmpfsOf(target: string, options: readonly string[], isReadOnly: boolean): MountPlan {
  const { flags, data } = splitMountOptions([...tmpfsDefaults, ...options, isReadOnly ? 'ro' : ''])
  const kind = 'tmpfs'
  return { type: 'file-system', kind, source: kind, target, flags, options: data.join() }
}

/**
 * Gives each tmpfs the mode of its directory in the image, as runc does, unless its options set a
 * mode. The kernel's default of 1777 stays if the container's user is neither root nor the owner of
 * the tmpfs, because deployed services rely on writing there.
 */
async function withImageModes(
  mounts: readonly MountPlan[],
  context: PlanContext,
  { uid }: ProcessPlan,
): Promise<readonly MountPlan[]> {
  // The writable layer is left out, because it has the mount points of earlier starts.
  const image = new ImageFiles(layerPathsOf(context).slice(1))
  const covered = ['/dev', '/sys', ...mounts.map(({ target }) => target)]
  const plans = mounts.map(async (mount) => {
    if (mount.type === 'bind') return mount
    const { target, options } = mount
    if (uid !== 0 && !options.split(',').includes(`uid=${uid}`)) return mount
    if (covered.some((path) => isWithin(posix.dirname(target), path))) return mount
    const entry = await image.find(target)
    if (entry === undefined) return mount
    return { ...mount, options: `mode=${(entry.stat.mode & 0o7777).toString(8)},${options}` }
  })
  return await Promise.all(plans)
}

/** Matches the sysctls that are namespaced. All others would affect the whole host. */
const namespacedSysctls =
  /^(kernel\.(msgmax|msgmnb|msgmni|sem|shmall|shmmax|shmmni|shm_rmid_forced)$|fs\.mqueue\.|net\.)/

function checkedSysctls({ sysctls, network }: ResolvedConfig): Readonly<Record<string, string>> {
  for (const name of Object.keys(sysctls)) {
    const isOwn = namespacedSysctls.test(name) && !/\.\.|\//.test(name)
    if (isOwn && !(network === 'host' && name.startsWith('net.'))) continue
    const text = `sysctl ${JSON.stringify(name)} is not in a separate kernel namespace`
    throw new CodedError('invalid-argument', text)
  }
  return sysctls
}

const logFilesMax = 100
const sizeUnits: Readonly<Record<string, number>> = { '': 1, k: 1024, m: 1024 ** 2, g: 1024 ** 3 }

/**
 * Returns the log settings, or undefined if logging is disabled. Throws `invalid-argument` for an
 * unsupported driver or an invalid option.
 */
export function logOf({
  log: { driver, options },
}: Pick<ResolvedConfig, 'log'>): LogPlan | undefined {
  if (driver === 'none') return undefined
  const { 'max-size': size, 'max-file': files } = fileOptionsOf(driver, options)
  const filesMax = files === undefined ? defaultLogLimits.filesMax : Number(files)
  if (!Number.isInteger(filesMax) || filesMax < 1 || filesMax > logFilesMax) {
    throw new CodedError(
      'invalid-argument',
      `invalid log-opt max-file=${files}: expected a number from 1 to ${logFilesMax}`,
    )
  }
  return { bytesMax: size === undefined ? defaultLogLimits.bytesMax : parseSize(size), filesMax }
}

function parseSize(text: string): number {
  const match = /^(\d+)([kmg]?)b?$/i.exec(text)
  const bytes = Number(match?.[1]) * (sizeUnits[match?.[2]?.toLowerCase() ?? ''] ?? Number.NaN)
  if (bytes > 0) return bytes
  throw new CodedError(
    'invalid-argument',
    `invalid log-opt max-size=${text}: expected a size such as 10m`,
  )
}
