// Reads all files of a stack: the files on the command line, and the files that they include or
// extend. Each file has its own variables and base directory. The code in core/compose/include.ts
// and extend.ts decides which files are needed.

import { defined } from '../../../../core/base/defined.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { limits } from '../../../../core/base/limits.ts'
import type { ComposeFile } from '../../../../core/compose/compose-file.ts'
import { runsOnEachNode } from '../../../../core/compose/each-node.ts'
import {
  type ExtendingFile,
  extendServices,
  type WantedService,
} from '../../../../core/compose/extend.ts'
import { includedFiles } from '../../../../core/compose/include.ts'
import type { Environment } from '../../../../core/compose/interpolate.ts'
import { type DocumentPath, formatPlace, placeOf } from '../../../../core/compose/place.ts'
import { type ReadFile, readComposeFile } from '../../../../core/compose/read.ts'
import { isMapping } from '../../../../core/compose/reader.ts'
import { applyResets, emptiedPlaces } from '../../../../core/compose/reset.ts'
import { absolutePath } from '../../../../core/compose/resolve.ts'
import type { StackRules } from '../../../../core/compose/rules.ts'
import { withoutEmptyValues } from '../../../../core/compose/service/lifecycle.ts'
import { clearedPlaces } from '../../../../core/compose/service/overrides.ts'
import { eachNodeKey } from '../../../../core/object/node-scope.ts'
import type { CliIo } from '../../cli-io.ts'
import { exitError } from '../../command.ts'
import { writeWarning } from '../../messages.ts'
import { type FoundVariables, withVariables } from './project-variables.ts'
import {
  combineProblems,
  formatFinding,
  hasPlace,
  type ReadSource,
  readSource,
  type Source,
  uniqueFindings,
} from './source-file.ts'

/** The base directory and variables that a group of files shares. */
export interface ProjectPart {
  /** The directory against which relative paths in the files are resolved. */
  readonly directory: string
  readonly env: Environment
  readonly rules: StackRules
}

/** One file of the stack, with `extends` already resolved. */
export interface ProjectFile extends ProjectPart {
  readonly file: ComposeFile
}

/** Describes how a file was reached through `include` entries. */
interface Inclusion {
  /** The chain of files whose `include` entries led to this file. */
  readonly chain: readonly string[]
  /**
   * The index in `files` of the first file that the `include` entry lists. One entry can list
   * several files. A `!reset` tag does not affect the files before this index.
   */
  readonly firstIndex: number
}

export class ProjectFiles {
  /** The files, in the order in which they are merged. */
  readonly files: ProjectFile[] = []
  /** Every Compose file that was read. A file comes after the files that it depends on. */
  readonly sources: ReadSource[] = []

  /** The variables that were taken from env files because the environment did not set them. */
  readonly found: FoundVariables = new Map()
  readonly #io: CliIo
  readonly #isInterpolating: boolean
  #filesRead = 0
  /** The includes that were already processed. Two files may include the same file. */
  readonly #included = new Set<string>()
  /** The files that `extends` refers to, cached by path. */
  readonly #extended = new Map<string, Source>()

  /** The files that the caller has already parsed, by path. */
  readonly #parsed: ReadonlyMap<string, Source>

  constructor(
    io: CliIo,
    options: { readonly isInterpolating: boolean; readonly sources: ReadonlyMap<string, Source> },
  ) {
    this.#io = io
    this.#isInterpolating = options.isInterpolating
    this.#parsed = options.sources
  }

