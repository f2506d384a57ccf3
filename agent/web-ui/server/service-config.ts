// Describes the configuration of a service for the web UI.
//
// The web UI may be served without encryption, so the description is built from an allow list of
// fields. It never includes environment variables, arbitrary labels, command arguments or driver
// options, because any of them can contain credentials.

import { defined } from '../../../core/base/defined.ts'
import { hasCode } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import { formatDuration } from '../../../core/base/time.ts'
import { fullRestart, fullUpdate } from '../../../core/object/defaults.ts'
import { imagePolicyOf, imageScheduleLabel } from '../../../core/object/image-policy.ts'
import { namespaceLabel } from '../../../core/object/name-scope.ts'
import { withAddress } from '../../../core/object/service.ts'
import { endedStates } from '../../../core/object/task.ts'
import { formatCount } from '../../../core/status/wording.ts'
import { formatFilters } from '../../cli/api.ts'
import type {
  HealthJson,
  ModeJson,
  MountJson,
  PlacementJson,
  PortJson,
  RestartPolicyJson,
  ServiceJson,
  TaskJson,
  UpdateConfigJson,
} from '../../cli/api-json.ts'
import type { HostListJson } from '../../cli/hosts/host-api.ts'
import { fullError } from '../../cli/tasks/task-errors.ts'
import type { EarlierTask, ServiceConfig, Setting } from '../browser/details.ts'
import { type Get, orIfOlder } from './get.ts'
import { protectionsOf } from './protections.ts'

/**
 * The maximum time between a task's failure and the start of a rollback. A failure outside this
 * window does not count as the cause of the rollback.
 */
const causeWindowMs = 60_000
const earlierTasksMax = 10
const errorCharactersMax = limits.reasonCharactersMax + limits.checkOutputCharactersMax

/** Returns the configuration of a service. Throws `not-found` if the service does not exist. */
export async function readServiceConfig(get: Get, name: string): Promise<ServiceConfig> {
  const service = await get<ServiceJson>(`/services/${name}`)
  const attachments = service.Spec?.TaskTemplate?.Networks ?? service.Spec?.Networks ?? []
  const networks = await Promise.all(attachments.map(({ Target = '' }) => networkName(get, Target)))
  // An automatic rollback discards the previous spec, whereas a manual rollback keeps it.
  const wasRolledBack =
    service.UpdateStatus?.State?.startsWith('rollback') && service.PreviousSpec === undefined
  const tasks = await readEndedTasks(get, service)
  const filters = formatFilters({ service: [service.ID] })
  const { Hosts } = await get<Pick<HostListJson, 'Hosts'>>('/skep/hosts', { filters }).catch(
    orIfOlder({ Hosts: [] }),
  )
  const { Name = name, Labels = {}, TaskTemplate } = service.Spec ?? {}
  return {
    settings: settingsOf(service, networks),
    protections: protectionsOf(Labels, Hosts),
    volumes: (TaskTemplate?.ContainerSpec?.Mounts ?? []).flatMap(({ Type, Source }) =>
      Type === 'volume' && Source && !Source.includes('{{') ? Source : [],
    ),
    earlierTasks: tasks.slice(0, earlierTasksMax).map((task) => earlierTask(Name, task)),
    ...defined({
      stack: Labels[namespaceLabel],
      rollbackCause: wasRolledBack ? rollbackCauseOf(service, tasks) : undefined,
    }),
  }
}

/** Returns the tasks of a service that have ended, starting with the most recent. */
export async function readEndedTasks(get: Get, { ID }: ServiceJson): Promise<readonly TaskJson[]> {
  const filters = formatFilters({ service: [ID] })
  return (await get<readonly TaskJson[]>('/tasks', { filters }))
    .filter(({ Status }) => endedStates.has(Status?.State ?? ''))
    .sort((a, b) => changedMs(b) - changedMs(a))
}

function changedMs({ Status }: TaskJson): number {
  return Date.parse(Status?.Timestamp ?? '')
}

function earlierTask(service: string, task: TaskJson): EarlierTask {
  const { ID, Slot, NodeID = '', Status, Spec } = task
  return {
    id: ID,
    name: Slot ? `${service}.${Slot}` : service,
    nodeId: NodeID,
    state: Status?.State ?? '',
    endedMs: changedMs(task),
    image: Spec?.ContainerSpec?.Image ?? '',
    error: fullError(task).slice(0, errorCharactersMax),
  }
}

