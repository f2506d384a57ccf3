// Turns parsed YAML documents into a single, merged Compose file.
//
//   documents --interpolate--> --read--> --resolve--> --merge--> ComposeFile

import { CodedError } from '../base/error.ts'
import { parseImage } from '../spec/image.ts'
import type { ComposeFile } from './compose-file.ts'
import { checkEachNodeKey } from './each-node.ts'
import { composeFile, versionNewest } from './format.ts'
import { type Environment, type Interpolation, interpolate } from './interpolate.ts'
import { mergeFiles } from './merge.ts'
import { type DocumentPath, type Finding, formatPlace, noFindings } from './place.ts'
import { Cursor } from './reader.ts'
import type { StackRules } from './rules.ts'
import { findLiteralTemplates } from './service/literal-braces.ts'
import { withPortChoices } from './service/ports.ts'
import { convertUnquotedValues } from './service/unquoted-values.ts'
import { withInheritedVolumes } from './service/volumes-from.ts'

/**
 * A parsed file, with the problems and warnings that were found in it. The file must not be used if
 * there are problems.
 */
export interface ReadFile {
  readonly file: ComposeFile
  readonly problems: readonly Finding[]
  readonly warnings: readonly Finding[]
  /**
   * For each path, a note about the variables that are used there. The note is appended to messages
   * about that path.
   */
  readonly variables: ReadonlyMap<string, string>
}

export interface ReadOptions {
  readonly rules: StackRules
  /** Reports whether the value at a path is written without quotes. */
  readonly isUnquoted: (place: DocumentPath) => boolean
}

/** Reads one document. If `env` is undefined, variables are not interpolated. */
export function readComposeFile(
  document: unknown,
  env: Environment | undefined,
  options: ReadOptions = { rules: 'swarm', isUnquoted: () => false },
): ReadFile {
  const read = readWith(document, env, { ...options, rulesAt: () => options.rules })
  if (options.rules === 'compose') {
    const templates = read.problems.length === 0 ? findLiteralTemplates(read.file) : []
    return { ...read, warnings: [...read.warnings, ...templates] }
  }
  // A value that is invalid after Swarm's interpolation, such as `image: ${A:-${B}}`, has only
  // Compose's meaning.
  const images = Object.entries(read.file.services)
    .filter(([, { image }]) => image !== undefined && parseImage(image) === undefined)
    .map(([name]) => ['services', name, 'image'])
  const places = [...read.problems.map(({ place }) => place), ...images].map(formatPlace)
  const invalid = new Set(places.filter((place) => read.variables.has(place)))
  if (invalid.size === 0) return read
  const rulesAt = (place: DocumentPath) => (invalid.has(formatPlace(place)) ? 'compose' : 'swarm')
  return readWith(document, env, { ...options, rulesAt })
}

function readWith(
  document: unknown,
  env: Environment | undefined,
  options: ReadOptions & Pick<Interpolation, 'rulesAt'>,
): ReadFile {
  const findings = noFindings()
  const { rulesAt } = options
  const converted = convertUnquotedValues(document, options, findings)
  const replaced =
    env === undefined ? converted : interpolate(converted, { env, rulesAt }, findings)
  const chosen = options.rules === 'compose' ? withPortChoices(replaced) : replaced
  const top = new Cursor([], findings)
  checkEachNodeKey(chosen, top)
  const read = composeFile(chosen, top) ?? {}
  // The cast is safe because the reader has checked each field, and callers discard a file that has
  // problems.
  const file = { version: versionNewest, services: {}, ...read } as ComposeFile
  return { file, ...findings }
}

/**
 * Merges resolved files in command-line order, and puts the fields of the result in canonical
 * order. With `selected`, only these services need a valid `volumes_from`.
 */
export function mergeResolved(
  files: readonly [ComposeFile, ...ComposeFile[]],
  selected?: ReadonlySet<string>,
): ComposeFile {
  const { file, problems } = readComposeFile(mergeFiles(files), undefined)
  const [problem] = problems
  if (problem === undefined) return withInheritedVolumes(file, selected)
  throw new CodedError('invalid-argument', problem.message, { detail: { place: problem.place } })
}
