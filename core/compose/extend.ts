// Implements `extends`, with which a service inherits the settings of a service in the same file or
// another file.
//
//   services:
//     base: {image: a, dns: 1.1.1.1}
//     web: {extends: {service: base}, dns: 8.8.8.8}     image: a, dns: [1.1.1.1, 8.8.8.8]
//
// The two services are merged in the same way as files (merge.ts). Only the service is inherited,
// so the networks, volumes and secrets that it uses must also be defined in the extending file.
// Relative paths are resolved against the file that contains them.

import { limits } from '../base/limits.ts'
import type { ComposeFile, ComposeService } from './compose-file.ts'
import { mergeService } from './merge.ts'
import { type DocumentPath, errorAt } from './place.ts'
import { placesBelow, withoutPlaces } from './reset.ts'
import { absolutePath, withAbsolutePaths } from './resolve.ts'
import type { StackRules } from './rules.ts'
import { withAbsoluteBuild, withLongBuild } from './service/build.ts'

/** A request for a service from another file. */
export interface WantedService {
  /** The absolute path of the file. */
  readonly path: string
  readonly service: string
}

/**
 * A Compose file, and the document paths at which its services discard inherited values (see
 * reset.ts).
 */
export interface ExtendingFile {
  readonly file: ComposeFile
  readonly resets: readonly DocumentPath[]
}

/** One service in a chain of `extends`, together with the file that defines it. */
interface Link extends WantedService {
  readonly directory: string
  readonly said: ComposeService
  readonly resets: readonly DocumentPath[]
}

interface Place {
  readonly path: string
  readonly directory: string
}

/**
 * Resolves `extends` in all services of a file. The generator yields each service that it needs
 * from another file. The caller passes back a file that contains the service, or undefined if the
 * service does not exist. Throws `invalid-argument` with the path of the failing `extends` key.
 */
export function* extendServices(
  own: ExtendingFile,
  at: Place,
  rules: StackRules,
): Generator<WantedService, ComposeFile, ExtendingFile | undefined> {
  const { file } = own
  const services: Record<string, ComposeService> = {}
  const resets = Map.groupBy(own.resets, (place) => place[1])
  const chains = new Map<string, readonly Link[]>()
  const sizes = new Map<object, number>()
  let inherited = 0
  for (const name of Object.keys(file.services)) {
    const chain = yield* followExtends(name, { file, resets, at })
    chains.set(name, chain)
    for (const { said } of chain.slice(1)) inherited += sizeOf(said, sizes)
    if (inherited > limits.composeCharactersMax) {
      const why = `the services inherit more than ${limits.composeCharactersMax} characters in total: move the settings that not every service needs out of the extended services`
      throw errorAt(['services', name, 'extends'], why)
    }
  }
  for (const [name, chain] of chains) {
    services[name] = chain.reduceRight<ComposeService>(
      (base, { path, directory, service, said, resets }) => {
        const { extends: _, ...rest } = said
        const kept = withoutPlaces(base, placesBelow(resets, ['services', service]))
        const merged = mergeService(
          kept,
          path === at.path
            ? withLongBuild(rest, kept, directory)
            : withAbsoluteBuild(withAbsolutePaths(rest, directory), directory),
        )
        if (rules === 'swarm' || rest.environment === undefined) return merged
        // In Compose, a variable without a value also overrides the inherited value.
        return { ...merged, environment: { ...kept.environment, ...rest.environment } }
      },
      {},
    )
  }
  return { ...file, services }
}

/** A value counts as this many characters in addition to its text. */
const valueCharacters = limits.composeCharactersMax / limits.composeValuesMax

/** Returns the approximate size of a value in characters. `sizes` caches the results. */
function sizeOf(value: unknown, sizes: Map<object, number>): number {
  if (typeof value !== 'object' || value === null) return valueCharacters + String(value).length
  const size =
    sizes.get(value) ??
    Object.entries(value).reduce((sum, [key, item]) => sum + key.length + sizeOf(item, sizes), 0)
  sizes.set(value, size)
  return size
}

/** Returns the `extends` chain, from the named service to its base service. */
function* followExtends(
  name: string,
  own: {
    readonly file: ComposeFile
    /** The resets of the file, by service. */
    readonly resets: ReadonlyMap<unknown, readonly DocumentPath[]>
    readonly at: Place
  },
): Generator<WantedService, readonly Link[], ExtendingFile | undefined> {
  const { file, at } = own
  const resetsOf = (service: string): readonly DocumentPath[] => own.resets.get(service) ?? []
  const wrong = (why: string): Error => errorAt(['services', name, 'extends'], why)
  let last: Link = { ...at, service: name, said: file.services[name] ?? {}, resets: resetsOf(name) }
  const chain = [last]
  while (last.said.extends !== undefined) {
    const { file: other, service } = last.said.extends
    const path: string = other === undefined ? last.path : absolutePath(last.directory, other)
    const shown = `service ${JSON.stringify(service)}${path === at.path ? '' : ` in ${path}`}`
    if (chain.some((link) => link.path === path && link.service === service)) {
      const way = chain.slice(1).map((link) => JSON.stringify(link.service))
      throw wrong(`${shown} extends itself${way.length === 0 ? '' : ` through ${way.join(', ')}`}`)
    }
    if (chain.length > limits.composeDepthMax) {
      throw wrong(`the chain of extended services is longer than ${limits.composeDepthMax}`)
    }
    const found: ExtendingFile | undefined =
      path === at.path ? { file, resets: resetsOf(service) } : yield { path, service }
    const said: ComposeService | undefined = found?.file.services[service]
    if (found === undefined || said === undefined) throw wrong(`there is no ${shown}`)
    const directory = other === undefined ? last.directory : absolutePath(path, '..')
    last = { path, service, directory, said, resets: found.resets }
    chain.push(last)
  }
  return chain
}
