// Implements `service ls`, `service ps` and `ps`.

import { withAddress } from '../../../core/object/service.ts'
import { formatCount, formatNames } from '../../../core/status/wording.ts'
import { type ApiClient, type FilterValues, formatFilters } from '../api.ts'
import type { ModeJson, PortJson, ServiceJson, TaskJson } from '../api-json.ts'
import { type CommandContext, exitError, unlessFailing } from '../command.ts'
import { invalid } from '../flags/invalid.ts'
import { filtersOf } from '../flags/key-value.ts'
import { warnOfHosts } from '../hosts/service-hosts.ts'
import { displayImage } from '../images/image-names.ts'
import { writeProse } from '../messages.ts'
import { nodeReference } from '../nodes/node-reference.ts'
import { warnOfServicePorts } from '../nodes/unavailable-ports.ts'
import { type ListForm, listFormat, writeList } from '../output/list.ts'
import { compareNatural, compareText } from '../output/natural-order.ts'
import { truncateId } from '../output/table.ts'
import { healthOf, printTasks } from '../tasks/task-list.ts'
import { summarizeImageUpdates } from './image-updates.ts'

const serviceForm: ListForm = {
  typeName: '*service.serviceContext',
  headings: {
    ID: 'ID',
    Name: 'NAME',
    Mode: 'MODE',
    Replicas: 'REPLICAS',
    Image: 'IMAGE',
    Ports: 'PORTS',
  },
  table: 'table {{.ID}}\t{{.Name}}\t{{.Mode}}\t{{.Replicas}}\t{{.Image}}\t{{.Ports}}',
  raw: {
    full: 'id: {{.ID}}\nname: {{.Name}}\nmode: {{.Mode}}\nreplicas: {{.Replicas}}\nimage: {{.Image}}\nports: {{.Ports}}\n',
    quiet: 'id: {{.ID}}',
  },
}

/** Runs `service ls`. */
export async function listServices(context: CommandContext): Promise<undefined> {
  const isQuiet = context.flags.isOn('quiet')
  const filters = formatFilters(filtersOf(context.flags.all('filter')))
  const services = await context.api.get<readonly ServiceJson[]>('/services', {
    query: { filters, status: isQuiet ? undefined : 'true' },
  })
  writeServices(context, services)
  // The tasks of a whole cluster are too many to read for a list.
  const isUnfinished = ({ UpdateStatus }: ServiceJson): boolean =>
    UpdateStatus?.State?.endsWith('completed') === false
  await noteDeviations(context, services.filter(isUnfinished))
  return undefined
}

/** Says below the default table which of the counted tasks are unhealthy or run another image. */
export async function noteDeviations(
  { api, flags, io }: CommandContext,
  services: readonly ServiceJson[],
): Promise<void> {
  if (flags.isOn('quiet') || flags.isSet('format') || services.length === 0) return
  const query = { filters: formatFilters({ service: services.map(({ ID }) => ID) }) }
  const all = (await unlessFailing(api.get<readonly TaskJson[]>('/tasks', { query }))) ?? []
  const running = all.filter(
    ({ DesiredState, Status }) => DesiredState === 'running' && Status?.State === 'running',
  )
  const byService = Map.groupBy(running, ({ ServiceID }) => ServiceID)
  for (const { ID, Spec } of services) {
    const tasks = byService.get(ID) ?? []
    const note = (count: number, [one, many]: readonly string[], rest: string): void => {
      const subject = `${count} of ${formatCount(tasks.length, 'running task')}`
      if (count > 0)
        writeProse(io.stderr, [`${Spec?.Name}: ${subject} ${count === 1 ? one : many} ${rest}.`])
    }
    const shown = displayImage(Spec?.TaskTemplate?.ContainerSpec?.Image ?? '')
    const images = tasks.map((task) => displayImage(task.Spec?.ContainerSpec?.Image ?? ''))
    const others = images.filter((image) => image !== shown)
    note(others.length, ['uses', 'use'], `${formatNames([...new Set(others)])} instead of ${shown}`)
    note(tasks.filter((task) => healthOf(task) === 'unhealthy').length, ['is', 'are'], 'unhealthy')
  }
}

