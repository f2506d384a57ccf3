// Prints the task list of `service ps`, `node ps` and `ps`. Tasks are grouped by replica slot, such
// as "web.1". In each group, the current task comes first and the others are indented below it,
// from the newest to the oldest.

import { hasCode } from '../../../core/base/error.ts'
import { healthMessages, isAwaitingHealth } from '../../../core/spec/lifecycle-labels.ts'
import type { ApiClient } from '../api.ts'
import type { NodeJson, PortJson, ServiceJson, TaskJson } from '../api-json.ts'
import type { CommandContext } from '../command.ts'
import { displayImage } from '../images/image-names.ts'
import { writeProse } from '../messages.ts'
import { capitalize, isTableFormat, type ListForm, listFormat, writeList } from '../output/list.ts'
import { compareNatural } from '../output/natural-order.ts'
import { truncateId } from '../output/table.ts'
import { formatHumanDuration } from '../output/units.ts'
import { errorCell, errorNotes, fullError } from './task-errors.ts'

const taskForm: ListForm = {
  typeName: '*task.taskContext',
  headings: {
    ID: 'ID',
    Name: 'NAME',
    Image: 'IMAGE',
    Node: 'NODE',
    DesiredState: 'DESIRED STATE',
    CurrentState: 'CURRENT STATE',
    Error: 'ERROR',
    Ports: 'PORTS',
  },
  table:
    'table {{.ID}}\t{{.Name}}\t{{.Image}}\t{{.Node}}\t{{.DesiredState}}\t{{.CurrentState}}\t{{.Error}}\t{{.Ports}}',
  raw: {
    full: 'id: {{.ID}}\nname: {{.Name}}\nimage: {{.Image}}\nnode: {{.Node}}\ndesired_state: {{.DesiredState}}\ncurrent_state: {{.CurrentState}}\nerror: {{.Error}}\nports: {{.Ports}}\n',
    quiet: 'id: {{.ID}}',
  },
}

/** Prints tasks according to the --format, --quiet, --no-trunc and --no-resolve flags. */
export async function printTasks(
  context: CommandContext,
  tasks: readonly TaskJson[],
  options: {
    readonly isQuietTruncated?: boolean
    /** Prints the problems behind task errors below the default table, and returns their messages. */
    readonly warn?: (() => Promise<readonly string[]>) | undefined
  } = {},
): Promise<void> {
  const { flags, io } = context
  const isQuiet = flags.isOn('quiet')
  // As in Docker, `service ps -q` prints full IDs, whereas `node ps -q` truncates them.
  const isWhole = isQuiet && options.isQuietTruncated !== true
  const isTruncated = !flags.isOn('no-trunc') && !isWhole
  const format = listFormat(taskForm, { format: flags.text('format'), isQuiet })
  const names = nameResolver(context.api, { isResolving: !flags.isOn('no-resolve') })
  const named: { readonly task: TaskJson; readonly name: string }[] = []
  for (const task of tasks) named.push({ task, name: await taskName(names, task) })
  // After a rollback, the task that has kept running is older than the failed ones.
  const isCurrent = ({ DesiredState: state }: TaskJson): boolean =>
    state === 'running' || state === 'ready'
  named.sort(
    (one, other) =>
      compareNatural(one.name, other.name) ||
      Number(isCurrent(other.task)) - Number(isCurrent(one.task)) ||
      (other.task.CreatedAt ?? '').localeCompare(one.task.CreatedAt ?? '', 'en'),
  )
  // Programs parse the output of --format, so only the default table shows progress.
  const hasProgress = flags.text('format') === ''
  const indent = isTableFormat(format) ? ' \\_ ' : ''
  const rows: { readonly fields: Readonly<Record<string, unknown>> }[] = []
  let previous = ''
  for (const { task, name } of named) {
    const shownName = name === previous ? indent + name : name
    const node = await names.node(task.NodeID ?? '')
    rows.push({
      fields: taskFields(task, {
        name: shownName,
        node,
        isTruncated,
        hasProgress,
        hasHealth: hasProgress && io.stdout.isTty,
        nowMs: io.now(),
      }),
    })
    previous = name
  }
  writeList(io.stdout, { form: taskForm, format, rows, isWhole: !isTruncated })
  const isWell = (task: TaskJson): boolean =>
    fullError(task) === '' && task.Status?.PortWarnings === undefined
  if (isQuiet || flags.text('format') !== '' || tasks.every(isWell)) return
  const warnings = (await options.warn?.()) ?? []
  if (isTruncated) writeProse(io.stderr, errorNotes(named, warnings))
}

