// Lists the host paths that the services of a Compose file mount, and groups the services that must
// therefore share a node. bind-plan.ts describes how the paths are deployed.

import type { Labels } from '../../object/meta.ts'
import { cleanPath, isSystemPath, isWithin } from '../../object/volume/task-storage.ts'
import { isPinned, isRemoteVolume, pinLabel } from '../../object/volume/volume.ts'
import type { ComposeFile, ComposeService, ComposeVolume, ServiceVolume } from '../compose-file.ts'
import { isGlobalIn } from '../each-node.ts'
import { absolutePath } from '../resolve.ts'
import { overriddenVolumes } from '../service-mounts.ts'

/** Tells the paths of the project from the paths of a node, after all of them were made absolute. */
export interface ProjectPaths {
  readonly directory: string
  readonly home: string | undefined
  /** The directories of the project's other Compose files. */
  readonly others: readonly string[]
  /** The sources that the files write as relative paths or with `~`, by their absolute paths. */
  readonly sources: ReadonlyMap<string, 'relative' | 'home'>
  /** The absolute path of each volume whose `device` is a relative path, by the volume's key. */
  readonly devices: ReadonlyMap<string, string>
}

/** What the deploying machine has at a path. `empty` is a directory without files of any value. */
export type LocalKind = 'missing' | 'empty' | 'directory' | 'file' | 'empty file' | 'special'

/** One mount of a path that holds an application's files or data. */
export interface BindUse {
  readonly key: string
  /** The position in the service's `volumes`. */
  readonly index: number
  readonly volume: ServiceVolume
  /** The absolute path that Compose would mount. */
  readonly path: string
  /**
   * The name of a project's path, such as "./data", "../shared" or "~/music". The name is the same
   * in every checkout of the project. It is undefined for a path of the node.
   */
  readonly name: string | undefined
  readonly local: LocalKind
  readonly isWritable: boolean
}

/** Returns the uses without `local`, which the caller must look up. */
export function bindUses(
  file: ComposeFile,
  project: ProjectPaths,
): readonly Omit<BindUse, 'local'>[] {
  return Object.entries(file.services).flatMap(([key, { volumes = [], deploy }]) => {
    const overridden = overriddenVolumes(volumes)
    return volumes.flatMap((volume, index) => {
      const { type, source = '', target = '' } = volume
      const device = type === 'volume' ? project.devices.get(source) : undefined
      const path = type === 'bind' ? source : device
      if (path === undefined || overridden.has(index)) return []
      const name = device === undefined ? projectName(path, project) : relativeName(path, project)
      // The user's own label decides which paths of the node hold a task there.
      const labels = { [pinLabel]: deploy?.labels?.[pinLabel] || 'true' }
      if (name === undefined && !isPinned({ type: 'bind', source, target }, labels)) return []
      const isWritable = volume.read_only !== true
      return [{ key, index, volume, path, name, isWritable }]
    })
  })
}

function projectName(path: string, project: ProjectPaths): string | undefined {
  const { directory, home, others, sources } = project
  // A variable such as ${PWD} gives an absolute path that belongs to the project nevertheless.
  const isInside = (each: string): boolean =>
    isWithin(path, each) && (!isSystemPath(path) || (each !== '/' && path !== each))
  if (!sources.has(path) && ![directory, ...others].some(isInside)) return undefined
  const name = relativeName(path, project)
  const isInHome = home !== undefined && sources.get(path) === 'home' && isWithin(path, home)
  return isInHome ? `~${path.slice(home.length)}` : name
}

function relativeName(path: string, { directory }: ProjectPaths): string {
  const base = [directory, ...parentsOf(directory)].findIndex((each) => isWithin(path, each))
  const from = cleanPath(`${directory}${'/..'.repeat(base)}`)
  const start = base === 0 ? '.' : Array.from({ length: base }, () => '..').join('/')
  return path === from ? start : `${start}${path.slice(from === '/' ? 0 : from.length)}`
}

/** Returns the directories that contain an absolute path, starting with the innermost. */
export function parentsOf(path: string): readonly string[] {
  const names = path.split('/')
  return names.slice(1).map((_, at) => names.slice(0, -at - 1).join('/') || '/')
}

/** Collects the relative paths of the files of a project, before the files are resolved. */
export function projectPathsOf(
  parts: readonly { readonly file: ComposeFile; readonly directory: string }[],
  around: Pick<ProjectPaths, 'directory' | 'home' | 'others'>,
): ProjectPaths {
  const sources = new Map<string, 'relative' | 'home'>()
  const devices = new Map<string, string>()
  for (const { file, directory } of parts) {
    const whole = (path: string): string =>
      absolutePath(directory, path.startsWith('~') ? `${around.home ?? ''}${path.slice(1)}` : path)
    const volumes = Object.values(file.services).flatMap((service) => service.volumes ?? [])
    for (const { type, source = '' } of volumes) {
      if (type !== 'bind' || source.startsWith('/')) continue
      sources.set(whole(source), source.startsWith('~') ? 'home' : 'relative')
    }
    for (const [key, volume] of Object.entries(file.volumes ?? {})) {
      const device = relativeDevice(volume)
      if (device !== undefined) devices.set(key, whole(device))
      else if (volume.driver_opts !== undefined) devices.delete(key)
    }
  }
  return { ...around, sources, devices }
}

