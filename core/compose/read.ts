// Turns parsed YAML documents into a single, merged Compose file.
//
//   documents --interpolate--> --read--> --resolve--> --merge--> ComposeFile

import { CodedError } from '../base/error.ts'
import type { ComposeFile } from './compose-file.ts'
import { composeFile, versionNewest } from './format.ts'
import { type Environment, interpolate } from './interpolate.ts'
import { mergeFiles } from './merge.ts'
import { type Finding, noFindings } from './place.ts'
import { Cursor } from './reader.ts'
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

/** Reads one document. If `env` is undefined, variables are not interpolated. */
export function readComposeFile(document: unknown, env: Environment | undefined): ReadFile {
  const findings = noFindings()
  const replaced = env === undefined ? document : interpolate(document, env, findings)
  const read = composeFile(replaced, new Cursor([], findings)) ?? {}
  // The cast is safe because the reader has checked each field, and callers discard a file that has
  // problems.
  const file = { version: versionNewest, services: {}, ...read } as ComposeFile
  return { file, ...findings }
}

/**
 * Merges resolved files in command-line order, and puts the fields of the result in canonical
 * order.
 */
export function mergeResolved(files: readonly [ComposeFile, ...ComposeFile[]]): ComposeFile {
  const { file, problems } = readComposeFile(mergeFiles(files), undefined)
  const [problem] = problems
  if (problem === undefined) return withInheritedVolumes(file)
  throw new CodedError('invalid-argument', problem.message, { detail: { place: problem.place } })
}