/** Prints services according to the --format and --quiet flags. */
export function writeServices(
  { flags, io }: CommandContext,
  services: readonly ServiceJson[],
): void {
  const isQuiet = flags.isOn('quiet')
  const sorted = services.toSorted((one, other) =>
    compareNatural(one.Spec?.Name ?? '', other.Spec?.Name ?? ''),
  )
  const format = listFormat(serviceForm, { format: flags.text('format'), isQuiet })
  // Docker's table gains a column only if a service follows its image.
  const hasUpdates = format === serviceForm.table && sorted.some(summarizeImageUpdates)
  writeList(io.stdout, {
    form: hasUpdates
      ? { ...serviceForm, headings: { ...serviceForm.headings, Updates: 'UPDATES' } }
      : serviceForm,
    format: hasUpdates ? `${format}\t{{.Updates}}` : format,
    rows: sorted.map((service) => ({
      fields: {
        ...serviceFields(service),
        ...(hasUpdates ? { Updates: summarizeImageUpdates(service) } : {}),
      },
    })),
  })
}

/** Returns the fields that a list shows for a service. */
function serviceFields(service: ServiceJson): Readonly<Record<string, unknown>> {
  return {
    ID: truncateId(service.ID),
    Name: service.Spec?.Name ?? '',
    Mode: modeName(service.Spec?.Mode ?? {}),
    Replicas: replicas(service),
    Image: displayImage(service.Spec?.TaskTemplate?.ContainerSpec?.Image ?? ''),
    Ports: formatAllPorts(service.Endpoint?.Ports ?? []),
  }
}

function modeName(mode: ModeJson): string {
  if (mode.Global !== undefined) return 'global'
  if (mode.Replicated !== undefined) return 'replicated'
  if (mode.ReplicatedJob !== undefined) return 'replicated job'
  return mode.GlobalJob === undefined ? '' : 'global job'
}

function replicas(service: ServiceJson): string {
  const {
    RunningTasks: running = 0,
    DesiredTasks: desired = 0,
    CompletedTasks: completed = 0,
  } = service.ServiceStatus ?? {}
  const mode = service.Spec?.Mode ?? {}
  if (mode.ReplicatedJob !== undefined) {
    const total = mode.ReplicatedJob.TotalCompletions ?? 0
    return `${running}/${desired} (${completed}/${total} completed)`
  }
  if (mode.GlobalJob !== undefined) {
    return `${running}/${desired} (${completed}/${desired + completed} completed)`
  }
  const perNode = service.Spec?.TaskTemplate?.Placement?.MaxReplicas ?? 0
  const limit = perNode > 0 && mode.Replicated !== undefined ? ` (max ${perNode} per node)` : ''
  return `${running}/${desired}${completed > 0 ? ` (${completed} completed)` : ''}${limit}`
}

/**
 * A range of consecutive ports with the same protocol. `published` and `target` each hold the first
 * and the last port of the range.
 */
interface PortRun {
  readonly protocol: string
  readonly published: readonly [number, number]
  readonly target: readonly [number, number]
}

/** Formats the ingress ports, and the ports that are bound to an address. */
function formatAllPorts(ports: readonly PortJson[]): string {
  const shown = ports.filter((port) => port.PublishMode === 'ingress' || port.HostIp !== undefined)
  return [...Map.groupBy(shown, (port) => port.HostIp ?? '*')]
    .map(([address, same]) => formatPorts(address, same))
    .join(', ')
}