/** Returns a task's display name, such as "web.1", or "web.NODE" for a global service. */
export async function taskName(names: NameResolver, task: TaskJson): Promise<string> {
  const service = await names.service(task.ServiceID ?? '')
  const place = task.Slot === undefined || task.Slot === 0 ? (task.NodeID ?? '') : task.Slot
  return `${service}.${place}`
}

function taskFields(
  task: TaskJson,
  shown: {
    readonly name: string
    readonly node: string
    readonly isTruncated: boolean
    readonly hasProgress: boolean
    readonly hasHealth: boolean
    readonly nowMs: number
  },
): Readonly<Record<string, unknown>> {
  const image = task.Spec?.ContainerSpec?.Image ?? ''
  const ageMs = shown.nowMs - Date.parse(task.Status?.Timestamp ?? '')
  const download = shown.hasProgress ? task.Status?.ImageDownload?.Message : undefined
  const remark = download ?? (shown.hasHealth ? healthOf(task) : undefined)
  const progress = remark === undefined ? '' : ` (${remark})`
  return {
    ID: shown.isTruncated ? truncateId(task.ID) : task.ID,
    Name: shown.name,
    Image: shown.isTruncated ? displayImage(image) : image,
    Node: shown.node,
    DesiredState: capitalize(task.DesiredState ?? ''),
    CurrentState: `${capitalize(task.Status?.State ?? '')} ${formatHumanDuration(ageMs).toLowerCase()} ago${progress}`,
    Error: errorCell(task, shown),
    Ports: (task.Status?.PortStatus?.Ports ?? []).map(formatTaskPort).join(','),
  }
}

/** Returns the health of a running task that has not passed its check, in the words of `docker ps`. */
export function healthOf({ Status }: TaskJson): 'unhealthy' | 'health: starting' | undefined {
  if (Status?.State !== 'running' || !isAwaitingHealth(Status.Message)) return undefined
  return Status.Message === healthMessages.unhealthy ? 'unhealthy' : 'health: starting'
}

function formatTaskPort(port: PortJson): string {
  return `*:${port.PublishedPort ?? 0}->${port.TargetPort ?? 0}/${port.Protocol ?? ''}`
}

/** Resolves service and node IDs to names, and caches the results. */
export interface NameResolver {
  readonly service: (id: string) => Promise<string>
  readonly node: (id: string) => Promise<string>
}

/**
 * Creates a name resolver. The resolver returns the ID itself if `isResolving` is false or the
 * lookup fails.
 */
export function nameResolver(api: ApiClient, options: { isResolving: boolean }): NameResolver {
  const cache = new Map<string, string>()
  const resolve = async (id: string, find: () => Promise<string>): Promise<string> => {
    if (!options.isResolving || id === '') return id
    const known = cache.get(id)
    if (known !== undefined) return known
    let name = id
    try {
      name = (await find()) || id
    } catch (error) {
      if (!hasCode(error, 'not-found', 'bad-request', 'internal', 'unavailable')) throw error
    }
    cache.set(id, name)
    return name
  }
  return {
    service: (id) =>
      resolve(id, async () => (await api.get<ServiceJson>(`/services/${id}`)).Spec?.Name ?? ''),
    node: (id) =>
      resolve(id, async () => {
        const node = await api.get<NodeJson>(`/nodes/${id}`)
        return node.Spec?.Name || node.Description?.Hostname || ''
      }),
  }
}
