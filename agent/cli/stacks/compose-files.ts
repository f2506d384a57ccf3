// Loads the Compose files of a command and implements `stack config`. Line numbers are kept so that
// errors can point to them. The code in core/compose interprets the contents of the files.

import type { CodedError } from '../../../core/base/error.ts'
import type { ComposeFile } from '../../../core/compose/compose-file.ts'
import { ignoredOptions } from '../../../core/compose/ignored.ts'
import { type Environment, escapeVariables } from '../../../core/compose/interpolate.ts'
import type { Finding } from '../../../core/compose/place.ts'
import { applyProfiles } from '../../../core/compose/profiles.ts'
import { mergeResolved } from '../../../core/compose/read.ts'
import { absolutePath, resolveFile } from '../../../core/compose/resolve.ts'
import { stackRules } from '../../../core/compose/rules.ts'
import {
  hasRelabelling,
  type ProjectPaths,
  projectPathsOf,
} from '../../../core/compose/service/bind-uses.ts'
import type { CliIo } from '../cli-io.ts'
import { type CommandContext, exitError } from '../command.ts'
import { parseCsv } from '../flags/csv.ts'
import { writeWarning } from '../messages.ts'
import { ProjectFiles } from './project-files.ts'
import {
  readServiceVariables,
  warnOfFileVariables,
  withFallbacks,
  withVariables,
} from './project-variables.ts'
import { combineProblems, locate, withSourceLine } from './source-file.ts'
import { formatYaml } from './yaml.ts'

/** The merged result of all Compose files of a command. */
export interface LoadedFiles {
  /**
   * The stack name from the command line, or else from the file. It is an empty string if neither
   * gives a name.
   */
  readonly stack: string
  readonly file: ComposeFile
  /**
   * The services that were skipped because their profiles are not enabled. If they are already
   * deployed, they stay unchanged.
   */
  readonly leftOut: readonly string[]
  /**
   * The contents of secrets and configs that come from environment variables, under keys such as
   * "secrets.key". The contents are kept out of `file` so that they are never printed.
   */
  readonly values: ReadonlyMap<string, string>
  readonly projectPaths: ProjectPaths
  /** True if a bind mount has the short option z or Z. */
  readonly hasRelabelling: boolean
  /**
   * Adds the file name and line number to an error that refers to a value in the YAML document,
   * such as `services.web.image`.
   */
  readonly explain: (error: unknown) => unknown
  /**
   * Combines problems into one error, which gives the file name and line number of each problem.
   */
  readonly refuse: (problems: readonly Finding[]) => CodedError
}

/** Runs `stack config`. */
export async function showConfig(context: CommandContext): Promise<undefined> {
  const isPlain = context.flags.isOn('skip-interpolation')
  const loaded = await loadFiles(context, { isInterpolating: !isPlain })
  const { rules: _rules, ...file } = loaded.file
  // `$` is escaped only with --escape-dollars, because scripts written for Docker expect unescaped
  // output. Such scripts either read values from the output or replace each `$` with `$$`
  // themselves.
  const isEscaped = context.flags.isOn('escape-dollars') && !isPlain
  context.io.stdout.write(formatYaml(isEscaped ? escapeVariables(file) : file))
  return undefined
}

/**
 * Loads the files named by --compose-file. Throws a single error that lists all problems in the
 * files.
 */
export async function loadFiles(
  { args, flags, io }: CommandContext,
  options: { readonly isInterpolating: boolean },
): Promise<LoadedFiles> {
  const paths = flags.all('compose-file').flatMap(parseCsv)
  const [first] = paths
  if (first === undefined) throw exitError('Specify a Compose file (with --compose-file)', 1)
  const isStdin = first === '-' && paths.length === 1
  const directory = isStdin ? io.directory : absolutePath(io.directory, `${first}/..`)
  const rules = stackRules.find((name) => name === flags.text('rules')) ?? 'swarm'
  const project = new ProjectFiles(io, options)
  const stackName = (): string | undefined => args[0] ?? project.name
  const named = withFallbacks(io.env, { COMPOSE_PROJECT_NAME: stackName })
  const env = await withVariables(io, named, {
    path: `${directory}/.env`,
    isNamed: false,
    found: project.found,
  })
  for (const path of paths) await project.add(path, { directory, env, rules })
  const explain = (error: unknown): unknown => withSourceLine(error, project.sources)
  try {
    const resolved: ComposeFile[] = []
    const values = new Map<string, string>()
    for (const { file, ...part } of project.files) {
      const envFiles = await readServiceVariables(io, file, part)
      resolved.push(resolveFile(file, { ...part, outside: io.env, envFiles }))
      takeValues(values, file, part.env)
    }
    const [base, ...others] = resolved
    if (base === undefined) throw new Error('no file was read')
    const merged = mergeResolved([base, ...others])
    const listed = (): readonly string[] =>
      (env['COMPOSE_PROFILES'] ?? '').split(',').map((name) => name.trim())
    const asked = flags.isSet('profile') ? flags.all('profile') : listed()
    const { file, leftOut } = applyProfiles(merged, asked)
    warnOfFileVariables(io, project.found)
    warnOfSkippedServices(io, leftOut)
    const refuse = (problems: readonly Finding[]): CodedError =>
      combineProblems(problems.map((problem) => locate(problem, project.sources)))
    const stack = stackName() ?? ''
    return {
      stack,
      file: { ...file, rules },
      leftOut: Object.keys(leftOut),
      values,
      projectPaths: projectPathsOf(project.files, {
        directory,
        home: env['HOME'],
        others: project.sources.map(({ source }) =>
          absolutePath(io.directory, `${source.path}/..`),
        ),
      }),
      hasRelabelling: project.sources.some(({ source }) => hasRelabelling(source.data)),
      explain,
      refuse,
    }
  } catch (error) {
    throw explain(error)
  }
}

/**
 * Records the contents of secrets and configs that come from environment variables. If a later
 * Compose file redefines the secret or config, the recorded contents are discarded, even if the new
 * definition does not use a variable.
 */
function takeValues(values: Map<string, string>, file: ComposeFile, env: Environment): void {
  for (const kind of ['secrets', 'configs'] as const) {
    for (const [key, { environment }] of Object.entries(file[kind] ?? {})) {
      const value = environment === undefined ? undefined : env[environment]
      if (value === undefined) values.delete(`${kind}.${key}`)
      else values.set(`${kind}.${key}`, value)
    }
  }
}

function warnOfSkippedServices(
  io: CliIo,
  leftOut: Readonly<Record<string, readonly string[]>>,
): void {
  const services = Object.entries(leftOut)
  if (services.length === 0) return
  const names = services.map(([name, profiles]) => `${name} (${profiles.join(', ')})`)
  writeWarning(
    io,
    `Skipping services whose profiles are not enabled: ${names.join(', ')}. Use --profile NAME to enable a profile, or --profile '*' to enable all profiles.`,
  )
}

/**
 * Prints a warning about the options that are ignored because they have no meaning in a cluster.
 */
export function writeIgnored(io: CliIo, { file, stack }: LoadedFiles): void {
  const text = ignoredOptions(file, stack)
  if (text !== '') io.stderr.write(text)
}