async function networkName(get: Get, id: string): Promise<string> {
  try {
    return (await get<{ readonly Name: string }>(`/networks/${encodeURIComponent(id)}`)).Name
  } catch (error) {
    if (hasCode(error, 'not-found')) return id
    throw error
  }
}

/**
 * Returns the error of the task that triggered a rollback. The service's own update message cannot
 * be used, because it no longer contains the cause once the rollback has completed.
 */
export function rollbackCauseOf(
  { UpdateStatus }: ServiceJson,
  tasks: readonly TaskJson[],
): string | undefined {
  const startMs = Date.parse(UpdateStatus?.StartedAt ?? '')
  const distanceMs = (task: TaskJson): number => Math.abs(changedMs(task) - startMs)
  const [cause] = tasks
    .filter((task) => task.Status?.Err && Date.parse(task.CreatedAt ?? '') <= startMs)
    .filter((task) => distanceMs(task) < causeWindowMs)
    .sort((a, b) => distanceMs(a) - distanceMs(b))
  return cause && fullError(cause).slice(0, errorCharactersMax)
}

/** Returns the settings of a service. `networks` contains the names of its networks. */
export function settingsOf(
  { Spec = {}, Endpoint, ImageUpdates }: ServiceJson,
  networks: readonly string[],
): readonly Setting[] {
  const { ContainerSpec = {}, Resources = {}, Placement, RestartPolicy } = Spec.TaskTemplate ?? {}
  const { Image = '', Mounts = [], Secrets = [], Configs = [], Healthcheck } = ContainerSpec
  const isJob = Spec.Mode?.ReplicatedJob !== undefined || Spec.Mode?.GlobalJob !== undefined
  const policy = imagePolicyOf(Spec.Labels ?? {})
  return Object.entries({
    Image: [shortImage(Image)],
    ...(policy === undefined
      ? {}
      : {
          'Automatic updates': describeImagePolicy(
            policy,
            Spec.Labels?.[imageScheduleLabel],
            ImageUpdates,
          ),
        }),
    Mode: [describeMode(Spec.Mode)],
    Ports: (Endpoint?.Ports ?? Spec.EndpointSpec?.Ports ?? []).map(describePort),
    Networks: networks,
    Mounts: Mounts.map(describeMount),
    Secrets: Secrets.map(({ SecretName = '' }) => SecretName),
    Configs: Configs.map(({ ConfigName = '' }) => ConfigName),
    Constraints: describePlacement(Placement),
    Limits: describeResources(Resources.Limits),
    Reservations: describeResources(Resources.Reservations),
    'Health check': describeHealthCheck(Healthcheck),
    'Restart policy': [describeRestart(RestartPolicy, isJob)],
    'Update policy': isJob ? [] : describeUpdate(Spec.UpdateConfig),
  }).map(([name, values]) => ({ name, values }))
}

function describeImagePolicy(
  policy: string,
  schedule: string | undefined,
  { LastRollback, FailedCheck }: ServiceJson['ImageUpdates'] = {},
): readonly string[] {
  return [
    policy === 'tag' ? 'Follows its tag' : `Follows the highest tag that matches ${policy}`,
    schedule ? `Checked on the schedule ${schedule}` : 'Checked every night',
    ...(LastRollback ? [`Rolled back from ${shortImage(LastRollback.Image)}`] : []),
    ...(FailedCheck
      ? [`The last check ${FailedCheck.Skipped ? 'was skipped' : 'failed'}: ${FailedCheck.Reason}`]
      : []),
  ]
}

function shortImage(image: string): string {
  return image.replace(/(@sha256:\w{12})\w+$/, '$1')
}

function describeMode({ Replicated, Global, ReplicatedJob, GlobalJob }: ModeJson = {}): string {
  if (Global !== undefined) return 'Global (one task on each node)'
  if (GlobalJob !== undefined) return 'Global job (runs once on each node)'
  if (ReplicatedJob === undefined)
    return `Replicated, ${formatCount(Replicated?.Replicas ?? 1, 'replica')}`
  const { MaxConcurrent = 1, TotalCompletions = MaxConcurrent } = ReplicatedJob
  return `Replicated job, ${formatCount(TotalCompletions, 'task')}, ${MaxConcurrent} at a time`
}

function describePort(port: PortJson): string {
  const { PublishedPort, TargetPort, Protocol, PublishMode, HostIp } = port
  const mode = PublishMode === 'host' ? 'host mode' : 'routing mesh'
  return `${withAddress(HostIp, PublishedPort || 'Any port')} to ${TargetPort}/${Protocol ?? 'tcp'} (${mode})`
}

