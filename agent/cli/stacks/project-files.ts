// All files of a stack: those of the command line, and what they include and extend. Each is read with variables and a
// folder of its own. Core says which ones are needed (core/compose/include.ts, extend.ts); here they are read.

import { CodedError } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import type { ComposeFile } from '../../../core/compose/compose-file.ts'
import {
  type ExtendingFile,
  extendServices,
  type WantedService,
} from '../../../core/compose/extend.ts'
import { includedFiles } from '../../../core/compose/include.ts'
import { type Environment, substitute } from '../../../core/compose/interpolate.ts'
import { type DocumentPath, formatPlace, placeOf } from '../../../core/compose/place.ts'
import { type ReadFile, readComposeFile } from '../../../core/compose/read.ts'
import { isMapping } from '../../../core/compose/reader.ts'
import { applyResets, emptiedPlaces } from '../../../core/compose/reset.ts'
import { absolutePath } from '../../../core/compose/resolve.ts'
import type { CliIo } from '../cli-io.ts'
import { exitError } from '../command.ts'
import { writeWarning } from '../messages.ts'
import { type FoundVariables, withVariables } from './project-variables.ts'
import {
  allWrong,
  formatFinding,
  hasPlace,
  onceEach,
  type ReadSource,
  readSource,
  type Source,
} from './source-file.ts'

/** How files that belong together are read. */
export interface ProjectPart {
  /** Where their paths begin. */
  readonly directory: string
  readonly env: Environment
}

/** One file of the stack, with what it extends. */
export interface ProjectFile extends ProjectPart {
  readonly file: ComposeFile
}

/** How a file came to be read. */
interface Inclusion {
  /** The files whose includes have led here. */
  readonly chain: readonly string[]
  /** Where the files of its include begin: it resets nothing of those before. */
  readonly firstIndex: number
}

export class ProjectFiles {
  /** In the order in which they are merged. */
  readonly files: ProjectFile[] = []
  /** All that were read; a file stands behind those that it needs. */
  readonly sources: ReadSource[] = []
  /** What the last file of the command line that has a name calls the stack. */
  name: string | undefined
  /** Variables that the environment lacked. */
  readonly found: FoundVariables = new Map()
  readonly #io: CliIo
  readonly #isInterpolating: boolean
  #filesRead = 0
  /** What was included already: two files may need the same one. */
  readonly #included = new Set<string>()
  /** Files that others extend, by their paths. */
  readonly #extended = new Map<string, Source>()

  constructor(io: CliIo, { isInterpolating }: { readonly isInterpolating: boolean }) {
    this.#io = io
    this.#isInterpolating = isInterpolating
  }