/** Combines consecutive ports of one address into ranges: "*:80-82->8080-8082/tcp". */
function formatPorts(address: string, ports: readonly PortJson[]): string {
  const sorted = ports.toSorted(
    (one, other) =>
      compareText(one.Protocol ?? '', other.Protocol ?? '') ||
      (one.PublishedPort ?? 0) - (other.PublishedPort ?? 0),
  )
  const runs: PortRun[] = []
  for (const port of sorted) {
    const { Protocol: protocol = '', PublishedPort: published = 0, TargetPort: target = 0 } = port
    const last = runs.at(-1)
    if (last !== undefined && joins(last, { protocol, published, target })) {
      runs[runs.length - 1] = {
        protocol,
        published: [last.published[0], published],
        target: [last.target[0], target],
      }
    } else runs.push({ protocol, published: [published, published], target: [target, target] })
  }
  return runs.map((run) => formatRun(address, run)).join(', ')
}

function joins(
  run: PortRun,
  port: { readonly protocol: string; readonly published: number; readonly target: number },
): boolean {
  const [first, last] = run.target
  if (port.protocol !== run.protocol || port.published - run.published[1] > 1) return false
  // In a range, either all published ports map to the same target port, or they map to consecutive
  // target ports. A range cannot mix these two forms.
  if (port.target < last || port.target - last > 1) return false
  return first === last || port.target > last
}

function formatRun(address: string, { published, target, protocol }: PortRun): string {
  const [from, to] = [published, target].map(([first, last]) =>
    last > first ? `${first}-${last}` : `${first}`,
  )
  return withAddress(address, `${from}->${to}/${protocol}`)
}

/**
 * Runs `service ps`. Each argument is matched as an ID, then as a name, and then as an ID prefix.
 */
export async function listServiceTasks(context: CommandContext): Promise<undefined> {
  const { api, args, flags } = context
  const found = await findServices(api, args)
  if (found.ids.length === 0) throw exitError(found.missing.join('\n'), 1)
  const filters = { ...filtersOf(flags.all('filter')), service: found.ids }
  await printFiltered(context, filters, async () =>
    (await import('../status/status.ts')).warnOfTasks(context, found.ids),
  )
  if (!flags.isOn('quiet')) {
    await warnOfServicePorts(context, found.names)
    await warnOfHosts(context, found.ids, { arePortsTold: true })
  }
  if (found.missing.length > 0) throw exitError(found.missing.join('\n'), 1)
  return undefined
}

/** Runs `ps`, which lists the tasks of all services. */
export async function listTasks(context: CommandContext): Promise<undefined> {
  await printFiltered(context, filtersOf(context.flags.all('filter')))
  return undefined
}

async function printFiltered(
  context: CommandContext,
  filters: FilterValues,
  warn?: () => Promise<readonly string[]>,
): Promise<void> {
  const nodes: string[] = []
  for (const node of filters['node'] ?? []) nodes.push(await nodeReference(context.api, node))
  const resolved = nodes.length === 0 ? filters : { ...filters, node: nodes }
  const tasks = await context.api.get<readonly TaskJson[]>('/tasks', {
    query: { filters: formatFilters(resolved) },
  })
  await printTasks(context, tasks, { warn })
}

async function findServices(
  api: ApiClient,
  names: readonly string[],
): Promise<{
  readonly ids: readonly string[]
  readonly names: readonly string[]
  readonly missing: readonly string[]
}> {
  const list = (filters: FilterValues): Promise<readonly ServiceJson[]> =>
    api.get('/services', { query: { filters: formatFilters(filters) } })
  const byId = await list({ id: names })
  const byName = await list({ name: names })
  const ids: string[] = []
  const foundNames: string[] = []
  const missing: string[] = []
  for (const name of names) {
    const exact =
      byId.find((service) => service.ID === name) ??
      byName.find((service) => service.Spec?.Name === name)
    const prefixed = byId.filter((service) => service.ID.startsWith(name))
    if (exact === undefined && prefixed.length > 1) {
      throw invalid(`multiple services found with provided prefix: ${name}`)
    }
    const service = exact ?? prefixed[0]
    if (service === undefined) missing.push(`no such service: ${name}`)
    else {
      ids.push(service.ID)
      foundNames.push(service.Spec?.Name ?? '')
    }
  }
  return { ids, names: foundNames, missing }
}
