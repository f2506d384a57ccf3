// Handles the `build` key. Skep does not build images, so it tells the user how to build them. A
// service without `image` gets a name that `agent image push` can copy to the cluster.

import { shellWord } from '../../base/shell-word.ts'
import type { ComposeFile, ComposeService } from '../compose-file.ts'
import { isRemote } from '../include.ts'
import type { Environment } from '../interpolate.ts'
import { mergeMappings } from '../merge.ts'
import { isMapping } from '../reader.ts'
import { absolutePath } from '../resolve.ts'

type Mapping = Readonly<Record<string, unknown>>

/** Returns the name of the image that a service without `image` runs, such as localhost/shop-web. */
export function builtImageName(stack: string, key: string): string {
  const words = `${stack}-${key}`.toLowerCase().split(/[^a-z0-9]+/)
  return `localhost/${words.filter((word) => word !== '').join('-')}`
}

/** Returns the file with `builtImageName` as the image of each service that has only `build`. */
export function withBuiltImages(file: ComposeFile, stack: string): ComposeFile {
  const services = Object.entries(file.services).map(([key, service]) =>
    service.build === undefined || service.image !== undefined
      ? [key, service]
      : [key, { ...service, image: builtImageName(stack, key) }],
  )
  return { ...file, services: Object.fromEntries(services) }
}

/**
 * Applies `resolveBuild` to the services of a file. The context defaults to the file's directory,
 * unless the file overrides a `build` of the files in `earlier`.
 */
export function withResolvedBuilds(
  file: ComposeFile,
  { directory, env }: { readonly directory: string; readonly env: Environment },
  earlier: readonly ComposeFile[],
): ComposeFile {
  const services = Object.entries(file.services).map(([key, service]) => {
    if (service.build === undefined) return [key, service]
    const isOverride = earlier.some((each) => each.services[key]?.build !== undefined)
    const build = resolveBuild(service.build, directory, env)
    return [key, { ...service, build: isOverride ? build : { context: directory, ...build } }]
  })
  return { ...file, services: Object.fromEntries(services) }
}

/** Returns a service of an extended file with its `build` resolved against that file's directory. */
export function withAbsoluteBuild(service: ComposeService, directory: string): ComposeService {
  if (service.build === undefined) return service
  return { ...service, build: { context: directory, ...resolveBuild(service.build, directory) } }
}

/** Returns a service whose `build` also has the settings of the service that it extends. */
export function withLongBuild(
  service: ComposeService,
  base: ComposeService,
  directory: string,
): ComposeService {
  if (service.build === undefined || base.build === undefined) return service
  const [old, later] = [resolveBuild(base.build, directory), resolveBuild(service.build, directory)]
  return { ...service, build: mergeMappings(old, later, 'build') }
}

/**
 * Converts `build` to its long form, with absolute paths and with mappings instead of NAME=value
 * lists. The result can be merged with the `build` of a file in another directory.
 */
function resolveBuild(build: unknown, directory: string, env: Environment = {}): Mapping {
  const long = { ...(isMapping(build) ? build : { context: String(build) }) }
  const located = (path: string): string => {
    if (isRemote(path) || path.startsWith('service:')) return path
    const home = env['HOME']
    if (!/^~(\/|$)/.test(path)) return absolutePath(directory, path)
    return home === undefined ? path : absolutePath(home, `.${path.slice(1)}`)
  }
  if (typeof long['context'] === 'string') long['context'] = located(long['context'])
  for (const key of ['args', 'labels', 'additional_contexts']) {
    if (long[key] === undefined) continue
    const pairs = pairsOf(long[key]).map(([name, value]) => {
      if (key === 'additional_contexts') return [name, located(value ?? '')]
      return [name, value ?? (key === 'args' ? (env[name] ?? null) : '')]
    })
    long[key] = Object.fromEntries(pairs)
  }
  return long
}

/** Reads a mapping or a list of NAME=value items. A name without a value yields undefined. */
function pairsOf(value: unknown): readonly (readonly [string, string | undefined])[] {
  if (isMapping(value)) {
    return Object.entries(value).map(([name, item]) => [name, item?.toString()])
  }
  return listOf(value).map((item) => {
    const [name = '', ...rest] = String(item).split('=')
    return [name, rest.length === 0 ? undefined : rest.join('=')]
  })
}

function listOf(value: unknown): readonly unknown[] {
  return Array.isArray(value) ? value : []
}

function assignments(value: unknown): readonly string[] {
  return pairsOf(value).map(([name, item]) => (item === undefined ? name : `${name}=${item}`))
}

const single = (value: unknown): readonly string[] => [String(value)]

/** The keys of `build` that affect the image, with the flag and values that each key produces. */
const buildFlags: Readonly<
  Record<string, readonly [string, (value: unknown) => readonly string[]]>
> = {
  target: ['--target', single],
  args: ['--build-arg', assignments],
  additional_contexts: ['--build-context', assignments],
  labels: ['--label', assignments],
  network: ['--network', single],
  extra_hosts: ['--add-host', (value) => assignments(value).map((host) => host.replace('=', ':'))],
  ssh: ['--ssh', (value) => (typeof value === 'string' ? [value] : assignments(value))],
  shm_size: ['--shm-size', single],
  entitlements: ['--allow', (value) => listOf(value).map(String)],
}

/** The inputs of a build besides the service. */
export interface BuildContext {
  readonly file: ComposeFile
  readonly directory: string
  /** The platform to build for if the service names none, such as "linux/arm64". */
  readonly platform?: string
}

/** Returns a shell command that builds the image of a service, from any working directory. */
export function buildCommand(service: ComposeService, around: BuildContext): string {
  const build = resolveBuild(service.build, around.directory)
  const context = String(build['context'] ?? around.directory)
  const { dockerfile, dockerfile_inline: inline } = build
  const words = ['docker', 'build', '-t', service.image ?? '']
  if (typeof inline === 'string') words.push('-f', '-')
  else if (typeof dockerfile === 'string') {
    words.push('-f', isRemote(context) ? dockerfile : absolutePath(context, dockerfile))
  }
  const platform = service.platform ?? around.platform
  if (platform !== undefined) words.push('--platform', platform)
  for (const [key, [flag, valuesOf]] of Object.entries(buildFlags)) {
    if (build[key] === undefined || build[key] === null) continue
    for (const value of new Set(valuesOf(build[key]))) words.push(flag, value)
  }
  for (const secret of listOf(build['secrets'])) {
    const { source, target = source } = isMapping(secret) ? secret : { source: secret }
    const { file, environment = source } = around.file.secrets?.[String(source)] ?? {}
    words.push(
      '--secret',
      `id=${target},${file === undefined ? `env=${environment}` : `src=${file}`}`,
    )
  }
  if (build['no_cache'] === true) words.push('--no-cache')
  if (build['pull'] === true) words.push('--pull')
  const command = [...words, context].map(shellWord).join(' ')
  return typeof inline === 'string' ? `printf %s ${shellWord(inline)} | ${command}` : command
}
