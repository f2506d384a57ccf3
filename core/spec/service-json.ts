// Converts services to and from the Docker Engine API's JSON (ServiceSpec and Service). The
// defaults that Docker applies when it creates a service are filled in during parsing, so specs are
// stored, compared and returned in one canonical form.

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import { CodedError } from '../base/error.ts'
import { list, number as looseNumber, record as looseRecord } from '../base/loose-json.ts'
import {
  always,
  array,
  type Codec,
  choice,
  durationNs,
  type Field,
  given,
  labels,
  mapped,
  number,
  object,
  omitZero,
  parseAs,
  string,
  uint64,
  unlessZero,
  word,
} from '../base/schema.ts'
import { formatTime } from '../base/time.ts'
import type {
  EndpointSpec,
  JobStatus,
  NetworkAttachmentSpec,
  Service,
  ServiceMode,
  ServiceSpec,
  UpdateConfig,
  UpdateStatus,
} from '../object/service.ts'
import { checkPortCount } from './bound-ports.ts'
import { compact, formatMeta, formatPort, formatVersion, portJson } from './common-json.ts'
import { currentRollback } from './image-policy.ts'
import { withReleasedSpelling } from './released-spelling.ts'
import { networkAttachmentsJson, taskTemplateJson } from './task-spec-json.ts'

type ModeCase<Type extends ServiceMode['type']> = Omit<
  Extract<ServiceMode, { readonly type: Type }>,
  'type'
>
type Nothing = Record<never, never>

const replicatedJob: Codec<ModeCase<'replicated-job'>> = mapped(
  object<{ readonly maxConcurrent: number; readonly totalCompletions?: number }>({
    maxConcurrent: always('MaxConcurrent', uint64, 1),
    totalCompletions: given('TotalCompletions', uint64),
  }),
  {
    parse: (job) => ({
      maxConcurrent: job.maxConcurrent,
      totalCompletions: job.totalCompletions ?? job.maxConcurrent,
    }),
    format: (job) => job,
  },
)

const modeJson: Codec<ServiceMode> = choice<ServiceMode>(
  {
    replicated: {
      name: 'Replicated',
      codec: object<ModeCase<'replicated'>>({ replicas: always('Replicas', uint64, 1) }),
    },
    global: { name: 'Global', codec: object<Nothing>({}) },
    'replicated-job': { name: 'ReplicatedJob', codec: replicatedJob },
    'global-job': { name: 'GlobalJob', codec: object<Nothing>({}) },
  },
  {
    none: () => ({ type: 'replicated', replicas: 1 }),
    several: 'must specify only one service mode',
  },
)

const updateJson = object<UpdateConfig>({
  parallelism: always('Parallelism', uint64, 0),
  delayNs: unlessZero('Delay', durationNs),
  failureAction: always(
    'FailureAction',
    word(['pause', 'continue', 'rollback'], {
      empty: 'pause',
      refuse: (text) => `unrecognized update failure action ${text}`,
    }),
    'pause',
  ),
  monitorNs: unlessZero('Monitor', durationNs),
  maxFailureRatio: always('MaxFailureRatio', number, 0),
  order: always(
    'Order',
    word(['stop-first', 'start-first'], {
      empty: 'stop-first',
      refuse: (text) => `unrecognized update order ${text}`,
    }),
    'stop-first',
  ),
})

const portListJson = array(portJson, 'portsMax')
/** Clients expand a range into single ports, so the length of the list alone would not explain a refusal. */
const portsJson: typeof portListJson = {
  format: portListJson.format,
  parse: (value, path) => {
    const ports = list(value).map(looseRecord)
    checkPortCount(
      ports.map((port) => looseNumber(port['PublishedPort']) || looseNumber(port['TargetPort'])),
    )
    return portListJson.parse(value, path)
  },
}

const endpointSpecJson: Codec<EndpointSpec> = object<EndpointSpec>({
  mode: always(
    'Mode',
    word(['vip', 'dnsrr'], {
      empty: 'vip',
      refuse: (text) => `invalid resolution mode: "${text}"`,
    }),
    'vip',
  ),
  ports: omitZero('Ports', portsJson, []),
})

interface Wire extends Omit<ServiceSpec, 'hasOwnNetworks'> {
  /**
   * Clients listed the networks in this field before API 1.25. If the task template also lists
   * networks, the task template takes precedence.
   */
  readonly networks?: readonly NetworkAttachmentSpec[]
}

const wireJson = object<Wire>({
  name: omitZero('Name', string, ''),
  labels: always('Labels', labels, {}),
  task: taskField(),
  mode: always('Mode', modeJson, { type: 'replicated', replicas: 1 }),
  update: given('UpdateConfig', updateJson),
  rollback: given('RollbackConfig', updateJson),
  networks: unlessZero('Networks', networkAttachmentsJson),
  endpoint: given('EndpointSpec', endpointSpecJson),
})

function taskField(): Field<ServiceSpec['task'], never> {
  return {
    name: 'TaskTemplate',
    parse: (value, path) => taskTemplateJson.parse(value ?? {}, path),
    format: (task) => (task === undefined ? undefined : taskTemplateJson.format(task)),
  }
}

