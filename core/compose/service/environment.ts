// Computes the environment and the labels of each service from `environment`, `env_file`, `labels`
// and `label_file`. The caller reads the files.
//
//                           Compose's rules                      Swarm's rules
//   `env_file: a.env`       the dotenv syntax                    the raw syntax, if the file is valid
//   variables in the file   the project's, then the service's,   the project's, then the file's own
//                           then those of all its env files
//   several Compose files   `environment` overrides env files    a later Compose file overrides
//   an empty value          stays empty                          comes from the environment, if set
//
// Under Swarm's rules, both results are computed, and a warning names the variables that differ.

import { CodedError } from '../../base/error.ts'
import { limits } from '../../base/limits.ts'
import type { ComposeFile, ComposeService } from '../compose-file.ts'
import { dotenvEntries, type EnvEntry, expandEntries, rawEntries } from '../dotenv.ts'
import { errorAt } from '../place.ts'
import { absolutePath } from '../resolve.ts'
import type { StackRules } from '../rules.ts'
import { checkExpandedLength, type Environment, type Scope, valueIn } from '../substitute.ts'
import { sorted } from '../syntax.ts'

/** A Compose file with its base directory and variables. */
export interface LocatedFile {
  readonly file: ComposeFile
  readonly directory: string
  readonly env: Environment
}

export interface EnvironmentContext {
  readonly rules: StackRules
  /** The variables of the project, without those that only included files can use. */
  readonly env: Environment
  /** The process environment, without the variables from any env file. */
  readonly outside: Environment
  /** The text of each env file and label file that exists, by its absolute path. */
  readonly texts: ReadonlyMap<string, string>
}

/** Returns the absolute paths of all env files and label files that the services refer to. */
export function envFilePaths(files: readonly LocatedFile[]): ReadonlySet<string> {
  const layers = [...layersOf(files).values()].flat()
  return new Set(layers.flatMap((each) => [...each.envFiles, ...each.labelFiles]).map(pathOf))
}

/**
 * Returns the files with their env files and label files applied. The complete environment of a
 * service is stored in the last file that defines the service. Throws `invalid-argument`.
 */
export function resolveEnvironments<T extends LocatedFile>(
  files: readonly T[],
  context: EnvironmentContext,
): { readonly files: readonly T[]; readonly warnings: readonly string[] } {
  const reader = new EnvFileReader(context)
  const all = layersOf(files)
  for (const [name, layers] of all) reader.admit(name, layers)
  const resolved = files.map((each) => {
    const services = Object.entries(each.file.services).map(([name, service]) => {
      const { env_file: envFiles = [], label_file: _, environment: _own, ...rest } = service
      const layers = all.get(name) ?? []
      // Docker prints the short form of `env_file`, although the files have been applied.
      const short = envFiles.filter((file) => typeof file === 'string')
      const printed = context.rules === 'swarm' && short.length > 0 ? { env_file: short } : {}
      const isLast = layers.at(-1)?.owner === each
      return [name, { ...rest, ...printed, ...(isLast ? settingsOf(layers, reader) : {}) }]
    })
    return { ...each, file: { ...each.file, services: Object.fromEntries(services) } }
  })
  return { files: resolved, warnings: reader.warnings() }
}

interface EnvFile {
  readonly path: string
  readonly syntax: 'short' | 'raw' | 'dotenv'
  readonly isRequired: boolean
}

/** The definition of a service in one Compose file. */
interface Layer {
  readonly owner: LocatedFile
  readonly service: ComposeService
  readonly envFiles: readonly EnvFile[]
  readonly labelFiles: readonly EnvFile[]
}

function pathOf({ path }: EnvFile): string {
  return path
}

/** Returns the definitions of each service, in the order in which they are merged. */
function layersOf(files: readonly LocatedFile[]): ReadonlyMap<string, readonly Layer[]> {
  const all = new Map<string, Layer[]>()
  for (const owner of files) {
    const whole = (path: string): string => absolutePath(owner.directory, path)
    for (const [name, service] of Object.entries(owner.file.services)) {
      const envFiles = (service.env_file ?? []).map((file): EnvFile => {
        if (typeof file === 'string')
          return { path: whole(file), syntax: 'short', isRequired: true }
        const syntax = file.format === 'raw' ? 'raw' : 'dotenv'
        return { path: whole(file.path), syntax, isRequired: file.required !== false }
      })
      const labelFiles = (service.label_file ?? []).map(
        (path): EnvFile => ({ path: whole(path), syntax: 'dotenv', isRequired: true }),
      )
      all.set(name, [...(all.get(name) ?? []), { owner, service, envFiles, labelFiles }])
    }
  }
  return all
}

/** Removes repeated files. As in Compose, a file keeps its first position and its last options. */
function distinct(files: readonly EnvFile[]): readonly EnvFile[] {
  return [...new Map(files.map((file) => [file.path, file])).values()]
}

type Variables = ReadonlyMap<string, string | null>

