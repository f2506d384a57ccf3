// Variables of compose files: those of the environment, and behind them those of files. Docker's stacks do not read
// `.env`: what was empty there may have a value here, so people are told which variables came from where.

import { CodedError } from '../../../core/base/error.ts'
import type { ComposeFile } from '../../../core/compose/compose-file.ts'
import { parseDotenv } from '../../../core/compose/dotenv.ts'
import type { Environment } from '../../../core/compose/interpolate.ts'
import { envFilesOf } from '../../../core/compose/resolve.ts'
import type { CliIo } from '../cli-io.ts'
import { exitError } from '../command.ts'
import { readEnvFiles, readTextIfAny } from '../flags/env-file.ts'
import { writeWarning } from '../messages.ts'

/** Set to 1, it leaves out each `.env` that nobody has named, as Compose has it. */
const disablingVariable = 'COMPOSE_DISABLE_ENV_FILE'

/** Names of the variables that were asked for and not in the environment, by the file that gave them. */
export type FoundVariables = Map<string, Set<string>>

/**
 * The variables with those of a file behind them, which are told to `found` when somebody asks for them. A file that
 * must be there is one that somebody has named: he is told what is wrong with it, where `.env` is passed over.
 */
export async function withVariables(
  io: CliIo,
  env: Environment,
  file: {
    readonly path: string
    readonly isNamed: boolean
    readonly found: FoundVariables
    /** `env` with the files before this one, whose variables it may use and replace. */
    readonly earlier?: Environment
  },
): Promise<Environment> {
  const { path, isNamed, found, earlier = env } = file
  if (!isNamed && /^(1|true)$/i.test(env[disablingVariable] ?? '')) return env
  let variables: Readonly<Record<string, string>>
  try {
    const text = await readTextIfAny(io, path)
    if (text === undefined && isNamed) throw exitError('there is no such file', 1)
    variables = text === undefined ? {} : parseDotenv(text, env, { earlier })
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    if (isNamed) throw exitError(`${path}: ${error.message}`, 1)
    writeWarning(io, `${path} is passed over: ${error.message}`)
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
  return behind(env, Object.fromEntries([...before, ...told]))
}

/** The variables with others behind them, which give way to those that are there. */
export function behind(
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

/** One line for each file that has given something. */
export function writeFound(io: CliIo, found: FoundVariables): void {
  for (const [path, names] of found) {
    const what = [...names].sort().join(', ')
    const way = `${disablingVariable}=1 leaves it out`
    writeWarning(
      io,
      `from ${path}, as the environment has no ${what}: docker's stacks do not read that file; ${way}`,
    )
  }
}

/** What the files say that services name for variables and labels, by their keys. */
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

/** Compose takes them off, and a password with quotes is another one. */
function warnOfQuotes(io: CliIo, path: string, lines: readonly string[]): void {
  const quoted = lines.filter((line) => /^[^=]+=(["']).*\1$/.test(line))
  if (quoted.length === 0) return
  const names = quoted.slice(0, 5).map((line) => line.slice(0, line.indexOf('=')))
  if (quoted.length > names.length) names.push('...')
  writeWarning(
    io,
    `${path}: the quotes are part of ${names.join(', ')}, as docker's stacks have it; "env_file: [{path: ...}]" reads the file as Compose does`,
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