/** The codec for the body of POST /services/create and for Service.Spec. */
export const serviceSpecJson: Codec<ServiceSpec> = mapped<Wire, ServiceSpec>(wireJson, {
  parse({ networks, ...written }) {
    const spec = withReleasedSpelling(written)
    const { task } = spec
    const isSame = networks !== undefined && equal(networks, task.networks)
    if (networks === undefined || (task.networks.length > 0 && !isSame)) return spec
    return { ...spec, task: { ...task, networks }, hasOwnNetworks: true }
  },
  format: ({ hasOwnNetworks, ...spec }) =>
    hasOwnNetworks === true ? { ...spec, networks: spec.task.networks } : spec,
})

/** Parses the body of a create or update request. Paths in error messages start with "Spec". */
export function parseServiceSpec(body: unknown, unknown?: string[]): ServiceSpec {
  return parseAs(serviceSpecJson, body, {
    name: 'Spec',
    ...defined({ unknown }),
  })
}

/** The task counts that are returned for `?status=true`. */
export interface ServiceStatus {
  readonly running: number
  readonly desired: number
  readonly completed: number
}

/** Formats the response to GET /services/{id}. */
export function formatService(service: Service, status?: ServiceStatus): unknown {
  return compact({
    ...formatMeta(service),
    Spec: serviceSpecJson.format(service.spec),
    PreviousSpec:
      service.previousSpec === undefined ? undefined : serviceSpecJson.format(service.previousSpec),
    Endpoint: formatEndpoint(service),
    UpdateStatus:
      service.updateStatus === undefined ? undefined : formatUpdate(service.updateStatus),
    ServiceStatus: status === undefined ? undefined : formatServiceStatus(status),
    JobStatus: service.job === undefined ? undefined : formatJob(service.job),
    ImageUpdates: formatImageUpdates(service),
  })
}

/** Formats the field ImageUpdates, which is a Skep extension. */
function formatImageUpdates(service: Service): unknown {
  if (service.imageUpdates === undefined) return undefined
  const { rejected, failedCheck } = service.imageUpdates
  const rollback = currentRollback(service)
  return compact({
    RejectedDigests: rejected,
    LastRollback: rollback && {
      At: formatTime(rollback.atMs),
      Image: rollback.failedImage,
      Reason: rollback.reason,
    },
    FailedCheck: failedCheck && {
      Since: formatTime(failedCheck.sinceMs),
      Reason: failedCheck.reason,
      ...(failedCheck.isSkipped && { Skipped: true }),
    },
  })
}

/** Formats the ServiceStatus field of a service. */
export function formatServiceStatus(status: ServiceStatus): unknown {
  return {
    RunningTasks: status.running,
    DesiredTasks: status.desired,
    CompletedTasks: status.completed,
  }
}

/**
 * Formats the allocated ports and virtual IPs. The Spec field is empty if the service needs
 * neither, because Docker tools interpret an empty Spec as "no endpoint".
 */
function formatEndpoint({ spec, endpoint }: Service): unknown {
  const { mode = 'vip', ports = [] } = spec.endpoint ?? {}
  const isAllocated = ports.length > 0 || (mode === 'vip' && spec.task.networks.length > 0)
  return compact({
    Spec: spec.endpoint !== undefined && isAllocated ? endpointSpecJson.format(spec.endpoint) : {},
    Ports: endpoint.ports.length === 0 ? undefined : endpoint.ports.map(formatPort),
    VirtualIPs:
      endpoint.virtualIps.length === 0
        ? undefined
        : endpoint.virtualIps.map(({ networkId, address }) =>
            compact({ NetworkID: networkId, Addr: address === '' ? undefined : address }),
          ),
  })
}

function formatUpdate(status: UpdateStatus): unknown {
  return compact({
    State: status.state,
    StartedAt: status.startedAtMs === undefined ? undefined : formatTime(status.startedAtMs),
    CompletedAt: status.completedAtMs === undefined ? undefined : formatTime(status.completedAtMs),
    Message: status.message === '' ? undefined : status.message,
  })
}

/**
 * Formats a job's status. NextExecution is a Skep extension that gives the next run of a scheduled
 * job.
 */
function formatJob(job: JobStatus): unknown {
  return compact({
    JobIteration: formatVersion(job.iteration),
    LastExecution: formatTime(job.lastExecutionMs ?? zeroTimeMs),
    NextExecution: job.nextRunMs === undefined ? undefined : formatTime(job.nextRunMs),
  })
}

/** Go's zero time, 0001-01-01T00:00:00Z. */
const zeroTimeMs = -62_135_596_800_000

/**
 * Parses the `?rollback=` parameter and returns true for "previous". Throws `bad-request` for an
 * unknown value.
 */
export function parseRollback(text: string | undefined): boolean {
  if (text === undefined || text === '' || text === 'none') return false
  if (text === 'previous') return true
  throw new CodedError('bad-request', `unrecognized rollback option ${text}`)
}