function settingsOf(layers: readonly Layer[], reader: EnvFileReader): ComposeService {
  const isSwarm = reader.context.rules === 'swarm'
  const environment = (isSwarm ? swarmEnvironment : composeEnvironment)(layers, reader)
  const labelFiles = layers.flatMap((layer) => layer.labelFiles)
  const hasLabels = labelFiles.length > 0
  const labels = hasLabels ? (isSwarm ? swarmLabels : composeLabels)(layers, reader) : undefined
  if (isSwarm) {
    const envFiles = layers.flatMap((layer) => layer.envFiles)
    reader.compare(environment, () => composeEnvironment(layers, reader), envFiles)
    if (labels !== undefined)
      reader.compare(labels, () => composeLabels(layers, reader), labelFiles)
  }
  return {
    ...(environment.size === 0 ? {} : { environment: sorted(Object.fromEntries(environment)) }),
    ...(labels === undefined ? {} : { labels: sorted(Object.fromEntries(labels)) }),
  }
}

function composeEnvironment(layers: readonly Layer[], reader: EnvFileReader): Variables {
  const own = new Map<string, string | null>()
  for (const { owner, service } of layers) {
    for (const [name, value] of Object.entries(service.environment ?? {})) {
      own.set(name, value ?? valueIn(owner.env, name) ?? null)
    }
  }
  const into = new Map<string, string>()
  const lookup = (name: string): string | undefined =>
    valueIn(reader.context.env, name) ?? own.get(name) ?? into.get(name)
  for (const file of distinct(layers.flatMap((layer) => layer.envFiles))) {
    reader.expand(file, { into, lookup, rules: 'compose' })
  }
  return new Map([...into, ...own])
}

/** In Compose, a label file can refer to labels, but not to the variables of the project. */
function composeLabels(layers: readonly Layer[], reader: EnvFileReader): Map<string, string> {
  const labels = new Map<string, string>()
  for (const file of distinct(layers.flatMap((layer) => layer.labelFiles))) {
    const into = new Map<string, string>()
    const lookup = (name: string): string | undefined => labels.get(name) ?? into.get(name)
    reader.expand(file, { into, lookup, rules: 'compose' })
    for (const [name, value] of into) labels.set(name, value)
  }
  return new Map([...labels, ...layers.flatMap(({ service }) => entriesOf(service.labels))])
}

function swarmEnvironment(layers: readonly Layer[], reader: EnvFileReader): Variables {
  const { outside } = reader.context
  const all = new Map<string, string | null>()
  for (const layer of layers) {
    const fromFiles = swarmValues(layer.envFiles, layer, reader)
    const own = entriesOf(layer.service.environment)
    for (const [name, value] of new Map<string, string | null>([...fromFiles, ...own])) {
      if (value === null) all.set(name, valueIn(layer.owner.env, name) ?? all.get(name) ?? null)
      else all.set(name, value === '' ? (valueIn(outside, name) ?? '') : value)
    }
  }
  return all
}

function swarmLabels(layers: readonly Layer[], reader: EnvFileReader): Map<string, string> {
  return new Map(
    layers.flatMap((layer) => [
      ...swarmValues(layer.labelFiles, layer, reader),
      ...entriesOf(layer.service.labels),
    ]),
  )
}

function swarmValues(
  files: readonly EnvFile[],
  { owner, service }: Layer,
  reader: EnvFileReader,
): ReadonlyMap<string, string> {
  const all = new Map<string, string>()
  const own = new Map(entriesOf(service.environment))
  for (const file of files) {
    const into = new Map<string, string>()
    const isRaw = file.syntax === 'raw' || (file.syntax === 'short' && reader.isRaw(file.path))
    if (isRaw) {
      const lookup = (name: string): string | undefined => valueIn(reader.context.outside, name)
      reader.expand({ ...file, syntax: 'raw' }, { into, lookup, rules: 'swarm' })
    } else if (file.syntax === 'dotenv') {
      const lookup = (name: string) => valueIn(owner.env, name) ?? into.get(name)
      reader.expand(file, { into, lookup, rules: 'swarm' })
    } else {
      // `docker stack` rejects this file, so the file has Compose's meaning.
      const lookup = (name: string): string | undefined =>
        valueIn(owner.env, name) ?? own.get(name) ?? into.get(name) ?? all.get(name)
      reader.expand(file, { into, lookup, rules: 'compose' })
    }
    for (const [name, value] of into) all.set(name, value)
  }
  return all
}

function entriesOf<T>(record: Readonly<Record<string, T>> = {}): readonly [string, T][] {
  return Object.entries(record)
}

/** Parses each file once, enforces the limits on the total size, and collects warnings. */
class EnvFileReader {
  readonly context: EnvironmentContext
  readonly #parsed = new Map<string, readonly EnvEntry[] | CodedError>()
  /** The variables that Compose reads differently, by the paths of the service's env files. */
  readonly #differing = new Map<string, Set<string>>()
  /** The variables whose values refer to an unset variable, by the path of their file. */
  readonly #incomplete = new Map<string, Set<string>>()
  #fileCharacters = 0
  #valueCharacters = 0