function relativeDevice({ driver = 'local', driver_opts = {} }: ComposeVolume): string | undefined {
  const { o: options = '', device = '/' } = driver_opts
  const isBind = driver === 'local' && /(^|,)r?bind(,|$)/.test(options)
  return isBind && !device.startsWith('/') ? device : undefined
}

export function isLocalFile({ local }: BindUse): boolean {
  return local === 'file' || local === 'empty file'
}

/** Reports whether the deploying machine has something at the path that the task needs. */
export function hasContent(use: BindUse): boolean {
  return use.local === 'directory' || isLocalFile(use)
}

/** Returns the label sets in which a service can ask for copies and backups. */
export function storageLabelsOf(
  { services, volumes }: ComposeFile,
  key: string,
): readonly Labels[] {
  const { deploy, labels, volumes: mounts = [] } = services[key] ?? {}
  const ofVolumes = mounts.map(({ source = '', volume }) => ({
    ...volumes?.[source]?.labels,
    ...volume?.labels,
  }))
  return [{ ...labels, ...deploy?.labels }, ...ofVolumes]
}

function nodeVolumes({ volumes = {} }: ComposeFile, service: ComposeService): readonly string[] {
  const names = (service.volumes ?? []).flatMap(({ type, source = '' }) => {
    const { driver = 'local', driver_opts: options = {} } = volumes[source] ?? {}
    return type !== 'volume' || source === '' || isRemoteVolume({ driver, options }) ? [] : [source]
  })
  return [...new Set(names)]
}

/**
 * Returns the services that share two or more named volumes with other services. The scheduler could
 * create these volumes on different nodes, and such a service could then never start.
 */
export function bridgingServices(file: ComposeFile): readonly string[] {
  const services = Object.entries(file.services)
    .filter(([key]) => !isGlobalIn(file, key))
    .map(([key, service]) => ({ key, names: nodeVolumes(file, service) }))
  const users = Map.groupBy(
    services.flatMap(({ names }) => names),
    (name) => name,
  )
  return services
    .filter(({ names }) => names.filter((name) => users.get(name)?.length !== 1).length > 1)
    .map(({ key }) => key)
}

export function replicasOf({ services }: ComposeFile, key: string): number {
  return services[key]?.deploy?.replicas ?? services[key]?.scale ?? 1
}

/** A larger stack was not written for one machine. */
const homeServicesMax = 200

/** Returns the services of a new stack that share its home, because the file does not place them. */
export function homeServices(file: ComposeFile): readonly string[] {
  const { services, edition } = file
  const all = Object.entries(services)
  if (edition === undefined || all.length > homeServicesMax) return []
  return all.flatMap(([key, service]) => {
    const { placement = {} } = service.deploy ?? {}
    const { constraints = [], preferences = [] } = placement
    const isPlaced = constraints.length + preferences.length > 0
    return isGlobalIn(file, key) || isPlaced || replicasOf(file, key) > 1 ? [] : key
  })
}

/**
 * Groups the services that share a directory, nested directories, a writable file, a named volume or
 * a namespace. Returns only the groups that have a use, or a member of `bridgingServices` or
 * `homeServices`. A global service is a group of its own. A project's directory that no
 * container writes does not tie a spread service to others, because it can be sent.
 */
export function sharingGroups(
  file: ComposeFile,
  uses: readonly BindUse[],
  isSpread: (key: string) => boolean = () => false,
): readonly (readonly string[])[] {
  const links = new Map<string, Set<string>>()
  const link = (one: string, other: string): void => {
    links.set(one, (links.get(one) ?? new Set<string>()).add(other))
    links.set(other, (links.get(other) ?? new Set<string>()).add(one))
  }
  const isMovable = (key: string): boolean => !isGlobalIn(file, key)
  const written = new Set(uses.filter((use) => use.isWritable).map(({ path }) => path))
  const aboveWritten = new Set([...written].flatMap(parentsOf))
  const paths = new Set(uses.map(({ path }) => path))
  for (const use of uses.filter(({ key }) => isMovable(key))) {
    const holders = [use.path, ...parentsOf(use.path)].filter((each) => paths.has(each))
    const isSendable = use.name !== undefined && hasContent(use) && !aboveWritten.has(use.path)
    const isLoose = isLocalFile(use) || (isSendable && isSpread(use.key))
    if (isLoose && !holders.some((each) => written.has(each))) continue
    for (const path of holders) link(`service ${use.key}`, `path ${path}`)
  }
  for (const [key, service] of Object.entries(file.services)) {
    if (!isMovable(key)) continue
    for (const name of nodeVolumes(file, service)) link(`service ${key}`, `volume ${name}`)
    for (const [option, value] of Object.entries(service)) {
      const isNamespace = ['network_mode', 'pid', 'ipc'].includes(option)
      const other = isNamespace ? /^service:(.+)$/.exec(String(value))?.[1] : undefined
      if (other !== undefined && isMovable(other)) link(`service ${key}`, `service ${other}`)
    }
  }
  const seen = new Set<string>()
  const firsts = [...uses.map(({ key }) => key), ...bridgingServices(file), ...homeServices(file)]
  return firsts.flatMap((key) => {
    if (seen.has(`service ${key}`)) return []
    const found = new Set([`service ${key}`])
    for (const each of found) {
      seen.add(each)
      for (const next of links.get(each) ?? []) found.add(next)
    }
    const keys = [...found].flatMap((each) => /^service (.*)$/s.exec(each)?.[1] ?? [])
    return [keys.filter((each) => Object.hasOwn(file.services, each))]
  })
}