  /** Reads a file and all that it needs. Throws all that is wrong with one file as one error. */
  async add(
    path: string,
    part: ProjectPart,
    { chain, firstIndex }: Inclusion = { chain: [], firstIndex: 0 },
  ): Promise<void> {
    const { directory } = part
    const source = await this.#read(path)
    const isOwn = chain.length === 0
    if (isOwn) this.name = nameOf(source, part) ?? this.name
    const { file: all, variables } = this.#meaning(source, source.data, part)
    const { include: _, name, ...rest } = all
    const file: ComposeFile = isOwn && name !== undefined ? { ...rest, name } : rest
    const whole = path === '-' ? path : absolutePath(this.#io.directory, path)
    for (const [index, included] of includedFiles(all, directory).entries()) {
      const fail = (message: string): CodedError =>
        allWrong([formatFinding(source, { place: ['include', index], message })])
      const next = [...chain, whole]
      if (included.paths.some((one) => next.includes(one))) {
        throw fail(`${included.paths.join(', ')} includes itself, by way of ${next.join(', ')}`)
      }
      if (next.length > limits.composeDepthMax) {
        throw fail(`files include each other more than ${limits.composeDepthMax} deep`)
      }
      const key = JSON.stringify(included)
      if (this.#included.has(key)) continue
      this.#included.add(key)
      let { env } = part
      for (const file of included.envFiles) {
        const isNamed = included.hasOwnEnvFiles
        const read = { path: file, isNamed, found: this.found, earlier: env }
        env = await withVariables(this.#io, part.env, read)
      }
      const inclusion = { chain: next, firstIndex: this.files.length }
      for (const one of included.paths) {
        await this.add(one, { directory: included.directory, env }, inclusion).catch(
          (error: unknown) => {
            throw isMissing(error) ? fail(error.message) : error
          },
        )
      }
    }
    const later = { ...part, file: await this.#extend(file, { source, path: whole, part }) }
    const resets = this.#resetsOf(source, file)
    this.files.push(...applyResets(this.files.splice(firstIndex), { later, resets }))
    this.#warnOfPassedOver(source, file)
    this.sources.push({ source, variables })
  }

  /** Names what the last file turns off in vain. */
  #warnOfPassedOver(source: Source, file: ComposeFile): void {
    for (const place of emptiedPlaces(source.data, file)) {
      // Each of these is taken whole from the later file.
      const isWhole =
        place[0] !== 'services' || /^(networks|ulimits|depends_on)$/.test(`${place[2]}`)
      if (isWhole || hasPlace(file, place)) continue
      if (!this.files.some((earlier) => hasPlace(earlier.file, place))) continue
      const message = `${formatPlace(place)} keeps its earlier value, as docker's stacks pass over what is false, 0 or empty: write !override before the value`
      writeWarning(this.#io, formatFinding(source, { place, message }))
    }
  }

  /** What a file takes back of earlier ones. */
  #resetsOf({ data, resets }: Source, file: ComposeFile): readonly DocumentPath[] {
    // Docker's stacks pass over a later `false`; but neither they nor Compose would leave the service privileged.
    const privileges = emptiedPlaces(data, file).filter((place) => place[2] === 'privileged')
    // What is external has its key for a name, unless somebody wrote one.
    const names = resets
      .filter((place) => place[2] === 'external')
      .map((place) => place.with(2, 'name'))
      .filter((place) => !this.sources.some(({ source }) => hasPlace(source.data, place)))
    return [...resets, ...privileges, ...names]
  }

  async #read(path: string): Promise<Source> {
    this.#filesRead += 1
    if (this.#filesRead > limits.composeFilesMax) {
      throw exitError(`${path}: a stack has at most ${limits.composeFilesMax} compose files`, 1)
    }
    return await readSource(this.#io, path)
  }

  #meaning(source: Source, data: unknown, { env }: ProjectPart): ReadFile {
    const read = readComposeFile(data, this.#isInterpolating ? env : undefined)
    for (const warning of onceEach(read.warnings)) {
      writeWarning(this.#io, formatFinding(source, warning))
    }
    if (read.problems.length === 0) return read
    throw allWrong(read.problems.map((problem) => formatFinding(source, problem)))
  }

  async #extend(
    file: ComposeFile,
    at: { readonly source: Source; readonly path: string; readonly part: ProjectPart },
  ): Promise<ComposeFile> {
    const resets = [...at.source.resets, ...emptiedPlaces(at.source.data, file)]
    const steps = extendServices({ file, resets }, { path: at.path, directory: at.part.directory })
    try {
      let step = steps.next()
      while (step.done !== true) step = steps.next(await this.#serviceOf(step.value, at.part))
      return step.value
    } catch (error) {
      const place = error instanceof CodedError ? placeOf(error) : undefined
      if (!(error instanceof CodedError) || place === undefined) throw error
      throw allWrong([formatFinding(at.source, { place, message: error.message })])
    }
  }

  /** Only this service counts: the file may have others that nobody can deploy. */
  async #serviceOf(
    { path, service }: WantedService,
    part: ProjectPart,
  ): Promise<ExtendingFile | undefined> {
    const source =
      this.#extended.get(path) ??
      (await this.#read(path).catch((error: unknown) => {
        // There is no such service in it either, which is told with the line that asks for it.
        if (!isMissing(error)) throw error
      }))
    if (source === undefined) return undefined
    this.#extended.set(path, source)
    const services = isMapping(source.data) ? source.data['services'] : undefined
    if (!isMapping(services) || !Object.hasOwn(services, service)) return undefined
    const data = { services: { [service]: services[service] } }
    const { file, variables } = this.#meaning(source, data, part)
    this.sources.push({ source, variables })
    return { file, resets: [...source.resets, ...emptiedPlaces(data, file)] }
  }
}

function isMissing(error: unknown): error is CodedError {
  return error instanceof CodedError && error.detail['isMissing'] === true
}

/** The name is known before other variables, which may ask for it. What is wrong with it is told with the file. */
function nameOf({ data }: Source, { env }: ProjectPart): string | undefined {
  const name = isMapping(data) ? data['name'] : undefined
  try {
    return typeof name === 'string' && name !== '' ? substitute(name, env) : undefined
  } catch {
    return undefined
  }
}
