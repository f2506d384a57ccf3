// Completes the names on a command line from the Compose project in the current directory: a missing
// stack name, and "web" for the service "shop_web".
//
// Projects in different directories can have the same name. If the stack of that name comes from
// elsewhere and has other services, a command that changes something is refused, and any other command warns.
// A removed stack counts for as long as its data exists.

import { hostname } from 'node:os'
import { CodedError } from '../../../core/base/error.ts'
import { record } from '../../../core/base/loose-json.ts'
import { shellWord } from '../../../core/base/shell-word.ts'
import { checkoutDifference } from '../../../core/compose/checkouts.ts'
import { namespaceLabel } from '../../../core/compose/stack-json.ts'
import { splitSlot } from '../../../core/object/name-meaning.ts'
import { isOneOff } from '../../../core/object/one-off.ts'
import { imageLabel } from '../../../core/object/stack.ts'
import { scopedName } from '../../../core/object/stack-names.ts'
import { formatCheckout } from '../../../core/object/stack-revision.ts'
import type { HistoryJson } from '../../../core/stack/history-json.ts'
import type { ServiceJson } from '../api-json.ts'
import { type CommandContext, exitError, unlessFailing } from '../command.ts'
import { flagValues } from '../flags/flags.ts'
import { withoutMessages, writeLine, writeWarning } from '../messages.ts'
import { findProject, type Project } from './find-project.ts'
import type { LoadedFiles } from './resolve/compose-files.ts'
import type { DeployedRules } from './resolve/stack-rules.ts'
import { readLeftStack, stackPath } from './stack-list.ts'

export interface NameUse {
  /** True if the command can stop, change or delete something. */
  readonly isChange: boolean
  /** The arguments that can follow the stack's name. With them, the name is optional too. */
  readonly rest?: 'services' | 'revision'
}

/** Returns the command's arguments with a stack's name in the first place. */
export async function withStackName(
  context: CommandContext,
  use: NameUse,
): Promise<readonly string[]> {
  const { args, flags, path } = context
  if (flags.isSet('project-name')) return [flags.text('project-name'), ...args]
  const [first] = args
  if (first !== undefined && use.rest === undefined) return args
  if (first !== undefined && use.rest === 'revision' && !/^\d+$/.test(first)) return args
  const project = await (first === undefined ? requireProject(context) : projectIfAny(context))
  if (project === undefined || first === project.stack) return args
  const services = await context.api.get<readonly ServiceJson[]>('/services')
  const { stack } = project
  if (first !== undefined) {
    const isStack = namesIn(services, first).length > 0
    const isService = fullName(stack, first, namesIn(services, stack)) !== undefined
    if (use.rest === 'services' ? !isService : isStack) return args
    if (isStack) {
      throw exitError(
        `${first} is both a stack and a service of stack ${stack}: run "${path} -p ${shellWord(first)}" for the stack, or "${path} -p ${shellWord(stack)} ${shellWord(first)}" for the service`,
        1,
      )
    }
  }
  const example = [path, stack, ...args].map((word, at) => (at === 0 ? word : shellWord(word)))
  await checkOrigin(context, project, { ...use, services, example: example.join(' ') })
  return [stack, ...args]
}

/** What the project in the current directory contributes to tasks/resolve-name.ts. */
export interface ProjectNames {
  /** All services of the cluster, or undefined if this node cannot list them. */
  readonly services: readonly ServiceJson[] | undefined
  /** Returns the full form of NAME or NAME.SLOT, if NAME is short for a service of the stack. */
  readonly expand: (name: string) => string | undefined
  /** Works like `expand` for the services in the project's files, which need not be deployed. */
  readonly declared: (name: string) => string | undefined
  /** Calls `checkOrigin` for a short name that has been replaced with `example`. */
  readonly checkOrigin: (example: string, use: NameUse) => Promise<void>
}

