// Implements the stack commands that need no Compose file: ls, ps and services. A stack
// consists of all objects whose namespace label has the stack's name.

import { hasCode } from '../../../core/base/error.ts'
import { storedRules } from '../../../core/compose/rules.ts'
import { namespaceLabel } from '../../../core/compose/stack-json.ts'
import { isOneOff } from '../../../core/object/one-off.ts'
import { parseServiceSpec } from '../../../core/spec/service-json.ts'
import { isStoppedStack, stoppedLabel } from '../../../core/spec/stopped.ts'
import { type ApiClient, type FilterValues, formatFilters, isUnknownRoute } from '../api.ts'
import type { ServiceJson, TaskJson } from '../api-json.ts'
import { type CommandContext, exitError } from '../command.ts'
import { filtersOf } from '../flags/key-value.ts'
import { warnOfHosts } from '../hosts/service-hosts.ts'
import { writeLine } from '../messages.ts'
import { type ListForm, listFormat, writeList } from '../output/list.ts'
import { compareNatural } from '../output/natural-order.ts'
import { noteDeviations, writeServices } from '../services/service-list.ts'
import { printTasks } from '../tasks/task-list.ts'
import { readFleet, sampledNodesMax, sampleTasks } from './stack-nodes.ts'

const stackForm: ListForm = {
  typeName: '*formatter.stackContext',
  headings: {
    Name: 'NAME',
    Services: 'SERVICES',
    Rules: 'RULES',
    Source: 'SOURCE',
    Nodes: 'NODES',
  },
  table: 'table {{.Name}}\t{{.Services}}',
}

