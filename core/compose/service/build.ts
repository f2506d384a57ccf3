// Handles the `build` key: the names of built images, and the arguments for the program that builds
// them. Skep never reads a Dockerfile.

import { lookUp } from '../../base/look-up.ts'
import { formatImage, parseImage } from '../../spec/image.ts'
import type { ComposeFile, ComposeService } from '../compose-file.ts'
import { isRemote } from '../include.ts'
import type { Environment } from '../interpolate.ts'
import { mergeMappings } from '../merge.ts'
import { isMapping } from '../reader.ts'
import { absolutePath } from '../resolve.ts'
import { wholeFile } from '../whole-file.ts'

type Mapping = Readonly<Record<string, unknown>>

/** Returns the name of the image that a service without `image` runs, such as localhost/shop-web. */
export function builtImageName(stack: string, key: string): string {
  const words = `${stack}-${key}`.toLowerCase().split(/[^a-z0-9]+/)
  return `localhost/${words.filter((word) => word !== '').join('-')}`
}

/** Names an image after its ID, so that the name never comes to mean other code. */
export function contentImageName(stack: string, key: string, id: string): string {
  return `${builtImageName(stack, key)}:${id.replace('sha256:', '').slice(0, 12)}`
}

/** Reports whether `contentImageName` may have returned this name for a service of the stack. */
export function isContentImageName(stack: string, image: string): boolean {
  return image.startsWith(`${builtImageName(stack, '')}-`) && /:[a-f0-9]{12}$/.test(image)
}

/**
 * Maps each service that runs a built image to the service that builds it. As in Compose, a service
 * without `build` can name the image of another service, whose default name there is STACK-SERVICE.
 * That other service need not be selected.
 */
export function buildOwners(file: ComposeFile, stack: string): ReadonlyMap<string, string> {
  const normalized = (image = ''): string => {
    const parsed = parseImage(image)
    return parsed === undefined ? image : formatImage(parsed)
  }
  const all = Object.entries(wholeFile(file).services)
  const byImage = new Map<string, string>()
  for (const [key, { build, image }] of all.toReversed()) {
    if (build === undefined) continue
    byImage.set(normalized(image), key)
    if (image === builtImageName(stack, key)) byImage.set(normalized(`${stack}-${key}`), key)
  }
  return new Map(
    Object.entries(file.services).flatMap(([key, { build, image }]) => {
      const owner = build === undefined ? byImage.get(normalized(image)) : key
      return owner === undefined ? [] : [[key, owner] as const]
    }),
  )
}

/** Under Swarm's rules, `build` beside `image` is ignored unless asked for, as `docker stack` does. */
export function isBuildHandled(
  { stack, file }: Pick<BuildContext, 'stack' | 'file'>,
  key: string,
  isAsked: boolean,
): boolean {
  return (
    isAsked || file.rules === 'compose' || file.services[key]?.image === builtImageName(stack, key)
  )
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
    if (!/^~([\\/]|$)/.test(path)) return absolutePath(directory, path)
    return home === undefined ? path : absolutePath(directory, `${home}/${path.slice(1)}`)
  }
  if (typeof long['context'] === 'string') long['context'] = located(long['context'])
  for (const key of ['args', 'labels', 'additional_contexts']) {
    if (long[key] === undefined) continue
    const pairs = pairsOf(long[key]).map(([name, value]) => {
      if (key === 'additional_contexts') return [name, located(value ?? '')]
      return [name, value ?? (key === 'args' ? (lookUp(env, name) ?? null) : '')]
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

/** The other keys of `build` that take effect. */
const otherKeys = [
  'context',
  'dockerfile',
  'dockerfile_inline',
  'secrets',
  'no_cache',
  'pull',
  'tags',
]

/** The inputs of a build besides the service. */
export interface BuildContext {
  readonly file: ComposeFile
  readonly stack: string
  readonly directory: string
  /** The values of the secrets that come from variables, under keys such as "secrets.token". */
  readonly values: ReadonlyMap<string, string>
}

/** A build in terms that Docker, Podman and Buildah share. Equal recipes give the same image. */
export interface BuildRecipe {
  readonly flags: readonly string[]
  /** An absolute path or a URL. */
  readonly context: string
  /** The text of the Dockerfile, if the Compose file contains it. */
  readonly inline: string | undefined
  /** The variables of the builder, in addition to those of this process. */
  readonly env: Readonly<Record<string, string>>
  readonly isPulling: boolean
}

export interface ServiceBuild {
  readonly recipe: BuildRecipe
  /** The names of the image in the builder, where other builds can use it as their base. */
  readonly tags: readonly string[]
  /** The services whose images must be built first. */
  readonly bases: readonly string[]
  readonly ignoredKeys: readonly string[]
}

export function serviceBuild(key: string, around: BuildContext): ServiceBuild {
  const { file, stack, directory, values } = around
  const { build: written, image = '' } = file.services[key] ?? {}
  const localName = (service: string): string => `${builtImageName(stack, service)}:local`
  const build = { ...resolveBuild(written, directory) }
  const bases: string[] = []
  build['additional_contexts'] = assignments(build['additional_contexts']).map((item) =>
    item.replace(/(?<=^[^=]*=)service:(.*)/, (_, base: string) => {
      bases.push(base)
      return `docker-image://${localName(base)}`
    }),
  )
  const context = String(build['context'] ?? directory)
  const { dockerfile, dockerfile_inline: text } = build
  const inline = typeof text === 'string' ? text : undefined
  const flags: string[] = []
  if (inline === undefined && typeof dockerfile === 'string') {
    flags.push('--file', isRemote(context) ? dockerfile : absolutePath(context, dockerfile))
  }
  for (const [name, [flag, valuesOf]] of Object.entries(buildFlags)) {
    if (build[name] === undefined || build[name] === null) continue
    for (const value of new Set(valuesOf(build[name]))) flags.push(flag, value)
  }
  const env: Record<string, string> = {}
  for (const secret of listOf(build['secrets'])) {
    const { source, target = source } = isMapping(secret) ? secret : { source: secret }
    const { file: path, environment = String(source) } = file.secrets?.[String(source)] ?? {}
    const value = values.get(`secrets.${source}`)
    if (value !== undefined) env[environment] = value
    flags.push(
      '--secret',
      `id=${target},${path === undefined ? `env=${environment}` : `src=${path}`}`,
    )
  }
  if (String(build['no_cache']) === 'true') flags.push('--no-cache')
  // The cluster takes the default name with the tag `latest` for an image that was pushed by hand.
  const isNamed = image !== builtImageName(stack, key) && !image.includes('@')
  return {
    recipe: { flags, context, inline, env, isPulling: String(build['pull']) === 'true' },
    tags: [localName(key), ...(isNamed ? [image] : []), ...listOf(build['tags']).map(String)],
    bases,
    ignoredKeys: Object.keys(build).filter(
      (name) =>
        !Object.hasOwn(buildFlags, name) && !otherKeys.includes(name) && !name.startsWith('x-'),
    ),
  }
}