export async function readProjectNames(context: CommandContext): Promise<ProjectNames | undefined> {
  const project = await projectIfAny(context)
  if (project === undefined) return undefined
  const { stack, sources } = project
  // The command itself reports that the cluster is unreachable.
  const services = await unlessFailing(context.api.get<readonly ServiceJson[]>('/services'))
  const deployed = namesIn(services ?? [], stack)
  // No other stack has chosen these names, so they are never taken for short names.
  const fullNames = [...deployed, ...namesIn(services ?? [], undefined)]
  // A project that was deployed under another name is still found by its own container names.
  const isElsewhere = services !== undefined && deployed.length === 0
  const written = servicesInFiles(sources).flatMap(([key, service]) =>
    isElsewhere && record(service)['container_name'] === key ? [] : scopedName(stack, key),
  )
  const expand = (name: string, among: readonly string[]): string | undefined => {
    // A key of a Compose file may contain dots, but the name of a service may not.
    const keys = [name, name.replace(/\.\d+$/, ''), splitSlot(name).service]
    if (keys.some((key) => fullNames.includes(key))) return undefined
    const key = keys.find((each) => among.includes(scopedName(stack, each)))
    return key === undefined ? undefined : `${scopedName(stack, key)}${name.slice(key.length)}`
  }
  return {
    services,
    expand: (name) => expand(name, deployed),
    declared: (name) => expand(name, written),
    checkOrigin: (example, use) =>
      checkOrigin(context, project, { ...use, services: services ?? [], example }),
  }
}

function servicesInFiles(sources: Project['sources']): readonly (readonly [string, unknown])[] {
  return [...sources.values()].flatMap(({ data }) =>
    Object.entries(record(record(data)['services'])),
  )
}

/** Returns the one of `names` that a full name or a key of the stack's Compose file stands for. */
export function fullName(
  stack: string,
  name: string,
  names: readonly string[],
): string | undefined {
  return [name, scopedName(stack, name)].find((each) => names.includes(each))
}

/** Returns the project that --compose-file names, or else that of the current directory. */
export async function requireProject(context: CommandContext): Promise<Project> {
  try {
    return await readProject(context)
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    throw exitError(`no stack name given, and the project could not be read: ${error.message}`, 1)
  }
}

/** Works like `requireProject`, but a missing or broken project must not hinder the command. */
export function projectIfAny(context: CommandContext): Promise<Project | undefined> {
  return unlessFailing(readProject(context))
}

function readProject(context: CommandContext): Promise<Project> {
  return findProject(forProject(context))
}

/** Loads all files of the project, for a command that is not about those files. */
export async function loadProject(context: CommandContext): Promise<LoadedFiles> {
  const { loadFiles } = await import('./resolve/compose-files.ts')
  return loadFiles(forProject(context), { isInterpolating: true, isForCluster: true })
}

/** Returns a silent context. The other flags are left out, because --env-file has another meaning for `exec`. */
export function forProject(context: CommandContext): CommandContext {
  const names = ['compose-file'].filter((name) => context.flags.isSet(name))
  const flags = flagValues([], new Map(names.map((name) => [name, context.flags.all(name)])))
  return { ...context, io: withoutMessages(context.io), args: [], flags }
}

/**
 * Throws or warns if the project's name has led to the stack of another project. `example` shows how
 * to name that stack explicitly.
 */
export async function checkOrigin(
  context: CommandContext,
  project: Checkout,
  use: NameUse & { readonly services: readonly ServiceJson[]; readonly example: string },
): Promise<void> {
  const { stack, directory } = project
  const found = await compareCheckout(context, project, use.services)
  if (found.type === 'assumed' && use.isChange)
    writeLine(context.io.stderr, `Using stack ${stack}, named by the project in ${directory}`)
  if (found.type !== 'other') return
  if (!use.isChange) return writeWarning(context.io, `Stack ${found.doubt}.`)
  throw exitError(
    `stack ${found.doubt}, so it may belong to another project and nothing was changed. If you mean that stack, give its name, as in "${use.example}"`,
    1,
  )
}

/** A deployment only warns, because a colleague's checkout may have added or removed a service. */
export async function warnOfOtherProject(
  context: CommandContext,
  project: Checkout & { readonly deployed: DeployedRules },
  services: readonly ServiceJson[],
): Promise<void> {
  if ((await context.io.localFiles()).isRepository) return
  const { leftOrigin } = project.deployed
  if (
    leftOrigin &&
    leftOrigin !== formatCheckout({ machine: hostname(), directory: project.directory })
  )
    writeWarning(
      context.io,
      `Stack ${project.stack} was last deployed from ${leftOrigin}, and its data still exists. A deployment from here uses its named volumes, but not the data in that directory. If this is another project, choose another name with "agent stack deploy NAME".`,
    )
  if (namesIn(services, project.stack).length === 0) return
  const found = await compareCheckout(context, project, services)
  if (found.type !== 'other') return
  writeWarning(
    context.io,
    `Stack ${found.doubt}. If it belongs to another project, this deployment replaces that project's services: undo it with "agent stack rollback ${project.stack}", and choose another name with "agent stack deploy NAME".`,
  )
}

