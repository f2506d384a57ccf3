// Resolves the parts of a Compose file that depend on the local machine: relative paths, and
// variables from env files and the environment. The caller reads the files.

import { defined } from '../base/defined.ts'
import type {
  ComposeEnvFile,
  ComposeFile,
  ComposeObject,
  ComposeService,
  ServiceVolume,
} from './compose-file.ts'
import type { Environment } from './interpolate.ts'
import { errorAt } from './place.ts'
import { profilePath } from './security-opt.ts'
import { sorted } from './syntax.ts'

/** The directory and variables with which a Compose file is resolved. */
export interface ResolveContext {
  /** The directory against which relative paths are resolved. */
  readonly directory: string
  readonly env: Environment
  /**
   * The process environment, without the variables from any env file. Defaults to `env`. If a
   * service sets a variable to an empty string, that variable is looked up only in this
   * environment. The result is then the same as with `docker stack`, even if a `.env` file exists.
   */
  readonly outside?: Environment
  /** The `NAME=value` lines of each env file and label file, by the file's `key`. */
  readonly envFiles: ReadonlyMap<string, readonly string[]>
}

/** An env file or label file that a service refers to. */
export interface EnvFile {
  readonly key: string
  /** The absolute path of the file. */
  readonly path: string
  /**
   * With `lines` and `raw`, each line is taken literally, as in `docker stack`. With `dotenv`, the
   * file is parsed with Compose's rules.
   */
  readonly syntax: 'lines' | 'raw' | 'dotenv'
  readonly isRequired: boolean
}

/** Returns all env files and label files that the services refer to. */
export function envFilesOf(file: ComposeFile, directory: string): readonly EnvFile[] {
  const files = Object.values(file.services).flatMap(({ env_file = [], label_file = [] }) =>
    [...env_file, ...label_file.map(labelFile)].map((each) => envFileOf(each, directory)),
  )
  // Required entries are moved to the end, so that they override optional entries for the same
  // file. A file is therefore required if any service requires it.
  const sorted = files.toSorted((one, other) => Number(one.isRequired) - Number(other.isRequired))
  return [...new Map(sorted.map((each) => [each.key, each])).values()]
}

/**
 * Describes a label file. Label files always use Compose's rules, because `docker stack` does not
 * support them.
 */
function labelFile(path: string): ComposeEnvFile {
  return { path }
}

function envFileOf(named: string | ComposeEnvFile, directory: string): EnvFile {
  if (typeof named === 'string') {
    const path = absolutePath(directory, named)
    return { key: path, path, syntax: 'lines', isRequired: true }
  }
  const path = absolutePath(directory, named.path)
  const syntax = named.format === 'raw' ? 'raw' : 'dotenv'
  return { key: `${path} (${syntax})`, path, syntax, isRequired: named.required !== false }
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

/** Returns the file with absolute paths, and with the complete environment of each service. */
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
  const environment = environmentOf(service, around)
  const fromFiles = pairsOf((service.label_file ?? []).map(labelFile), around)
  const labels = {
    ...Object.fromEntries(fromFiles.map(([label, value]) => [label, value ?? ''])),
    ...service.labels,
  }
  const volumes = (service.volumes ?? []).map((volume, index) =>
    resolveVolume(volume, ['services', name, 'volumes', index], around),
  )
  // Remove the Compose-only keys, which have now been applied, so that the file is printed as
  // Docker prints it.
  const { env_file: envFiles = [], label_file: _, ...rest } = service
  const files = envFiles.filter((each) => typeof each === 'string')
  return {
    ...rest,
    ...(files.length === 0 ? {} : { env_file: files }),
    ...(Object.keys(environment).length === 0 ? {} : { environment }),
    ...(service.label_file === undefined ? {} : { labels: sorted(labels) }),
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

/** Returns the name-value pairs of the given env files or label files, in order. */
function pairsOf(
  files: readonly (string | ComposeEnvFile)[],
  { envFiles, directory }: ResolveContext,
): readonly (readonly [string, string | null])[] {
  const lines = files.flatMap((each) => envFiles.get(envFileOf(each, directory).key) ?? [])
  return lines.map((line) => {
    const at = line.indexOf('=')
    return at < 0 ? [line, null] : [line.slice(0, at), line.slice(at + 1)]
  })
}

/**
 * Returns a service's environment variables. A variable with an empty or missing value gets its
 * value from the user's environment, if the variable is set there.
 */
function environmentOf(
  service: ComposeService,
  around: ResolveContext,
): Readonly<Record<string, string | null>> {
  const fromFiles = pairsOf(service.env_file ?? [], around)
  const all = { ...Object.fromEntries(fromFiles), ...service.environment }
  const resolved = Object.entries(all).map(([name, value]) => {
    const env = value === null ? around.env : (around.outside ?? around.env)
    const found = Object.hasOwn(env, name) ? env[name] : undefined
    return [name, value === null || value === '' ? (found ?? value) : value]
  })
  return sorted(Object.fromEntries(resolved))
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
  return { ...volume, source: absolutePath(directory, path) }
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

/** Resolves a path against a directory, and removes "." and ".." segments. */
export function absolutePath(directory: string, path: string): string {
  const parts: string[] = []
  for (const part of `${path.startsWith('/') ? '' : `${directory}/`}${path}`.split('/')) {
    if (part === '..') parts.pop()
    else if (part !== '' && part !== '.') parts.push(part)
  }
  return `/${parts.join('/')}`
}
