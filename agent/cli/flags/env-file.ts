// Reads the `NAME=value` files of --env-file. Blank lines and lines that start with # are skipped.
// A variable without a value takes its value from the CLI's environment, and is skipped if it is
// not set there.

import { CodedError } from '../../../core/base/error.ts'
import { lookUp } from '../../../core/base/look-up.ts'
import { decodeTextFile } from '../../../core/base/text-file.ts'
import type { CliIo } from '../cli-io.ts'
import { readSmallFile } from '../small-file.ts'
import { invalid } from './invalid.ts'
import { cut } from './key-value.ts'

/**
 * Returns the variables of all files, in order. Throws if a file cannot be read or has an invalid
 * line.
 */
export async function readEnvFiles(
  io: CliIo,
  paths: readonly string[],
): Promise<readonly string[]> {
  const variables: string[] = []
  for (const path of paths) {
    const bytes = await readSmallFile(io, path)
    variables.push(...parseEnvFile(bytes, { path, env: io.env }))
  }
  return variables
}

/**
 * Returns the text of a file, or undefined if the file does not exist. Throws if the file cannot be
 * read.
 */
export async function readTextIfAny(io: CliIo, path: string): Promise<string | undefined> {
  const fail = (what: string): CodedError => invalid(`invalid env file (${path}): ${what}`)
  try {
    return decode(await readSmallFile(io, path), fail)
  } catch (error) {
    if (error instanceof CodedError && error.detail['isMissing'] === true) return undefined
    throw error
  }
}

function parseEnvFile(
  bytes: Uint8Array,
  file: { readonly path: string; readonly env: Readonly<Record<string, string | undefined>> },
): readonly string[] {
  const fail = (what: string): CodedError => invalid(`invalid env file (${file.path}): ${what}`)
  return decode(bytes, fail)
    .split(/\r?\n/)
    .flatMap((raw) => {
      const line = raw.trimStart()
      if (line === '' || line.startsWith('#')) return []
      const { before: name, isCut } = cut(line, '=')
      if (name === '') throw fail(`no variable name on line '${line}'`)
      if (/[ \t]/.test(name)) throw fail(`variable '${name}' contains whitespaces`)
      if (isCut) return [line]
      const value = lookUp(file.env, name)
      return value === undefined ? [] : [`${name}=${value}`]
    })
}

function decode(bytes: Uint8Array, fail: (what: string) => CodedError): string {
  try {
    return decodeTextFile(bytes)
  } catch (error) {
    throw error instanceof CodedError
      ? fail(`line ${error.detail['line']}: ${error.message}`)
      : error
  }
}