/** Throws if a stack name is empty or consists only of quotes and white space. */
export function checkStackName(name: string): void {
  if (name === '')
    throw exitError(
      'no stack name given: pass the name as an argument, or set "name" in the Compose file',
      1,
    )
  if (name.replace(/[\s"']/g, '') !== '') return
  throw exitError(`invalid stack name: ${JSON.stringify(name)}`, 1)
}

/** Adds a label filter that matches only the objects of the stack. */
export function stackFilter(stack: string, filters: FilterValues = {}): FilterValues {
  return { ...filters, label: [...(filters['label'] ?? []), `${namespaceLabel}=${stack}`] }
}

/** Returns the services of each stack, by stack name. */
export async function servicesByStack(
  api: ApiClient,
): Promise<ReadonlyMap<string, readonly ServiceJson[]>> {
  const services = await api.get<readonly ServiceJson[]>('/services', {
    query: { filters: formatFilters({ label: [namespaceLabel] }) },
  })
  return Map.groupBy(
    services.filter(isMember),
    ({ Spec: spec }) => spec?.Labels?.[namespaceLabel] ?? '',
  )
}

/** Returns the deployed services of the stack, apart from one-off jobs. */
export async function stackServices(
  api: ApiClient,
  stack: string,
): Promise<readonly ServiceJson[]> {
  const query = { filters: formatFilters(stackFilter(stack)) }
  return (await api.get<readonly ServiceJson[]>('/services', { query })).filter(isMember)
}

function isMember({ Spec: spec }: ServiceJson): boolean {
  return !isOneOff(spec?.Labels)
}

export async function servicesByName(
  api: ApiClient,
  stack: string,
): Promise<ReadonlyMap<string, ServiceJson>> {
  return new Map((await stackServices(api, stack)).map((each) => [each.Spec?.Name ?? '', each]))
}

export interface SourceJson {
  readonly Warnings?: readonly string[]
  readonly Stack: string
  readonly Failure: string | null
  readonly Summary: string
}

export function stackPath(stack: string, action: string): string {
  return `/skep/stacks/${encodeURIComponent(stack)}/${action}`
}

/** Describes a removed stack whose data still exists. `Services` maps names to `image` lines. */
interface LeftStackJson {
  readonly Rules?: string
  readonly Origin?: string
  readonly Services?: Readonly<Record<string, string>>
}

export async function readLeftStack(api: ApiClient, stack: string): Promise<LeftStackJson> {
  if (await api.isOlderThan('0.4.0')) return {}
  return api.get<LeftStackJson>(stackPath(stack, 'rules')).catch((error: unknown) => {
    if (isUnknownRoute(error)) return {}
    throw error
  })
}

export function sourcePath(stack: string): string {
  return `/skep/sources/${encodeURIComponent(stack)}`
}

/** Describes the source of each followed stack. Docker and older agents have no such stacks. */
export async function sourcesByStack(api: ApiClient): Promise<ReadonlyMap<string, string>> {
  try {
    const sources = await api.get<readonly SourceJson[]>('/skep/sources')
    return new Map(sources.map(({ Stack, Summary }) => [Stack, Summary]))
  } catch (error) {
    if (hasCode(error, 'not-found', 'not-supported')) return new Map()
    throw error
  }
}

/** Runs `stack ls`. */
export async function listStacks({ api, flags, io }: CommandContext): Promise<undefined> {
  const stacks = await servicesByStack(api)
  const sources = await sourcesByStack(api)
  const summaries = new Map<string, string>()
  for (const [name, services] of stacks) {
    const fleet = services.some(isGlobal) ? await readFleet(api, name) : undefined
    if (fleet !== undefined) summaries.set(name, fleet.Summary)
  }
  const rows = [...new Set([...stacks.keys(), ...sources.keys()])]
    .toSorted(compareNatural)
    .map((name) => {
      const services = stacks.get(name) ?? []
      const { rules } = storedRules(services.map(({ Spec: spec }) => spec?.Labels))
      const source = sources.size === 0 ? {} : { Source: sources.get(name) ?? '' }
      const nodes = summaries.size === 0 ? {} : { Nodes: summaries.get(name) ?? '' }
      return {
        fields: {
          Name: name,
          Services: String(services.length),
          Rules: rules,
          ...source,
          ...nodes,
        },
      }
    })
  // The table is the same as Docker's while all stacks follow Swarm's rules and have no source.
  const columns = [
    stackForm.table,
    ...(rows.some(({ fields }) => fields.Rules !== 'swarm') ? ['{{.Rules}}'] : []),
    ...(sources.size > 0 ? ['{{.Source}}'] : []),
    ...(summaries.size > 0 ? ['{{.Nodes}}'] : []),
  ]
  const form = { ...stackForm, table: columns.join('\t') }
  const format = listFormat(form, { format: flags.text('format'), isQuiet: false })
  writeList(io.stdout, { form, format, rows })
  const stopped = [...stacks].filter(
    ([, services]) =>
      services.some(hasStopLabel) &&
      isStoppedStack(services.map(({ Spec }) => parseServiceSpec(Spec))),
  )
  if (!flags.isSet('format')) for (const [name] of stopped) noteStop(io, name)
  return undefined
}

function hasStopLabel({ Spec: spec }: ServiceJson): boolean {
  return Boolean(spec?.Labels?.[stoppedLabel])
}

function noteStop({ stderr }: CommandContext['io'], stack: string): void {
  writeLine(stderr, `Stack ${stack} is stopped. To start it, run "agent stack start ${stack}".`)
}

/** Runs `stack ps` for the chosen services, or else for the whole stack. `hint` follows the error for an empty stack. */
export async function listStackTasks(
  context: CommandContext,
  chosen?: readonly ServiceJson[],
  hint = '',
): Promise<undefined> {
  const stack = context.args[0] ?? ''
  checkStackName(stack)
  const filters = stackFilter(stack, filtersOf(context.flags.all('filter')))
  const all = await context.api.get<readonly TaskJson[]>('/tasks', {
    query: { filters: formatFilters(filters) },
  })
  const tasks = all.filter(({ ServiceID }) => chosen?.some(({ ID }) => ID === ServiceID) ?? true)
  if (all.length === 0) {
    const services = await stackServices(context.api, stack)
    if (!services.some(hasStopLabel)) throw exitError(`nothing found in stack: ${stack}${hint}`, 1)
    noteStop(context.io, stack)
  }
  await printStackTasks(context, stack, tasks)
  const services = new Set(tasks.flatMap(({ ServiceID }) => ServiceID ?? []))
  if (!context.flags.isOn('quiet')) await warnOfHosts(context, [...services])
  return undefined
}

/** Only the plain command on a terminal leaves tasks out, because a program may count the lines. */
async function printStackTasks(
  context: CommandContext,
  stack: string,
  tasks: readonly TaskJson[],
): Promise<void> {
  const { api, flags, io } = context
  const isPlain = !flags.isOn('quiet') && !flags.isSet('format') && flags.all('filter').length === 0
  const fleet = isPlain && io.stdout.isTty ? await readFleet(api, stack) : undefined
  const shown = fleet ? sampleTasks(fleet, tasks) : tasks
  await printTasks(context, shown)
  if (fleet === undefined) return
  writeLine(io.stderr, `${stack}: ${fleet.Summary}`)
  if (shown.length < tasks.length)
    writeLine(
      io.stderr,
      `Only ${sampledNodesMax} of ${fleet.Nodes.length} nodes are shown. Use "--filter node=NAME" for one node, or "--format table" for all.`,
    )
}

function isGlobal({ Spec: spec }: ServiceJson): boolean {
  return (spec?.Mode?.Global ?? spec?.Mode?.GlobalJob) !== undefined
}

/** Runs `stack services`. */
export async function listStackServices(context: CommandContext): Promise<undefined> {
  const { api, flags, io } = context
  const stack = context.args[0] ?? ''
  checkStackName(stack)
  const filters = stackFilter(stack, filtersOf(flags.all('filter')))
  const services = await api.get<readonly ServiceJson[]>('/services', {
    query: {
      filters: formatFilters(filters),
      status: flags.isOn('quiet') ? undefined : 'true',
    },
  })
  if (services.length === 0) writeLine(io.stderr, `Nothing found in stack: ${stack}`)
  else writeServices(context, services)
  // The counts of a service do not show that a node has fallen back, is held or is offline.
  const isPlain = !flags.isOn('quiet') && !flags.isSet('format')
  const fleet = isPlain && services.some(isGlobal) ? await readFleet(api, stack) : undefined
  if (fleet !== undefined) writeLine(io.stderr, `${stack}: ${fleet.Summary}`)
  else await noteDeviations(context, services)
  return undefined
}
