// Reads a single Compose file, and formats messages with their file name and line number.

import { CodedError } from '../../../../core/base/error.ts'
import { limits } from '../../../../core/base/limits.ts'
import { decodeTextFile } from '../../../../core/base/text-file.ts'
import { isUnsetNote } from '../../../../core/compose/interpolate.ts'
import {
  type DocumentPath,
  type Finding,
  formatPlace,
  placeOf,
} from '../../../../core/compose/place.ts'
import { isMapping } from '../../../../core/compose/reader.ts'
import type { CliIo } from '../../cli-io.ts'
import { exitError } from '../../command.ts'
import { writeWarning } from '../../messages.ts'
import { parseYaml, type YamlText } from './yaml.ts'

/** The maximum size of a Compose file. Handwritten files are far smaller. */
const fileBytesMax = 4 * 1024 * 1024

/** A parsed Compose file and its path. */
export interface Source extends YamlText {
  readonly path: string
}

/**
 * A Compose file, with notes that say which variables were substituted into each value. The notes
 * are appended to error messages.
 */
export interface ReadSource {
  readonly source: Source
  readonly variables: ReadonlyMap<string, string>
}

export async function readSource(io: CliIo, path: string): Promise<Source> {
  const bytes =
    path === '-'
      ? await io.stdin.readAll(fileBytesMax + 1)
      : await io.readFile(path, fileBytesMax + 1)
  if (bytes.length > fileBytesMax) {
    throw exitError(`${path}: a Compose file must not be larger than ${fileBytesMax} bytes`, 1)
  }
  const shown = path === '-' ? 'stdin' : path
  const text = readText(bytes, shown)
  for (const { line, message } of text.warnings) writeWarning(io, `${shown}:${line}: ${message}`)
  return { path: shown, ...text }
}

function readText(bytes: Uint8Array, path: string): YamlText {
  try {
    const text = parseYaml(decodeTextFile(bytes))
    if (isMapping(text.data)) return text
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    throw exitError(`${path}:${error.detail['line']}: ${error.message}`, 1)
  }
  throw exitError(`${path}:1: top-level object must be a mapping`, 1)
}

/**
 * Removes errors and warnings that repeat the message of an earlier one. For example, many volumes
 * may have the same ignored option.
 */
export function uniqueFindings(findings: readonly Finding[]): readonly Finding[] {
  return [...new Map(findings.toReversed().map((each) => [each.message, each])).values()].reverse()
}

/**
 * Combines problems into one error. If there are too many, the message lists the first problems and
 * says how many were left out.
 */
export function combineProblems(problems: readonly string[]): CodedError {
  const rest = problems.length - limits.problemsMax
  const shown = problems.slice(0, limits.problemsMax)
  return exitError([...shown, ...(rest > 0 ? [`and ${rest} more problems`] : [])].join('\n'), 1)
}

export function formatFinding({ path, lineOf }: Source, { place, message }: Finding): string {
  const line = lineOf(place)
  return `${path}${line === undefined ? '' : `:${line}`}: ${message}`
}

/**
 * Adds the file name and line number to an error that refers to a value in the YAML document. Other
 * errors are returned unchanged.
 */
export function withSourceLine(error: unknown, files: readonly ReadSource[]): unknown {
  const place = error instanceof CodedError ? placeOf(error) : undefined
  if (!(error instanceof CodedError) || place === undefined) return error
  return exitError(locate({ place, message: error.message }, files), 1)
}

/**
 * Formats an error or warning about a value, with the file name and line number of that value. If
 * several Compose files set the value, the last file is named, because it overrides the others.
 */
export function locate({ place, message }: Finding, files: readonly ReadSource[]): string {
  const read = files.findLast(({ source }) => hasPlace(source.data, place)) ?? files.at(-1)
  if (read === undefined) return message
  const note = read.variables.get(formatPlace(place)) ?? ''
  return formatFinding(read.source, { place, message: `${message}${note}` })
}

/** Reports whether a setting, or an item of it, contains a variable that is not set. */
export function hasUnsetVariable(place: DocumentPath, files: readonly ReadSource[]): boolean {
  // A shorter path is that of a whole service or object.
  if (place.length < 3) return false
  const start = formatPlace(place)
  const isInside = (at: string): boolean =>
    at.startsWith(start) && /^($|[.[])/.test(at.slice(start.length))
  return files.some(({ variables }) =>
    [...variables].some(([at, note]) => isInside(at) && isUnsetNote(note)),
  )
}

/** Reports whether the document has a value at the given path. */
export function hasPlace(document: unknown, place: DocumentPath): boolean {
  let value = document
  for (const key of place) {
    if (typeof value !== 'object' || value === null || !Object.hasOwn(value, key)) return false
    value = (value as Readonly<Record<string | number, unknown>>)[key]
  }
  return true
}