  constructor(context: EnvironmentContext) {
    this.context = context
  }

  /** Throws if a file of the service is missing, or if the services use too much text in total. */
  admit(name: string, layers: readonly Layer[]): void {
    const keys = { env_file: 'envFiles', label_file: 'labelFiles' } as const
    for (const [key, field] of Object.entries(keys)) {
      const listed = layers.flatMap((layer) => layer[field])
      for (const { path, isRequired } of this.context.rules === 'swarm'
        ? listed
        : distinct(listed)) {
        const text = this.context.texts.get(path)
        const fail = (why: string): CodedError => errorAt(['services', name, key], why)
        if (text === undefined && isRequired) throw fail(`${path}: no such file or directory`)
        this.#fileCharacters += text?.length ?? 0
        if (this.#fileCharacters <= limits.composeCharactersMax) continue
        throw fail(
          `the env files of all services have more than ${limits.composeCharactersMax} characters in total: give each service only the variables that it needs`,
        )
      }
    }
  }

  /** Reports whether a file is valid in the raw syntax. */
  isRaw(path: string): boolean {
    return !(this.#parse(path, 'raw') instanceof CodedError)
  }

  /** Stores the variables of a file in `into`. Throws `invalid-argument` with the path and line. */
  expand(
    { path, syntax }: EnvFile,
    how: Pick<Scope, 'lookup'> & { readonly into: Map<string, string>; readonly rules: StackRules },
  ): void {
    const onUnset = ({ name }: EnvEntry): void => {
      if (this.context.rules === 'compose') addTo(this.#incomplete, path, name)
    }
    try {
      const entries = this.#parse(path, syntax === 'raw' ? 'raw' : how.rules)
      if (entries instanceof CodedError) throw entries
      this.#valueCharacters += expandEntries(entries, { ...how, onUnset })
      // Under Swarm's rules, each file is expanded twice.
      checkExpandedLength(this.#valueCharacters / (this.context.rules === 'swarm' ? 2 : 1))
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      throw new CodedError('invalid-argument', `${path}: ${error.message}`)
    }
  }

  /**
   * Records the variables to which Compose gives other values. Only the names that Compose finds
   * are reported, because the raw syntax mistakes the lines of a multi-line secret for names.
   */
  compare(ours: Variables, read: () => Variables, files: readonly EnvFile[]): void {
    try {
      const paths = [...new Set(files.map(pathOf))].join(', ')
      for (const [name, value] of read()) {
        if ((ours.get(name) ?? null) !== value) addTo(this.#differing, paths, name)
      }
    } catch (error) {
      // A file that Compose rejects has only one meaning.
      if (!(error instanceof CodedError)) throw error
    }
  }

  warnings(): readonly string[] {
    const differing = [...this.#differing].map(([paths, names]) => {
      const why =
        paths === ''
          ? 'an empty variable takes its value from your environment, and a variable without a value does not override an earlier file'
          : 'quotes, comments, $ and trailing spaces in a short env_file entry are part of the value, and a file cannot use the variables of its service'
      return `${paths === '' ? '' : `${paths}: `}Docker Compose gives different values to ${shortList(names)}. Under Swarm's rules, ${why}. Use --rules compose to get Compose's values.`
    })
    const incomplete = [...this.#incomplete].map(([path, names]) => unsetWarning(path, names))
    return [...differing, ...incomplete]
  }

  #parse(path: string, syntax: StackRules | 'raw'): readonly EnvEntry[] | CodedError {
    const key = `${syntax} ${path}`
    let parsed = this.#parsed.get(key)
    if (parsed !== undefined) return parsed
    const text = this.context.texts.get(path) ?? ''
    try {
      parsed = syntax === 'raw' ? rawEntries(text) : dotenvEntries(text, syntax)
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      parsed = error
    }
    this.#parsed.set(key, parsed)
    return parsed
  }
}

/**
 * Returns the warning for the variables of an env file whose values refer to unset variables. The
 * unset variables are not named, because such a name is often the end of a password with a $.
 */
export function unsetWarning(path: string, names: ReadonlySet<string>): string {
  return `${path}: The value of ${shortList(names)} refers to a variable that is not set, which is replaced with an empty string. If the $ is literal, put the value in single quotes.`
}

function addTo(groups: Map<string, Set<string>>, key: string, name: string): void {
  groups.set(key, (groups.get(key) ?? new Set<string>()).add(name))
}

/** A warning lists at most this many variables. */
const namesMax = 20

function shortList(names: ReadonlySet<string>): string {
  const rest = names.size > namesMax ? ` and ${names.size - namesMax} more` : ''
  return `${[...names].slice(0, namesMax).join(', ')}${rest}`
}
