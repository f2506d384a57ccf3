// Validates a service spec, in Swarm's order and with Swarm's messages. The thrown error describes
// the first problem. The error's detail lists all problems, so that the user sees every mistake at
// once.
//
// Problems that Docker's daemon detects before Swarm sees the spec have the code bad-request (no
// "rpc error" prefix). Problems that Swarm detects have the code invalid-argument. Checks that
// involve other objects are in references.ts.

import { parseIp } from '../base/address.ts'
import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import { asId, type NodeId, type ServiceId, type TaskId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { quote } from '../base/schema.ts'
import { estimateSize } from '../base/size.ts'
import { encodeText } from '../base/text.ts'
import { formatDuration } from '../base/time.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { eachNodeKey, isOnEachNode } from '../object/node-scope.ts'
import {
  type ContainerSpec,
  type FileTarget,
  isHostMode,
  isJob,
  type Mount,
  type PortConfig,
  portKey,
  portsConflict,
  type ResourceLimits,
  type ResourceReservations,
  type RestartPolicy,
  type ServiceMode,
  type ServiceSpec,
  type TaskSpec,
  type UpdateConfig,
  withAddress,
} from '../object/service.ts'
import { expandContainer } from '../template/expand.ts'
import { portsOf } from './bound-ports.ts'
import { parseConstraints, whyUnsatisfiable } from './constraint.ts'
import { parseImage } from './image.ts'
import { checkServiceLabels } from './own-labels.ts'
import { invalid, type Problem, throwFirst } from './problem.ts'
import { checkAnnotations, checkLabels } from './validate.ts'
import { createWorkloadCheck } from './workload.ts'

type Problems = Generator<Problem, void, undefined>

const template = 'Spec.TaskTemplate'
const containerPath = `${template}.ContainerSpec`

/** Throws the spec's first problem, and lists all problems in `detail.problems`. */
export function validateService(spec: ServiceSpec): void {
  throwFirst(findProblems(spec))
  createWorkloadCheck('service')(spec)
}

/** Yields every problem of the spec, in the order of the checks. */
export function* findProblems(spec: ServiceSpec): Problems {
  const size = estimateSize(spec)
  if (size > limits.serviceSpecBytesMax) {
    const message = `the spec has about ${size} bytes, but the limit is ${limits.serviceSpecBytesMax}; move large texts into configs`
    // The other checks are not made for a spec of this size.
    return yield { code: 'too-large', path: 'Spec', message }
  }
  yield* checkRequest(spec.task)
  yield* checkAnnotations(spec)
  yield* checkTask(spec.task)
  yield* checkTemplates(spec)
  yield* checkMode(spec.mode)
  if (isJob(spec.mode)) {
    if (spec.update !== undefined) {
      yield invalid('Spec.UpdateConfig', 'Jobs may not have an update config')
    }
  } else {
    yield* checkUpdate(spec.update, { path: 'Spec.UpdateConfig', word: 'update' })
  }
  yield* checkEndpoint(spec)
  yield* checkUpdate(spec.rollback, { path: 'Spec.RollbackConfig', word: 'rollback' })
  yield* checkServiceLabels(spec)
  yield* checkBounds(spec)
}

/**
 * Validates the new spec of an existing service. Like Swarm, it throws `unimplemented` (501) if the
 * update changes the mode or the name.
 */
export function validateServiceChange(before: ServiceSpec, after: ServiceSpec): void {
  validateService(after)
  if (isOnEachNode(before.labels) !== isOnEachNode(after.labels)) {
    const text = eachNodeChangeText(
      before.labels[namespaceLabel] ?? 'STACK',
      isOnEachNode(after.labels),
    )
    throw new CodedError('invalid-argument', text, { detail: { path: 'Spec.Labels' } })
  }
  if (before.mode.type !== after.mode.type) {
    throw new CodedError('unimplemented', 'service mode change is not allowed', {
      detail: { path: 'Spec.Mode' },
    })
  }
  if (before.name !== after.name) {
    throw new CodedError('unimplemented', 'renaming services is not supported', {
      detail: { path: 'Spec.Name' },
    })
  }
}

export function eachNodeChangeText(stack: string, isAdded: boolean): string {
  const remedy = `run "agent stack rm ${stack}" first, which keeps the volumes`
  return isAdded
    ? `${eachNodeKey} cannot be added to a running stack: ${remedy}`
    : `${eachNodeKey} cannot be removed from a running stack: ${remedy}. If the file still has the key, deploy it with Skep 0.4.0 or later, because other clients ignore the key`
}

/** Performs the checks that Docker's daemon runs before Swarm sees the spec. */
function* checkRequest({ container, resources }: TaskSpec): Problems {
  const bad = (path: string, message: string): Problem => ({ code: 'bad-request', path, message })
  if (resources?.swapBytes !== undefined && (resources.limits?.memoryBytes ?? 0) === 0) {
    yield bad(
      `${template}.Resources.SwapBytes`,
      'memory swap provided, but no memory-limit was set',
    )
  }
  const credential = container.privileges?.credentialSpec
  if (credential !== undefined) {
    const path = `${containerPath}.Privileges.CredentialSpec`
    const message = credentialProblem(Object.keys(credential))
    if (message !== undefined) yield bad(path, `invalid CredentialSpec: ${message}`)
  }
  for (const [index, { file, isRuntime }] of (container.configs ?? []).entries()) {
    const path = `${containerPath}.Configs[${index}]`
    if (file === undefined && isRuntime === undefined) {
      yield bad(path, 'invalid Config: either File or Runtime should be set')
    }
    if (file !== undefined && isRuntime !== undefined) {
      yield bad(path, 'invalid Config: cannot specify both File and Runtime')
    }
  }
}

function credentialProblem(sources: readonly string[]): string | undefined {
  const names = ['config', 'file', 'registry'].filter((name) => sources.includes(name))
  const quoted = names.map((name) => `"${name}"`)
  const last = quoted.at(-1)
  if (last === undefined)
    return 'must either provide "file", "registry", or "config" for credential spec'
  if (quoted.length === 1) return undefined
  const comma = quoted.length > 2 ? ',' : ''
  const rest = quoted.slice(0, -1).join(', ')
  return `cannot specify both ${rest}${comma} and ${last} credential specs`
}

function* checkTask(task: TaskSpec): Problems {
  yield* checkResources(task.resources?.limits, `${template}.Resources.Limits`)
  yield* checkResources(task.resources?.reservations, `${template}.Resources.Reservations`)
  for (const { type, kind, value } of task.resources?.reservations?.generic ?? []) {
    const path = `${template}.Resources.Reservations.GenericResources`
    // Skep rejects a value below 1. Swarm accepts such a value, but then never finds a node for the
    // task.
    if (type === 'discrete' && value < 1) {
      yield invalid(path, `resource ${kind}: ${value} requested, but the minimum is 1`)
    }
  }
  yield* checkRestart(task.restart)
  yield* checkConstraints(task.placement?.constraints ?? [])
  yield* checkSecrets(task.container)
  yield* checkConfigs(task.container)
  yield* checkContainer(task.container)
}

function* checkResources(
  resources: ResourceLimits | ResourceReservations | undefined,
  path: string,
): Problems {
  const { nanoCpus = 0, memoryBytes = 0 } = resources ?? {}
  if (nanoCpus !== 0 && nanoCpus < limits.nanoCpusMin) {
    const given = formatFloat(nanoCpus / 1e9)
    const least = formatFloat(limits.nanoCpusMin / 1e9)
    yield invalid(`${path}.NanoCPUs`, `invalid cpu value ${given}: Must be at least ${least}`)
  }
  if (memoryBytes !== 0 && memoryBytes < limits.memoryBytesMin) {
    yield invalid(
      `${path}.MemoryBytes`,
      `invalid memory value ${memoryBytes}: Must be at least 4MiB`,
    )
  }
}

/**
 * Formats a number like Go's %g. Numbers below 1e-04 and numbers of 1e+06 or more are written with
 * a two-digit exponent.
 */
function formatFloat(value: number): string {
  const [mantissa, power] = value.toExponential().split('e')
  const exponent = Number(power)
  if (exponent >= -4 && exponent < 6) return String(value)
  const digits = String(Math.abs(exponent)).padStart(2, '0')
  return `${mantissa}e${exponent < 0 ? '-' : '+'}${digits}`
}

function* checkRestart(restart: RestartPolicy | undefined): Problems {
  const path = `${template}.RestartPolicy`
  if ((restart?.delayNs ?? 0) < 0) {
    yield invalid(`${path}.Delay`, 'TaskSpec: restart-delay cannot be negative')
  }
  if ((restart?.windowNs ?? 0) < 0) {
    yield invalid(`${path}.Window`, 'TaskSpec: restart-window cannot be negative')
  }
}

function* checkConstraints(constraints: readonly string[]): Problems {
  for (const [index, text] of constraints.entries()) {
    try {
      const why = parseConstraints([text]).map(whyUnsatisfiable)[0]
      if (why !== undefined) {
        yield invalid(`${template}.Placement.Constraints[${index}]`, `constraint ${text}: ${why}`)
      }
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      yield invalid(`${template}.Placement.Constraints[${index}]`, error.message)
    }
  }
}

interface Reference {
  readonly id: string
  readonly name: string
  readonly file?: FileTarget
  readonly hasTarget: boolean
}

function* checkSecrets(container: ContainerSpec): Problems {
  const references = (container.secrets ?? []).map(({ secretId, secretName, file }) => ({
    id: secretId,
    name: secretName,
    ...defined({ file }),
    hasTarget: file !== undefined,
  }))
  yield* checkReferences(references, { word: 'secret', path: `${containerPath}.Secrets` })
}

function* checkConfigs(container: ContainerSpec): Problems {
  const configs = container.configs ?? []
  const references = configs.map(({ configId, configName, file, isRuntime }) => ({
    id: configId,
    name: configName,
    ...defined({ file }),
    hasTarget: file !== undefined || isRuntime === true,
  }))
  yield* checkReferences(references, { word: 'config', path: `${containerPath}.Configs` })
  const wanted = container.privileges?.credentialSpec?.['config']
  if (wanted === undefined) return
  if (!configs.some(({ configId, isRuntime }) => configId === wanted && isRuntime === true)) {
    yield invalid(
      `${containerPath}.Privileges.CredentialSpec.Config`,
      `CredentialSpec references config '${wanted}', but that config isn't in config references with RuntimeTarget`,
    )
  }
}

function* checkReferences(
  references: readonly Reference[],
  { word, path }: { readonly word: string; readonly path: string },
): Problems {
  const nameOf = new Map<string, string>()
  for (const [index, { id, name, file, hasTarget }] of references.entries()) {
    const at = `${path}[${index}]`
    if (id === '' || name === '') yield invalid(at, `malformed ${word} reference`)
    else if (!hasTarget) yield invalid(at, `malformed ${word} reference, no target provided`)
    else if (file?.name === '') {
      yield invalid(at, `malformed file ${word} reference, invalid target file name provided`)
    } else if (file !== undefined) {
      const other = nameOf.get(file.name)
      if (other !== undefined) {
        yield invalid(
          at,
          `${word} references '${other}' and '${name}' have a conflicting target: '${file.name}'`,
        )
      }
      nameOf.set(file.name, name)
      yield* checkFile(file, { at, what: `${word} ${name}` })
    }
  }
}

/** A placeholder with the length of a real ID. */
const sampleId = 'x'.repeat(25)
/** Linux's limit on the length of a hostname (__NEW_UTS_LEN). */
const hostnameBytesMax = 64

/**
 * Expands the spec's templates for a sample task, to detect errors before the nodes expand them.
 */
function* checkTemplates({ task, name, labels }: ServiceSpec): Problems {
  const sample = {
    id: asId<TaskId>(sampleId),
    serviceId: asId<ServiceId>(sampleId),
    slot: 1,
    nodeId: asId<NodeId>(sampleId),
    serviceName: name,
    serviceLabels: labels,
    spec: task,
  }
  try {
    const node = { hostname: 'node', platform: { architecture: '', os: '' } }
    const { hostname = '' } = expandContainer(sample, node)
    const bytes = encodeText(hostname).length
    if (bytes > hostnameBytesMax) {
      yield invalid(
        `${containerPath}.Hostname`,
        `hostname ${quote(hostname)} has ${bytes} bytes, but the kernel's limit is ${hostnameBytesMax}: use a shorter hostname`,
      )
    }
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    yield invalid(containerPath, error.message)
  }
}

/**
 * Checks the owner and mode of a secret or config file. The owner must be a numeric ID. Swarm also
 * accepts a user name, but the service's tasks then never start.
 */
function* checkFile(
  file: FileTarget,
  { at, what }: { readonly at: string; readonly what: string },
): Problems {
  for (const [field, value] of [
    ['UID', file.uid],
    ['GID', file.gid],
  ] as const) {
    if (/^\d{1,10}$/.test(value) && Number(value) <= limits.userIdMax) continue
    yield invalid(
      `${at}.File.${field}`,
      `${what}: ${field} ${quote(value)} must be a number from 0 to ${limits.userIdMax}; user names cannot be resolved outside the container`,
    )
  }
  const most = limits.fileModeMax
  if (file.mode < 0 || file.mode > most) {
    const [mode, bound] = [file.mode, most].map((bits) => bits.toString(8))
    yield invalid(`${at}.File.Mode`, `${what}: Mode 0${mode} must be from 0 to 0${bound}`)
  }
}

function* checkContainer(container: ContainerSpec): Problems {
  const { image, mounts = [] } = container
  if (image === '') {
    yield invalid(`${containerPath}.Image`, 'ContainerSpec: image reference must be provided')
  } else if (parseImage(image) === undefined) {
    yield invalid(
      `${containerPath}.Image`,
      `ContainerSpec: ${quote(image)} is not a valid repository/tag`,
    )
  }
  const seen = new Set<string>()
  for (const [index, { target }] of mounts.entries()) {
    if (seen.has(target)) {
      yield invalid(
        `${containerPath}.Mounts[${index}].Target`,
        `ContainerSpec: duplicate mount point: ${target}`,
      )
    }
    seen.add(target)
  }
  for (const [index, server] of (container.dns?.nameservers ?? []).entries()) {
    // Reject a name server that is not an IP address. If even one service had such a name server,
    // Docker 29 clients could not list any services.
    if (parseIp(server.replace(/%.*/, '')) !== undefined) continue
    yield invalid(
      `${containerPath}.DNSConfig.Nameservers[${index}]`,
      `name server ${quote(server)} is not an IP address: specify an address such as 9.9.9.9 or 2620:fe::9`,
    )
  }
  yield* checkHealth(container)
  for (const [index, mount] of mounts.entries()) {
    yield* checkMount(mount, `${containerPath}.Mounts[${index}]`)
  }
}

function* checkHealth({ health }: ContainerSpec): Problems {
  if (health === undefined) return
  const path = `${containerPath}.Healthcheck`
  const durations = {
    Interval: health.intervalNs,
    Timeout: health.timeoutNs,
    StartPeriod: health.startPeriodNs,
    StartInterval: health.startIntervalNs,
  }
  for (const [name, ns = 0] of Object.entries(durations)) {
    if (ns !== 0 && ns < limits.healthDurationNsMin) {
      const least = formatDuration(limits.healthDurationNsMin)
      yield invalid(
        `${path}.${name}`,
        `ContainerSpec: ${name} in HealthConfig cannot be less than ${least}`,
      )
    }
  }
  if ((health.retries ?? 0) < 0) {
    yield invalid(`${path}.Retries`, 'ContainerSpec: Retries in HealthConfig cannot be negative')
  }
}

/**
 * Validates a mount. Swarm detects these problems only when each task starts, but Skep reports them
 * immediately.
 */
function* checkMount({ type, source = '', target }: Mount, path: string): Problems {
  if (type !== 'npipe' && !isAbsolute(target)) {
    yield invalid(`${path}.Target`, `invalid mount target, must be an absolute path: ${target}`)
  }
  const message = sourceProblem(type, source)
  if (message !== undefined) yield invalid(`${path}.Source`, message)
}

function sourceProblem(type: Mount['type'], source: string): string | undefined {
  if (type === 'bind' && !isAbsolute(source)) {
    return `invalid bind mount source, must be an absolute path: ${source}`
  }
  if (type === 'volume' && source.startsWith('/')) {
    return `invalid volume mount source, must not be an absolute path: ${source}`
  }
  if (type === 'tmpfs' && source !== '') return 'invalid tmpfs source, source must be empty'
  if (type === 'npipe' && source === '') return 'invalid npipe source, source must not be empty'
  return undefined
}

/**
 * Reports whether the path is absolute. A path that starts with a template is checked later, after
 * expansion.
 */
function isAbsolute(path: string): boolean {
  return path.startsWith('/') || path.startsWith('{{')
}

/**
 * A count at or above this value is a negative number that the client converted to an unsigned
 * integer.
 */
const signBit = 2 ** 63

function* checkMode(mode: ServiceMode): Problems {
  if (mode.type === 'replicated' && mode.replicas >= signBit) {
    yield invalid('Spec.Mode.Replicated.Replicas', 'Number of replicas must be non-negative')
  }
  if (mode.type !== 'replicated-job') return
  const path = 'Spec.Mode.ReplicatedJob'
  if (mode.maxConcurrent >= signBit) {
    yield invalid(`${path}.MaxConcurrent`, 'Maximum concurrent jobs must not be negative')
  }
  if (mode.totalCompletions >= signBit) {
    yield invalid(`${path}.TotalCompletions`, 'Total completed jobs must not be negative')
  }
}

function* checkUpdate(
  update: UpdateConfig | undefined,
  { path, word }: { readonly path: string; readonly word: 'update' | 'rollback' },
): Problems {
  const { delayNs = 0, monitorNs = 0, maxFailureRatio = 0 } = update ?? {}
  if (delayNs < 0) yield invalid(`${path}.Delay`, `TaskSpec: ${word}-delay cannot be negative`)
  if (monitorNs < 0) {
    yield invalid(`${path}.Monitor`, `TaskSpec: ${word}-monitor cannot be negative`)
  }
  if (maxFailureRatio < 0 || maxFailureRatio > 1) {
    yield invalid(
      `${path}.MaxFailureRatio`,
      `TaskSpec: ${word}-maxfailureratio cannot be less than 0 or bigger than 1`,
    )
  }
}

function* checkEndpoint(spec: ServiceSpec): Problems {
  const taken = new Map<number, readonly PortConfig[]>()
  for (const [index, port] of validPortsOf(spec).entries()) {
    const path = `Spec.EndpointSpec.Ports[${index}]`
    if (spec.endpoint?.mode === 'dnsrr' && !isHostMode(port)) {
      yield invalid(
        path,
        "EndpointSpec: port published with ingress mode can't be used with dnsrr mode",
      )
    }
    if ((port.publishedPort ?? 0) === 0) continue
    const same = taken.get(portKey(port)) ?? []
    const other = same.find((each) => portsConflict(each, port))
    if (other === undefined) taken.set(portKey(port), [...same, port])
    else
      yield invalid(path, `EndpointSpec: duplicate published ports provided${overlap(other, port)}`)
  }
}

/** Explains a conflict between two ports, if an address is involved. */
function overlap(...ports: readonly PortConfig[]): string {
  if (ports.every(({ hostAddress }) => hostAddress === undefined)) return ''
  const names = ports.map(
    ({ hostAddress = '*', publishedPort = 0, protocol }) =>
      `${withAddress(hostAddress, publishedPort)}/${protocol}`,
  )
  return `: ${names.join(' and ')} overlap, so remove one of them`
}

/** Leaves out the ports of an invalid label, which `checkServiceLabels` reports. */
function validPortsOf(spec: ServiceSpec): readonly PortConfig[] {
  try {
    return portsOf(spec)
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return spec.endpoint?.ports ?? []
  }
}

/** Checks the limits that only Skep has. core/base/limits.ts gives the reason for each limit. */
function* checkBounds(spec: ServiceSpec): Problems {
  const { container } = spec.task
  const mode = spec.mode
  if (mode.type === 'replicated') {
    yield* checkCount(mode.replicas, 'Spec.Mode.Replicated.Replicas')
  }
  if (mode.type === 'replicated-job') {
    yield* checkCount(mode.maxConcurrent, 'Spec.Mode.ReplicatedJob.MaxConcurrent')
    yield* checkCount(mode.totalCompletions, 'Spec.Mode.ReplicatedJob.TotalCompletions')
  }
  const ports = validPortsOf(spec)
  yield* checkLength(ports, { path: 'Spec.EndpointSpec.Ports', most: limits.portsMax })
  for (const [index, { targetPort, publishedPort = 0 }] of ports.entries()) {
    const path = `Spec.EndpointSpec.Ports[${index}]`
    if (targetPort < 1 || targetPort > limits.portMax) {
      yield invalid(`${path}.TargetPort`, portProblem('target', targetPort, 1))
    }
    if (publishedPort > limits.portMax) {
      yield invalid(`${path}.PublishedPort`, portProblem('published', publishedPort, 0))
    }
  }
  yield* checkLabels(container.labels ?? {}, `${containerPath}.Labels`)
  for (const [name, list] of Object.entries(container)) {
    const path = `${containerPath}: ${name}`
    if (Array.isArray(list)) yield* checkLength(list, { path, most: limits.listItemsMax })
  }
}

function portProblem(word: string, port: number, least: number): string {
  return `${word} port ${port} is out of range: use ${least} to ${limits.portMax}`
}

function* checkCount(count: number, path: string): Problems {
  if (count > limits.replicasMax && count < signBit) {
    yield invalid(
      path,
      `${count} tasks requested, but the limit for one service is ${limits.replicasMax}: use several services`,
    )
  }
}

function* checkLength(
  list: readonly unknown[],
  { path, most }: { readonly path: string; readonly most: number },
): Problems {
  if (list.length > most) {
    yield invalid(path, `${path} has ${list.length} items, but the limit is ${most}`)
  }
}
