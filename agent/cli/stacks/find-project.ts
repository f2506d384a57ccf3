// Finds the Compose files, the variables and the name of a project, in the same order as Compose:
//
//   files       --compose-file, COMPOSE_FILE, or compose.yaml and its override file in the current
//               directory or the nearest parent directory that has one
//   variables   the environment, then --env-file, COMPOSE_ENV_FILES or .env
//   name        the argument, COMPOSE_PROJECT_NAME, the key `name`, or the project directory's name

import { CodedError } from '../../../core/base/error.ts'
import { type Environment, interpolateText } from '../../../core/compose/interpolate.ts'
import { isMapping } from '../../../core/compose/reader.ts'
import { absolutePath } from '../../../core/compose/resolve.ts'
import type { StackRules } from '../../../core/compose/rules.ts'
import { normalizeProjectName } from '../../../core/compose/stack-json.ts'
import { windowsRootOf } from '../../../core/compose/windows-paths.ts'
import type { CliIo } from '../cli-io.ts'
import { type CommandContext, exitError } from '../command.ts'
import { parseCsv } from '../flags/csv.ts'
import { writeWarning } from '../messages.ts'
import { type FoundVariables, withFallbacks, withVariables } from './resolve/project-variables.ts'
import type { Source } from './resolve/source-file.ts'

export interface Project {
  /** The files to merge, in order. */
  readonly paths: readonly string[]
  /** The parsed files, by path. */
  readonly sources: ReadonlyMap<string, Source>
  /** Whether the files were found without --compose-file. */
  readonly isDiscovered: boolean
  readonly directory: string
  /** Returns the variables of the project. The rules decide how `.env` is read. */
  readonly readVariables: (rules: StackRules) => Promise<Environment>
  /** The variables that were taken from a `.env` file which the user did not name. */
  readonly found: FoundVariables
  /** The name of the stack. It is an empty string if no source gives a name. */
  readonly stack: string
}

/** Compose's file names, in its order of preference. */
const baseNames = ['compose.yaml', 'compose.yml', 'docker-compose.yml', 'docker-compose.yaml']
const overrideNames = [
  ...['compose.override.yml', 'compose.override.yaml'],
  ...['docker-compose.override.yml', 'docker-compose.override.yaml'],
]

export async function findProject({ args, flags, io }: CommandContext): Promise<Project> {
  const named = flags.all('compose-file').flatMap(parseCsv)
  const isDiscovered = !flags.isSet('compose-file')
  const envFiles = flags.isSet('env-file')
    ? flags.all('env-file')
    : (io.env['COMPOSE_ENV_FILES'] ?? '').split(',').filter((path) => path !== '')
  const found: FoundVariables = new Map()
  const dotenvPaths: string[] = []
  // The rules are not known yet, so this first reading only serves to find the files and the name.
  const withDotenv = async (env: Environment, directory: string): Promise<Environment> => {
    if (envFiles.length > 0) return env
    const path = absolutePath(directory, '.env')
    dotenvPaths.push(path)
    return await withVariables(io, env, {
      path,
      isNamed: false,
      found,
      rules: 'swarm',
      isQuiet: true,
    })
  }
  const [given] = args
  const outside = withFallbacks(io.env, given === undefined ? {} : { [nameVariable]: () => given })
  let env = outside
  for (const path of envFiles) {
    env = await withVariables(io, outside, {
      path,
      isNamed: true,
      found,
      rules: 'compose',
      earlier: env,
    })
  }
  const withoutDotenv = env
  // The .env file of the current directory can set COMPOSE_FILE, and thereby the project directory.
  if (isDiscovered) env = await withDotenv(env, io.directory)
  const paths = isDiscovered ? (listedFiles(io, env) ?? (await searchFiles(io))) : named
  const [first] = paths
  if (first === undefined) throw exitError('Specify a Compose file (with --compose-file)', 1)
  const directory = first === '-' ? io.directory : absolutePath(io.directory, `${first}/..`)
  if (!isDiscovered || directory !== io.directory) env = await withDotenv(env, directory)
  // Commands look for a project in any directory, and need the YAML parser only if there is one.
  const { readSource } = await import('./resolve/source-file.ts')
  const sources = new Map<string, Source>()
  for (const path of new Set(paths)) sources.set(path, await readSource(io, path))
  const stack = given ?? projectName(io, { sources, env, directory, isDiscovered })
  // For compatibility with `docker stack`, the environment takes precedence if a file is named.
  const own =
    stack === '' ? {} : { [nameVariable]: (!isDiscovered && io.env[nameVariable]) || stack }
  const readVariables = async (rules: StackRules): Promise<Environment> => {
    let all = withoutDotenv
    for (const path of dotenvPaths) {
      all = await withVariables(io, all, { path, isNamed: false, found, rules })
    }
    const getters = Object.keys(all).map((name) => [name, () => all[name]])
    return withFallbacks(own, Object.fromEntries(getters))
  }
  return { paths, sources, isDiscovered, directory, readVariables, found, stack }
}

