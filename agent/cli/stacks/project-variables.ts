// Provides the variables for Compose files. The environment takes precedence over env files. Skep
// reads `.env` but `docker stack` does not, so a variable that was empty with Docker may have a
// value with Skep. To make that visible, a warning lists the variables that came from each env
// file.

import { CodedError } from '../../../core/base/error.ts'
import type { ComposeFile } from '../../../core/compose/compose-file.ts'
import { parseDotenv } from '../../../core/compose/dotenv.ts'
import type { Environment } from '../../../core/compose/interpolate.ts'
import { envFilesOf } from '../../../core/compose/resolve.ts'
import type { CliIo } from '../cli-io.ts'
import { exitError } from '../command.ts'
import { readEnvFiles, readTextIfAny } from '../flags/env-file.ts'
import { writeWarning } from '../messages.ts'

/**
 * As in Compose, setting this variable to 1 disables every `.env` file that is not named
 * explicitly.
 */
const disablingVariable = 'COMPOSE_DISABLE_ENV_FILE'

/** Maps the path of an env file to the names of the variables that were taken from it. */
export type FoundVariables = Map<string, Set<string>>

/**
 * Returns `env` extended with the variables of an env file. A variable from the file is used only
 * if `env` lacks it, and each such use is recorded in `found`. If the user specified the file
 * (`isNamed`), a missing or invalid file is an error. If the default `.env` file is invalid, only a
 * warning is printed.
 */
export async function withVariables(
  io: CliIo,
  env: Environment,
  file: {
    readonly path: string
    readonly isNamed: boolean
    readonly found: FoundVariables
    /**
     * The variables of `env` and of the env files that were read earlier. The current env file can
     * refer to these variables and can override them.
     */
    readonly earlier?: Environment
  },
): Promise<Environment> {
  const { path, isNamed, found, earlier = env } = file
  if (!isNamed && /^(1|true)$/i.test(env[disablingVariable] ?? '')) return env
  let variables: Readonly<Record<string, string>>
  try {
    const text = await readTextIfAny(io, path)
    if (text === undefined && isNamed) throw exitError('no such file', 1)
    variables = text === undefined ? {} : parseDotenv(text, env, { earlier })
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    if (isNamed) throw exitError(`${path}: ${error.message}`, 1)
    writeWarning(io, `Ignoring ${path}: ${error.message}`)
    return env
  }
  const told = Object.entries(variables).map(([name, value]) => {
    const get = (): string => {
      found.set(path, (found.get(path) ?? new Set()).add(name))
      return value
    }
    return [name, get] as const
  })
  const before = Object.keys(earlier).map((name) => [name, () => earlier[name]] as const)
  return withFallbacks(env, Object.fromEntries([...before, ...told]))
}

/**
 * Returns `env` with fallback values for the variables that `env` does not define. Each fallback is
 * computed only when its variable is read.
 */
export function withFallbacks(
  env: Environment,
  others: Readonly<Record<string, () => string | undefined>>,
): Environment {
  const all: Environment = Object.defineProperties(
    Object.create(null),
    Object.getOwnPropertyDescriptors(env),
  )
  for (const [name, get] of Object.entries(others)) {
    if (Object.hasOwn(all, name)) continue
    Object.defineProperty(all, name, { get, enumerable: true, configurable: true })
  }
  return all
}

/** Prints one warning for each env file that supplied a variable. */
export function warnOfFileVariables(io: CliIo, found: FoundVariables): void {
  for (const [path, names] of found) {
    const what = [...names].sort().join(', ')
    const way = `Set ${disablingVariable}=1 to ignore it.`
    writeWarning(io, `Using ${what} from ${path}. "docker stack" does not read this file. ${way}`)
  }
}

/**
 * Reads the `env_file` and `label_file` files of all services. Returns the `NAME=value` lines of
 * each file, under the key that `envFilesOf` assigns to the file.
 */
export async function readServiceVariables(
  io: CliIo,
  file: ComposeFile,
  { env, directory }: { readonly env: Environment; readonly directory: string },
): Promise<ReadonlyMap<string, readonly string[]>> {
  const all = new Map<string, readonly string[]>()
  for (const { key, path, syntax, isRequired } of envFilesOf(file, directory)) {
    if (syntax === 'dotenv' || !isRequired) {
      const text = await readTextIfAny(io, path)
      if (text === undefined && !isRequired) continue
      if (text !== undefined && syntax === 'dotenv') {
        all.set(key, variablesOf(text, { path, env }))
        continue
      }
    }
    const lines = await readEnvFiles(io, [path])
    all.set(key, lines)
    if (syntax === 'lines') warnOfQuotes(io, path, lines)
  }
  return all
}

/**
 * Warns about quoted values in an env file. Compose strips the quotes, but `docker stack` keeps
 * them as part of the value. A quoted password, for example, would differ between the two.
 */
function warnOfQuotes(io: CliIo, path: string, lines: readonly string[]): void {
  const quoted = lines.filter((line) => /^[^=]+=(["']).*\1$/.test(line))
  if (quoted.length === 0) return
  const names = quoted.slice(0, 5).map((line) => line.slice(0, line.indexOf('=')))
  if (quoted.length > names.length) names.push('...')
  writeWarning(
    io,
    `${path}: The quotes are kept as part of the value of ${names.join(', ')}, as in "docker stack". Use "env_file: [{path: ...}]" to read the file as Compose does.`,
  )
}

function variablesOf(
  text: string,
  { path, env }: { readonly path: string; readonly env: Environment },
): readonly string[] {
  try {
    return Object.entries(parseDotenv(text, env)).map(([name, value]) => `${name}=${value}`)
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    throw exitError(`${path}: ${error.message}`, 1)
  }
}
