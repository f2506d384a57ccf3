// Makes the relative paths in a Compose file absolute.

import { defined } from '../base/defined.ts'
import type { ComposeFile, ComposeObject, ComposeService, ServiceVolume } from './compose-file.ts'
import type { Environment } from './interpolate.ts'
import { errorAt } from './place.ts'
import { profilePath } from './security-opt.ts'
import { fromWindows, windowsRootOf } from './windows-paths.ts'

/** The directory and variables with which a Compose file is resolved. */
export interface ResolveContext {
  /** The directory against which relative paths are resolved. */
  readonly directory: string
  readonly env: Environment
}

/**
 * Makes the relative paths of a service absolute, so that a file in another directory can extend
 * the service.
 */
export function withAbsolutePaths(service: ComposeService, directory: string): ComposeService {
  const whole = (path: string): string => absolutePath(directory, path)
  const { env_file: envFiles, label_file: labelFiles, volumes } = service
  return {
    ...service,
    ...defined({
      env_file: envFiles?.map((each) =>
        typeof each === 'string' ? whole(each) : { ...each, path: whole(each.path) },
      ),
      label_file: labelFiles?.map(whole),
      volumes: volumes?.map((volume) => {
        const { type, source = '' } = volume
        const isRelative = type === 'bind' && !/^[/~]/.test(source)
        return isRelative ? { ...volume, source: whole(source) } : volume
      }),
      security_opt: service.security_opt?.map((option) => withAbsoluteProfile(option, directory)),
    }),
  }
}

/** Returns the file with absolute paths. */
export function resolveFile(file: ComposeFile, around: ResolveContext): ComposeFile {
  const services = Object.entries(file.services).map(([name, service]) => [
    name,
    resolveService(service, name, around),
  ])
  return {
    ...file,
    services: Object.fromEntries(services),
    ...(file.secrets === undefined ? {} : { secrets: resolveObjects(file, 'secrets', around) }),
    ...(file.configs === undefined ? {} : { configs: resolveObjects(file, 'configs', around) }),
  }
}

function resolveService(
  service: ComposeService,
  name: string,
  around: ResolveContext,
): ComposeService {
  const volumes = (service.volumes ?? []).map((volume, index) =>
    resolveVolume(volume, ['services', name, 'volumes', index], around),
  )
  return {
    ...service,
    ...(volumes.length === 0 ? {} : { volumes }),
    ...defined({
      security_opt: service.security_opt?.map((option) =>
        withAbsoluteProfile(option, around.directory),
      ),
    }),
  }
}

/** Makes the path of a seccomp profile absolute. Other security options are returned unchanged. */
function withAbsoluteProfile(option: string, directory: string): string {
  const path = profilePath(option)
  return path === undefined ? option : `seccomp:${absolutePath(directory, path)}`
}

function resolveVolume(
  volume: ServiceVolume,
  place: readonly (string | number)[],
  { env, directory }: ResolveContext,
): ServiceVolume {
  if (volume.type !== 'bind') return volume
  const { source = '' } = volume
  if (source === '') throw errorAt(place, 'a bind mount needs a source')
  const home = env['HOME']
  if (source.startsWith('~') && home === undefined) {
    throw errorAt(place, `cannot expand ${source}: the HOME variable is not set`)
  }
  const path = source.startsWith('~') ? `${home}${source.slice(1)}` : source
  // An absolute source is a path of the node, so it gets no drive on Windows.
  return { ...volume, source: absolutePath(source.startsWith('/') ? '/' : directory, path) }
}

function resolveObjects(
  file: ComposeFile,
  kind: 'secrets' | 'configs',
  { directory }: ResolveContext,
): Readonly<Record<string, ComposeObject>> {
  const objects = Object.entries(file[kind] ?? {}).map(([name, object]) => {
    if (object.external === true) return [name, object]
    const given = (['file', 'environment', 'content', 'driver'] as const).filter(
      (way) => object[way] !== undefined,
    )
    if (given.length === 0) {
      throw errorAt([kind, name], 'one of file, environment or "external: true" is required')
    }
    if (given.length > 1) throw errorAt([kind, name], `cannot have both ${given.join(' and ')}`)
    const { file: path } = object
    return [name, path === undefined ? object : { ...object, file: absolutePath(directory, path) }]
  })
  return Object.fromEntries(objects)
}

/**
 * Resolves a path against a directory, and removes "." and ".." segments. If the directory is on
 * Windows (windows-paths.ts), the path is read as Windows reads it.
 */
export function absolutePath(directory: string, path: string): string {
  const drive = windowsRootOf(directory)
  const given = drive === '' ? path : fromWindows(path)
  const root = drive && (windowsRootOf(given) || drive)
  const whole = given.startsWith('/') ? given : `${directory}/${given}`
  const parts: string[] = []
  for (const part of whole.slice(windowsRootOf(whole) === root ? root.length : 0).split('/')) {
    if (part === '..') parts.pop()
    else if (part !== '' && part !== '.') parts.push(part)
  }
  return [root, ...parts].join('/') || '/'
}