type Checkout = Pick<Project, 'stack' | 'directory' | 'sources'>

/** `assumed` means that the stack has no recorded origin, and shares a service with the project. */
async function compareCheckout(
  context: CommandContext,
  { stack, directory, sources }: Checkout,
  services: readonly ServiceJson[],
): Promise<
  { readonly type: 'same' | 'assumed' } | { readonly type: 'other'; readonly doubt: string }
> {
  const deployed = namesIn(services, stack)
  const left =
    deployed.length === 0
      ? ((await unlessFailing(readLeftStack(context.api, stack))) ?? {})
      : undefined
  if (left !== undefined && !left.Origin) return { type: 'same' }
  const origin = left?.Origin ?? (await readOrigin(context, stack))
  if (origin === formatCheckout({ machine: hostname(), directory })) return { type: 'same' }
  if (origin === undefined) {
    const keys = servicesInFiles(sources).map(([key]) => key)
    return keys.length === 0 || keys.some((key) => fullName(stack, key, deployed))
      ? { type: 'assumed' }
      : { type: 'other', doubt: `${stack} has none of the services of the project in ${directory}` }
  }
  const running = services.flatMap(({ Spec: { Name = '', Labels = {} } = {} }) =>
    Labels[namespaceLabel] === stack && !isOneOff(Labels)
      ? [[Name, Labels[imageLabel] ?? ''] as const]
      : [],
  )
  const documents = [...sources.values()].map(({ data }) => data)
  const hasIncludes = documents.some((each) => record(each)['include'] !== undefined)
  const whole = hasIncludes ? await unlessFailing(loadProject(context)) : undefined
  const idle = {
    services: Object.fromEntries(whole?.leftOut.map((key) => [key, { profiles: [] }]) ?? []),
  }
  const difference = checkoutDifference(
    stack,
    whole ? [whole.written, idle] : documents,
    new Map(left ? Object.entries(left.Services ?? {}) : running),
  )
  if (difference === undefined) return { type: 'same' }
  return {
    type: 'other',
    doubt: `${stack} ${left ? 'still has data, and ' : ''}was deployed from ${origin}, and not from ${directory} on this machine, and ${difference}`,
  }
}

async function readOrigin({ api }: CommandContext, stack: string): Promise<string | undefined> {
  const { Revisions = [], Current } =
    (await unlessFailing(api.get<HistoryJson>(stackPath(stack, 'history')))) ?? {}
  const known = Revisions.filter(({ Origin }) => Origin !== 'found running')
  // A rollback makes an earlier revision the current one.
  return (known.find((each) => each.Revision === Current) ?? known.at(-1))?.Origin
}

/**
 * Throws if a build under a guessed name would supply the code of another project's stack. Built images
 * are named after the stack, so the deployment could not notice the difference.
 */
export async function checkBuildOrigin(context: CommandContext, project: Checkout): Promise<void> {
  if (context.args.length > 0) return
  const services = await context.api.get<readonly ServiceJson[]>('/services')
  const example = `${context.path} -p ${shellWord(project.stack)}`
  await checkOrigin(context, project, { isChange: true, services, example })
}

/** Warns if the name of a stack without services is a service of the project's stack, as in `up web`. */
export async function warnOfServiceName(context: CommandContext, name: string): Promise<void> {
  const { stack } = (await projectIfAny(context)) ?? {}
  if (stack === undefined || stack === name) return
  const services = (await unlessFailing(context.api.get<readonly ServiceJson[]>('/services'))) ?? []
  if (namesIn(services, name).length > 0) return
  if (fullName(stack, name, namesIn(services, stack)) === undefined) return
  writeWarning(
    context.io,
    `${name} is a service of stack ${stack}, but this command takes it as the name of another stack. To act on stack ${stack}, omit the name.`,
  )
}

function namesIn(services: readonly ServiceJson[], stack: string | undefined): readonly string[] {
  return services.flatMap(({ Spec }) =>
    Spec?.Labels?.[namespaceLabel] === stack ? (Spec?.Name ?? []) : [],
  )
}
