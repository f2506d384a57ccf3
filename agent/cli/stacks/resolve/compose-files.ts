// Loads the Compose files of a command. Line numbers are kept so that errors can point to them.
// The code in core/compose interprets the contents of the files.

import type { CodedError } from '../../../../core/base/error.ts'
import type { ComposeFile } from '../../../../core/compose/compose-file.ts'
import { sharingWarnings } from '../../../../core/compose/each-node-checks.ts'
import { ignoredOptions } from '../../../../core/compose/ignored.ts'
import type { Environment } from '../../../../core/compose/interpolate.ts'
import type { DocumentPath, Finding } from '../../../../core/compose/place.ts'
import { applyProfiles } from '../../../../core/compose/profiles.ts'
import { mergeResolved } from '../../../../core/compose/read.ts'
import { absolutePath, resolveFile } from '../../../../core/compose/resolve.ts'
import {
  narrowFile,
  selectServices,
  withoutOtherEnvFiles,
} from '../../../../core/compose/selection.ts'
import type { NodeCopy } from '../../../../core/compose/service/bind-home.ts'
import { type ProjectPaths, projectPathsOf } from '../../../../core/compose/service/bind-uses.ts'
import { withBuiltImages, withResolvedBuilds } from '../../../../core/compose/service/build.ts'
import {
  atWrittenPlace,
  type MovedLabels,
  withMovedLabels,
} from '../../../../core/compose/service/moved-labels.ts'
import { namespaceWarnings } from '../../../../core/compose/service/namespaces.ts'
import { mergeAsCompose } from '../../../../core/compose/service/overrides.ts'
import { unsentLabelWarnings } from '../../../../core/compose/unsent-labels.ts'
import { isSelected } from '../../../../core/compose/whole-file.ts'
import { scopedName } from '../../../../core/object/stack-names.ts'
import type { CliIo } from '../../cli-io.ts'
import type { CommandContext } from '../../command.ts'
import { writeWarning } from '../../messages.ts'
import { findProject, type Project } from '../find-project.ts'
import { watchSettingsFiles } from './file-checks.ts'
import { type ProjectFile, ProjectFiles } from './project-files.ts'
import { warnOfFileVariables, withServiceVariables } from './project-variables.ts'
import { combineProblems, hasUnsetVariable, locate, withSourceLine } from './source-file.ts'
import { askedRules, type DeployedRules, decideRules, readDeployed } from './stack-rules.ts'
import { withoutNeedlessObjects } from './unused-objects.ts'

/** The merged result of all Compose files of a command. */
export interface LoadedFiles {
  /** The name of the stack. It is an empty string if the project has no name. */
  readonly stack: string
  /** The project directory, against which relative paths are resolved. */
  readonly directory: string
  /** Whether the files were found without --compose-file. */
  readonly isDiscovered: boolean
  /** True if only a setting such as `deploy.labels` has given a new stack Swarm's rules. */
  readonly hasDoubtfulRules: boolean
  readonly deployed: DeployedRules
  readonly file: ComposeFile
  /** The file with Skep's labels where the user has written them. */
  readonly written: ComposeFile
  readonly movedLabels: MovedLabels['moved']
  readonly sources: Project['sources']
  /**
   * The services that --service or a disabled profile leaves out. If they are already
   * deployed, they stay unchanged.
   */
  readonly leftOut: readonly string[]
  /** The paths to which the services of disabled profiles write. */
  readonly idleWrites: readonly string[]
  /**
   * The contents of secrets and configs that come from environment variables, under keys such as
   * "secrets.key". The contents are kept out of `file` so that they are never printed.
   */
  readonly values: ReadonlyMap<string, string>
  readonly projectPaths: ProjectPaths
  /** The paths that a deployment must copy to their nodes. The plan for the bind mounts sets this. */
  readonly copies?: readonly NodeCopy[]
  /** The advice about edited files for a service that the deployment leaves alone, by the service's name. */
  readonly editNotes?: ReadonlyMap<string, string>
  /**
   * Adds the file name and line number to an error that refers to a value in the YAML document,
   * such as `services.web.image`.
   */
  readonly explain: (error: unknown) => unknown
  /**
   * Combines problems into one error, which gives the file name and line number of each problem.
   */
  readonly refuse: (problems: readonly Finding[]) => CodedError
  /** Formats a finding with its file name and line number. */
  readonly locate: (finding: Finding) => string
  readonly hasUnsetVariable: (place: DocumentPath) => boolean
}

/**
 * Loads the files of a command, and prints which rules they follow. Throws a single error that lists
 * all problems in the files. With `isForCluster`, a stack that is already deployed keeps its rules.
 */