  /**
   * Reads a file and everything that it includes or extends. All problems of one file are thrown as
   * a single error.
   */
  async add(
    path: string,
    part: ProjectPart,
    { chain, firstIndex }: Inclusion = { chain: [], firstIndex: 0 },
  ): Promise<void> {
    const { directory } = part
    const source = await this.#read(path)
    const isOwn = chain.length === 0

    const { file: all, variables } = this.#interpret(source, source.data, part)
    const { include: _, name, [eachNodeKey]: eachNode, ...rest } = all
    const file: ComposeFile = isOwn
      ? { ...rest, ...defined({ name, [eachNodeKey]: eachNode }) }
      : rest
    if (!isOwn && runsOnEachNode(all)) this.#checkIncludedKey(source)
    const whole = path === '-' ? path : absolutePath(this.#io.directory, path)
    for (const [index, included] of includedFiles(all, directory).entries()) {
      const fail = (message: string): CodedError =>
        combineProblems([formatFinding(source, { place: ['include', index], message })])
      const next = [...chain, whole]
      if (included.paths.some((one) => next.includes(one))) {
        throw fail(`${included.paths.join(', ')} includes itself through ${next.join(', ')}`)
      }
      if (next.length > limits.composeDepthMax) {
        throw fail(`includes are nested more than ${limits.composeDepthMax} levels deep`)
      }
      const key = JSON.stringify(included)
      if (this.#included.has(key)) continue
      this.#included.add(key)
      let { env } = part
      for (const file of included.envFiles) {
        const isNamed = included.hasOwnEnvFiles
        const read = { path: file, isNamed, found: this.found, rules: part.rules, earlier: env }
        env = await withVariables(this.#io, part.env, read)
      }
      const inclusion = { chain: next, firstIndex: this.files.length }
      for (const one of included.paths) {
        await this.add(one, { ...part, directory: included.directory, env }, inclusion).catch(
          (error: unknown) => {
            throw isMissing(error) ? fail(error.message) : error
          },
        )
      }
    }
    const later = { ...part, file: await this.#extend(file, { source, path: whole, part }) }
    const resets = this.#resetsOf(source, file, part.rules)
    this.files.push(...applyResets(this.files.splice(firstIndex), { later, resets }))
    if (part.rules === 'swarm') this.#warnOfIgnoredOverrides(source, file)
    this.sources.push({ source, variables })
  }

  /** Throws unless a main file says whether the project runs on each node. That value then applies. */
  #checkIncludedKey(source: Source): void {
    const place = [eachNodeKey]
    if ([...this.#parsed.values()].some(({ data }) => hasPlace(data, place))) return
    const message = `${eachNodeKey} applies to a whole stack, so an included file cannot set it: set it in the main file, or deploy this file as its own stack`
    throw combineProblems([formatFinding(source, { place, message })])
  }

  /**
   * Warns about overrides that have no effect. A false, 0 or empty value in a later Compose file
   * does not override a value from an earlier file.
   */
  #warnOfIgnoredOverrides(source: Source, file: ComposeFile): void {
    for (const place of emptiedPlaces(source.data, file)) {
      // A later Compose file replaces these settings as a whole instead of merging them. An empty
      // value therefore does take effect here, and needs no warning.
      const isWhole =
        place[0] !== 'services' || /^(networks|ulimits|depends_on)$/.test(`${place[2]}`)
      if (isWhole || hasPlace(file, place)) continue
      if (!this.files.some((earlier) => hasPlace(earlier.file, place))) continue
      const message = `${formatPlace(place)} keeps its earlier value because false, 0 and empty values do not override, as in "docker stack". Write !override before the value.`
      writeWarning(this.#io, formatFinding(source, { place, message }))
    }
  }

  /** Returns the YAML paths of the settings that this Compose file removes from earlier files. */
  #resetsOf(
    { data, resets: tagged }: Source,
    file: ComposeFile,
    rules: StackRules,
  ): readonly DocumentPath[] {
    const resets = rules === 'compose' ? [...tagged, ...clearedPlaces(data, file)] : tagged
    // When Compose files are merged, `docker stack` normally ignores a `false` in a later file.
    // Skep makes an exception for `privileged: false`, which removes the earlier value. The reason
    // is that neither `docker stack` nor Compose would run this service as privileged.
    const privileges = emptiedPlaces(data, file).filter((place) => place[2] === 'privileged')
    // By default, the name of an external object is its key in the Compose file. If `!reset`
    // removes `external`, this default name is removed too. A name that a file sets explicitly is
    // kept.
    const names = resets
      .filter((place) => place[2] === 'external')
      .map((place) => place.with(2, 'name'))
      .filter((place) => !this.sources.some(({ source }) => hasPlace(source.data, place)))
    return [...resets, ...privileges, ...names]
  }

  async #read(path: string): Promise<Source> {
    this.#filesRead += 1
    if (this.#filesRead > limits.composeFilesMax) {
      throw exitError(
        `${path}: a stack can have at most ${limits.composeFilesMax} Compose files`,
        1,
      )
    }
    return this.#parsed.get(path) ?? (await readSource(this.#io, path))
  }

  #interpret(source: Source, data: unknown, { env, rules }: ProjectPart): ReadFile {
    const { isUnquoted } = source
    const whole = readComposeFile(data, this.#isInterpolating ? env : undefined, {
      rules,
      isUnquoted,
    })
    const read = rules === 'compose' ? whole : withoutEmptyValues(whole)
    for (const warning of uniqueFindings(read.warnings)) {
      writeWarning(this.#io, formatFinding(source, warning))
    }
    if (read.problems.length === 0) return read
    throw combineProblems(read.problems.map((problem) => formatFinding(source, problem)))
  }

  async #extend(
    file: ComposeFile,
    at: { readonly source: Source; readonly path: string; readonly part: ProjectPart },
  ): Promise<ComposeFile> {
    const resets = [...at.source.resets, ...emptiedPlaces(at.source.data, file)]
    const steps = extendServices(
      { file, resets },
      { path: at.path, directory: at.part.directory },
      at.part.rules,
    )
    try {
      let step = steps.next()
      const known = new Map<string, ExtendingFile | undefined>()
      while (step.done !== true) {
        const key = JSON.stringify(step.value)
        if (!known.has(key)) known.set(key, await this.#serviceOf(step.value, at.part))
        step = steps.next(known.get(key))
      }
      return step.value
    } catch (error) {
      const place = error instanceof CodedError ? placeOf(error) : undefined
      if (!(error instanceof CodedError) || place === undefined) throw error
      throw combineProblems([formatFinding(at.source, { place, message: error.message })])
    }
  }

  /**
   * Reads a single service from another file. The file's other services are not validated, because
   * they may not be deployable.
   */
  async #serviceOf(
    { path, service }: WantedService,
    part: ProjectPart,
  ): Promise<ExtendingFile | undefined> {
    const source =
      this.#extended.get(path) ??
      (await this.#read(path).catch((error: unknown) => {
        // If the file is missing, the error says that the service is missing, and points to the
        // line of the `extends` key.
        if (!isMissing(error)) throw error
      }))
    if (source === undefined) return undefined
    this.#extended.set(path, source)
    const services = isMapping(source.data) ? source.data['services'] : undefined
    if (!isMapping(services) || !Object.hasOwn(services, service)) return undefined
    const data = { services: { [service]: services[service] } }
    const { file, variables } = this.#interpret(source, data, part)
    this.sources.push({ source, variables })
    const resets = source.resetsBelow(['services', service])
    return { file, resets: [...resets, ...emptiedPlaces(data, file)] }
  }
}

function isMissing(error: unknown): error is CodedError {
  return error instanceof CodedError && error.detail['isMissing'] === true
}
