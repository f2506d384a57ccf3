// Provides the variables for Compose files. The environment takes precedence over env files. Skep
// reads `.env` but `docker stack` does not, so a variable that was empty with Docker may have a
// value with Skep. To make that visible, a warning under Swarm's rules lists the variables that
// came from each env file.

import { CodedError } from '../../../../core/base/error.ts'
import { type EnvEntry, parseDotenv } from '../../../../core/compose/dotenv.ts'
import type { Environment } from '../../../../core/compose/interpolate.ts'
import type { StackRules } from '../../../../core/compose/rules.ts'
import {
  envFilePaths,
  type LocatedFile,
  resolveEnvironments,
  unsetWarning,
} from '../../../../core/compose/service/environment.ts'
import type { CliIo } from '../../cli-io.ts'
import { exitError } from '../../command.ts'
import { readTextIfAny } from '../../flags/env-file.ts'
import { writeWarning } from '../../messages.ts'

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
 * (`isNamed`), a missing or invalid file is an error. Under Swarm's rules, an invalid default
 * `.env` file causes only a warning.
 */
export async function withVariables(
  io: CliIo,
  env: Environment,
  file: {
    readonly path: string
    readonly isNamed: boolean
    readonly found: FoundVariables
    readonly rules: StackRules
    /** Suppresses the warning about an invalid file, because the file will be read again. */
    readonly isQuiet?: boolean
    /**
     * The variables of `env` and of the env files that were read earlier. The current env file can
     * refer to these variables and can override them.
     */
    readonly earlier?: Environment
  },
): Promise<Environment> {
  const { path, isNamed, found, rules, earlier = env } = file
  if (!isNamed && /^(1|true)$/i.test(env[disablingVariable] ?? '')) return env
  let variables: Readonly<Record<string, string>>
  const incomplete = new Set<string>()
  const onUnset = ({ name }: EnvEntry): unknown => incomplete.add(name)
  try {
    const text = await readTextIfAny(io, path)
    if (text === undefined && isNamed) throw exitError('no such file', 1)
    variables = text === undefined ? {} : parseDotenv(text, env, { earlier, rules, onUnset })
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    if (isNamed || rules === 'compose') throw exitError(`${path}: ${error.message}`, 1)
    if (file.isQuiet !== true) writeWarning(io, `Ignoring ${path}: ${error.message}`)
    return env
  }
  if (rules === 'compose' && incomplete.size > 0) writeWarning(io, unsetWarning(path, incomplete))
  const told = Object.entries(variables).map(([name, value]) => {
    const get = (): string => {
      if (rules === 'swarm') found.set(path, (found.get(path) ?? new Set()).add(name))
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
 * Reads the `env_file` and `label_file` files of all services, and returns the Compose files with
 * the variables and labels applied. `env` holds the variables of the project.
 */
export async function withServiceVariables<T extends LocatedFile>(
  io: CliIo,
  files: readonly T[],
  { env, rules }: { readonly env: Environment; readonly rules: StackRules },
): Promise<readonly T[]> {
  const texts = new Map<string, string>()
  for (const path of envFilePaths(files)) {
    const text = await readTextIfAny(io, path)
    if (text !== undefined) texts.set(path, text)
  }
  const resolved = resolveEnvironments(files, { rules, env, outside: io.env, texts })
  for (const warning of resolved.warnings) writeWarning(io, warning)
  return resolved.files
}