export async function loadFiles(
  context: CommandContext,
  options: {
    readonly isInterpolating: boolean
    readonly isForCluster: boolean
    readonly isDeploying?: boolean
  },
): Promise<LoadedFiles> {
  const { flags } = context
  const { io, refuseCiphertext } = watchSettingsFiles(context.io)
  const asked = askedRules(flags)
  const { paths, sources, directory, readVariables, found, stack, isDiscovered } =
    await findProject({ ...context, io })
  const deployed = options.isForCluster ? await readDeployed(context, stack) : {}
  const subject = options.isForCluster && stack !== '' ? `Stack ${stack}` : 'The stack'
  const { rules, isDoubtful = false } = decideRules(io, subject, {
    sources,
    isDiscovered,
    hasFileFlag: flags.isSet('file'),
    asked,
    stored: deployed.stored,
    left: deployed.left,
    isDeploying: options.isDeploying === true,
  })
  const env = await readVariables(rules)
  const project = new ProjectFiles(io, { ...options, sources })
  for (const path of paths) await project.add(path, { directory, env, rules })
  const explain = (error: unknown): unknown => withSourceLine(error, project.sources)
  try {
    const listed = (): readonly string[] =>
      (env['COMPOSE_PROFILES'] ?? '').split(',').map((name) => name.trim())
    const profiles = flags.isSet('profile') ? flags.all('profile') : listed()
    // The selection decides which env files are read, so it needs a merge without them.
    const selected = flags.isSet('service')
      ? selectServices(
          mergeParts(project.files, options, new Set()),
          flags.all('service'),
          profiles,
        )
      : undefined
    const parts = project.files.map((part) =>
      selected ? { ...part, file: withoutOtherEnvFiles(part.file, selected) } : part,
    )
    const merged = mergeParts(
      await withServiceVariables(io, parts, { env, rules }),
      options,
      selected,
    )
    const values = new Map<string, string>()
    for (const part of parts) takeValues(values, part.file, part.env)
    // A file is listed once for each service that is extended from it.
    const distinct = [...new Set(project.sources.map(({ source }) => source))]
    const { file: enabled, leftOut } = applyProfiles(merged, profiles, selected)
    const isPruning = rules === 'compose' && options.isInterpolating
    const pruned = isPruning ? await withoutNeedlessObjects(io, enabled, merged) : enabled
    const whole = options.isInterpolating ? withBuiltImages(pruned, stack) : pruned
    const file = selected ? narrowFile(whole, selected, stack) : whole
    refuseCiphertext(file, values)
    if (rules === 'swarm') warnOfFileVariables(io, new Map([...found, ...project.found]))
    if (selected === undefined) warnOfSkippedServices(io, leftOut)
    const written: ComposeFile = {
      ...file,
      rules,
      ...(rules === 'compose' && deployed.hasEdition !== false && { edition: 2 }),
    }
    const {
      file: converted,
      moved,
      warnings,
      problems,
    } = withMovedLabels(written, {
      stack: stack || 's',
      deployedLabelsOf: (key) => deployed.labels?.get(scopedName(stack, key)) ?? {},
    })
    const place = (finding: Finding): string =>
      locate(atWrittenPlace(finding, moved), project.sources)
    if (options.isInterpolating && problems.length > 0) throw combineProblems(problems.map(place))
    if (options.isInterpolating) for (const each of warnings) writeWarning(io, place(each))
    return {
      stack,
      directory,
      isDiscovered,
      hasDoubtfulRules: isDoubtful,
      deployed,
      file: converted,
      written,
      movedLabels: moved,
      sources,
      leftOut: Object.keys(merged.services).filter((key) => !isSelected(file, key)),
      idleWrites: Object.entries(merged.services)
        .flatMap(([key, { volumes = [] }]) => (isSelected(whole, key) ? [] : volumes))
        .flatMap(({ type, source, read_only }) =>
          type === 'bind' && source && !read_only ? source : [],
        ),
      values,
      projectPaths: projectPathsOf(project.files, {
        directory,
        home: env['HOME'] && absolutePath(directory, env['HOME']),
        others: distinct.map(({ path }) => absolutePath(io.directory, `${path}/..`)),
      }),
      explain,
      refuse: (problems) => combineProblems(problems.map(place)),
      locate: place,
      hasUnsetVariable: (place) => hasUnsetVariable(place, project.sources),
    }
  } catch (error) {
    throw explain(error)
  }
}

function mergeParts(
  parts: readonly ProjectFile[],
  { isInterpolating }: { readonly isInterpolating: boolean },
  selected: ReadonlySet<string> | undefined,
): ComposeFile {
  const isCompose = parts[0]?.rules === 'compose'
  const resolved: ComposeFile[] = []
  for (const part of parts) {
    const file = resolveFile(part.file, part)
    resolved.push(isCompose && isInterpolating ? withResolvedBuilds(file, part, resolved) : file)
  }
  const [base, ...others] = resolved
  if (base === undefined) throw new Error('no file was read')
  return mergeResolved(
    isCompose ? [others.reduce(mergeAsCompose, base)] : [base, ...others],
    selected,
  )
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
export function writeIgnored(io: CliIo, loaded: LoadedFiles): void {
  const { file, stack } = loaded
  for (const warning of [
    ...namespaceWarnings(file),
    ...sharingWarnings(file),
    ...unsentLabelWarnings(file, stack),
  ])
    writeWarning(io, loaded.locate(warning))
  const text = ignoredOptions(file, stack)
  if (text === '') return
  io.stderr.write(text)
  io.onWarning?.(text)
}