function listedFiles(io: CliIo, env: Environment): readonly string[] | undefined {
  const list = env['COMPOSE_FILE'] ?? ''
  const separator = windowsRootOf(io.directory) === '' ? ':' : ';'
  const paths = list.split(env['COMPOSE_PATH_SEPARATOR'] || separator).filter((path) => path !== '')
  return paths.length === 0 ? undefined : paths
}

async function searchFiles(io: CliIo): Promise<readonly string[]> {
  for (let directory = io.directory; ; directory = absolutePath(directory, '..')) {
    const base = await firstFile(io, directory, baseNames)
    if (base.length > 0) return [...base, ...(await firstFile(io, directory, overrideNames))]
    if (directory === absolutePath(directory, '..')) break
  }
  throw exitError(
    `no Compose file found: neither ${io.directory} nor a parent directory contains one of ${baseNames.join(', ')}; specify a file with --compose-file`,
    1,
  )
}

/** Returns the path of the first of these files that exists, or an empty list. */
async function firstFile(
  io: CliIo,
  directory: string,
  names: readonly string[],
): Promise<readonly string[]> {
  const paths: string[] = []
  for (const name of names) {
    const path = directory === io.directory ? name : absolutePath(directory, name)
    try {
      await io.readFile(path, 1)
      paths.push(path)
    } catch (error) {
      if (!(error instanceof CodedError) || error.detail['isMissing'] !== true) throw error
    }
  }
  if (paths.length > 1)
    writeWarning(io, `Using ${paths[0]} and ignoring ${paths.slice(1).join(', ')}.`)
  return paths.slice(0, 1)
}

const nameVariable = 'COMPOSE_PROJECT_NAME'

function projectName(
  io: CliIo,
  project: Pick<Project, 'sources' | 'directory' | 'isDiscovered'> & { readonly env: Environment },
): string {
  const { sources, env, directory, isDiscovered } = project
  const names = [...sources.values()].map((source) => writtenName(source, env, isDiscovered))
  const written = names.findLast((name) => name !== '') ?? ''
  const variable = env[nameVariable] ?? ''
  // Earlier versions deployed such a file under its `name`. Another name would start a second stack.
  if (!isDiscovered && written !== '') {
    if (variable !== '' && variable !== written) {
      const remedy = `Pass ${variable} as the stack name to use that name.`
      writeWarning(io, `The name ${written} in the file overrides ${nameVariable}. ${remedy}`)
    }
    return written
  }
  if (variable !== normalizeProjectName(variable)) {
    throw exitError(
      `invalid ${nameVariable} ${JSON.stringify(variable)}: use only lower-case letters, digits, "-" and "_", and start with a letter or digit`,
      1,
    )
  }
  return (
    variable ||
    normalizeProjectName(written) ||
    normalizeProjectName(directory.slice(directory.lastIndexOf('/')))
  )
}

/** Returns the `name` of a file. An invalid name is reported later, with the file's other problems. */
function writtenName({ data }: Source, env: Environment, isDiscovered: boolean): string {
  const name = isMapping(data) ? data['name'] : undefined
  try {
    if (typeof name !== 'string') return ''
    // A named file keeps the name that earlier versions gave it, unless that name was invalid.
    const { value } = interpolateText(name, env, isDiscovered ? 'compose' : 'swarm')
    return /[${}]/.test(value) ? interpolateText(name, env, 'compose').value : value
  } catch {
    return ''
  }
}