function describeMount({ Type = 'bind', Source, Target, ReadOnly }: MountJson): string {
  const source = Source || (Type === 'volume' ? '(anonymous)' : '')
  return [Type, source, 'at', Target, ReadOnly && '(read-only)'].filter(Boolean).join(' ')
}

function describePlacement(placement: PlacementJson = {}): readonly string[] {
  const { Constraints = [], Preferences = [], MaxReplicas } = placement
  return [
    ...Constraints,
    ...Preferences.map(({ Spread }) => `Spread over ${Spread?.SpreadDescriptor}`),
    ...(MaxReplicas ? [`At most ${formatCount(MaxReplicas, 'replica')} on each node`] : []),
  ]
}

function describeResources(
  resources: {
    readonly NanoCPUs?: number
    readonly MemoryBytes?: number
    readonly Pids?: number
  } = {},
): readonly string[] {
  const { NanoCPUs, MemoryBytes, Pids } = resources
  return [
    ...(NanoCPUs ? [formatCount(NanoCPUs / 1e9, 'CPU')] : []),
    ...(MemoryBytes ? [`${formatBinarySize(MemoryBytes)} of memory`] : []),
    ...(Pids ? [`${Pids} processes`] : []),
  ]
}

/**
 * Formats a size in binary units (powers of 1024). A limit that the user wrote as "512M" is then
 * shown with the same number, 512.
 */
function formatBinarySize(bytes: number): string {
  const [size, unit] = bytes >= 2 ** 30 ? [bytes / 2 ** 30, 'GiB'] : [bytes / 2 ** 20, 'MiB']
  return `${Number(size.toFixed(2))} ${unit}`
}

/** Shows only the program of a health check, because its arguments often contain a password. */
function describeHealthCheck(check: HealthJson = {}): readonly string[] {
  const {
    Test: [kind, command = '', ...rest] = [],
    Interval,
    Timeout,
    StartPeriod,
    Retries,
  } = check
  if (kind === 'NONE') return ['Disabled']
  const [program = '', ...words] = command.trim().split(/\s+/)
  const hidden = words.length + rest.length > 0 ? ' (arguments hidden)' : ''
  // Show the first word only if it looks like a program name, because a shell command can start
  // with an assignment such as PGPASSWORD=secret.
  const runs = /^[\w./-]+$/.test(program) ? `Runs ${program}${hidden}` : 'Runs a command (hidden)'
  const timing = [
    Interval && `Interval ${formatDuration(Interval)}`,
    Timeout && `Timeout ${formatDuration(Timeout)}`,
    StartPeriod && `Start period ${formatDuration(StartPeriod)}`,
    Retries && `Unhealthy after ${formatCount(Retries, 'failure')}`,
  ].filter((text) => typeof text === 'string')
  return [kind === undefined ? 'Defined by the image, if it has one' : runs, ...timing]
}

function describeRestart(policy: RestartPolicyJson | undefined, isJob: boolean): string {
  const defaults = fullRestart(undefined)
  const { Condition = defaults.condition, Delay = defaults.delayNs } = policy ?? {}
  const { MaxAttempts, Window } = policy ?? {}
  if (Condition === 'none') return 'Never'
  // A completed task of a job is never restarted, regardless of the restart condition.
  const when = Condition === 'any' && !isJob ? 'Always' : 'On failure'
  const attempts = MaxAttempts ? `, at most ${formatCount(MaxAttempts, 'time')}` : ''
  const window = MaxAttempts && Window ? ` in ${formatDuration(Window)}` : ''
  return `${when}, after ${formatDuration(Delay)}${attempts}${window}`
}

function describeUpdate(config: UpdateConfigJson | undefined): readonly string[] {
  const defaults = fullUpdate(undefined)
  const { Parallelism = defaults.parallelism, Delay, Monitor, MaxFailureRatio } = config ?? {}
  const batch = Parallelism === 0 ? 'All tasks' : formatCount(Parallelism, 'task')
  const delay = Delay ? `, ${formatDuration(Delay)} apart` : ''
  const ratio = MaxFailureRatio ? ` (tolerates ${Math.round(MaxFailureRatio * 100)} %)` : ''
  return [
    `${batch} at a time${delay}, ${config?.Order || defaults.order}`,
    `Each task is monitored for ${formatDuration(Monitor || defaults.monitorNs)}`,
    `On failure: ${config?.FailureAction || defaults.failureAction}${ratio}`,
  ]
}
