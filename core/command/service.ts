// Implements the commands that create, update, roll back and remove services. The commands write
// the service object, and the controllers create and stop its tasks in the same step.

import { allocateVips } from '../allocate/addresses.ts'
import { checkFixedAddresses } from '../allocate/fixed-addresses.ts'
import { lanWarnings } from '../allocate/lan-services.ts'
import { allocatePorts } from '../allocate/ports.ts'
import { parseCron, zoneExamples } from '../base/cron.ts'
import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import { makeId, type ServiceId } from '../base/id.ts'
import { formatTime } from '../base/time.ts'
import { findCycle } from '../control/dependency-cycle.ts'
import { checkOneOff } from '../control/fleet/restore.ts'
import { imageIdsAfter, restoredImageIds } from '../control/images/image-ids.ts'
import { withImageRollback, withoutStaleCheck } from '../control/images/image-rollback.ts'
import { newJob } from '../control/jobs.ts'
import { withLeftVolumes } from '../control/replica-volumes.ts'
import { putSpec } from '../control/spec-change.ts'
import { removeTasks } from '../control/stop-order.ts'
import { isTaskChange } from '../control/task-change.ts'
import { withFallbacks } from '../control/version/fallback.ts'
import { isGoodVersion } from '../control/version/last-good.ts'
import { isHeldOn } from '../control/version/node-version.ts'
import { dependenciesOf, dependsOnLabel } from '../object/dependency.ts'
import { socketDefaultAfter } from '../object/docker-socket.ts'
import { imageScheduleLabel } from '../object/image-policy.ts'
import { macOption } from '../object/lan.ts'
import { onDisconnectLabel } from '../object/lease.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { oneOffLabel } from '../object/one-off.ts'
import { nextRunDateMs, scheduleLabel } from '../object/schedule.ts'
import { isGlobal, type Service, type ServiceSpec } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import { isWanted } from '../object/task.ts'
import { replicaPaths, withImpliedMounts } from '../object/volume/replica-volumes.ts'
import {
  backupScheduleLabel,
  backupTargetLabel,
  backupVerifyLabel,
  failoverLabel,
} from '../object/volume/storage-labels.ts'
import { staysWithData } from '../object/volume/volume.ts'
import { findContradiction, isNodeKey, parseConstraints } from '../spec/constraint.ts'
import { withInheritedHostname } from '../spec/default-hostname.ts'
import { serviceLabelWarnings } from '../spec/ignored-labels.ts'
import { imagePolicyObstacle } from '../spec/image-policy.ts'
import { describeLabel, labelRowAt } from '../spec/label-table.ts'
import { liftLabels, writtenLabels } from '../spec/lifted-labels.ts'
import { serviceLabelFault } from '../spec/own-labels.ts'
import {
  effectiveLabels,
  protectionLabels,
  protectionWarnings,
  withKeptValues,
} from '../spec/protections.ts'
import { validateReferences } from '../spec/references.ts'
import { serviceRollbackWarnings } from '../spec/rollback-warnings.ts'
import { isSameService } from '../spec/same-service.ts'
import { isSameTask } from '../spec/same-task.ts'
import { restartCommand } from '../spec/service-advice.ts'
import { makeServiceName } from '../spec/service-name.ts'
import { withoutStop } from '../spec/stopped.ts'
import { retentionNotes } from '../spec/storage-rules.ts'
import { checkSupported } from '../spec/supported.ts'
import { updaterWarnings } from '../spec/updaters.ts'
import { validateService, validateServiceChange } from '../spec/validate-service.ts'
import { changeWarnings } from '../stack/change-warnings.ts'
import { openPilotText } from '../stack/pilot.ts'
import type { Draft } from '../store/draft.ts'
import { requireCapability } from '../store/level.ts'
import { unusableTargetWarnings } from '../store/target-warnings.ts'
import type { View } from '../store/view.ts'
import type { Voting } from '../store/voters.ts'
import { formatGrants, missingGrants } from './access/grants.ts'
import { serviceNeeds } from './access/needs.ts'
import { delegatedStacks, grantsOfStack } from './access/stack.ts'
import type { Command, CommandAnswer } from './command.ts'
import type { CommandContext } from './context.ts'
import { dockerPathWarnings } from './docker-paths.ts'
import { checkHosts, hostWarnings } from './domains/hosts.ts'
import { hostDnsWarnings, localNetworkWarnings } from './network.ts'
import { scopeWarnings } from './scope-warnings.ts'
import { followHold, withoutHoldLabel } from './swarm-hold.ts'
import { checkTrustOfRun, distrustWarnings } from './trusted-nodes.ts'
import { checkVersion } from './version.ts'
import { recordLeftService } from './volume/left-service.ts'
import { checkWriters } from './volume/second-writers.ts'
import { volumeWarnings } from './volume/volume-warnings.ts'

export function createService(
  draft: Draft,
  command: Extract<Command, { type: 'service.create' }>,
  context: CommandContext,
): CommandAnswer {
  const asked = withLeftVolumes(
    draft,
    withShmSize(named(draft, withoutHoldLabel(command.spec), context)),
  )
  const { spec, warnings } = withLiftedLabels(draft, asked, context)
  validateService(spec)
  checkSupported(spec)
  checkReferences(draft, spec)
  checkName(draft, spec.name)
  checkOneOff(draft, spec)
  checkTrustOfRun(draft, spec)
  checkHosts(draft, spec, undefined)
  checkFixedAddresses(draft, spec, undefined)
  const id = makeId<ServiceId>(context.random)
  const job = newJob(spec, draft)
  draft.put<Service>({
    kind: 'service',
    id,
    spec,
    specVersion: draft.index,
    endpoint: {
      ports: allocatePorts(draft, { serviceId: id, spec }),
      virtualIps: allocateVips(draft, { id, spec, had: [] }),
    },
    ...defined({ job, registryAuth: command.registryAuth, losses: command.losses }),
    ...defined({ unattended: unattendedIn(draft, spec) }),
    ...socketDefaultAfter(draft.named('service', spec.labels[oneOffLabel] ?? ''), spec),
    ...defined({ imageOrigin: command.imageOrigin }),
    ...imageIdsAfter(undefined, { spec, imageId: command.imageId }),
  })
  followHold(draft, id, { asked: command.spec })
  const ofWriters = checkWriters(draft, { id, listedIndex: command.listedIndex })
  return {
    id,
    warnings: [
      ...warnings,
      ...scheduleNotes(serviceOf(draft, id)),
      ...serviceWarnings(draft, spec),
      ...ofWriters,
      ...changeWarnings(draft, undefined, spec, context),
    ],
  }
}

/** Returns notes that give a scheduled job's first run, and explain the retention of backups. */
export function scheduleNotes({ spec, job }: Service): readonly string[] {
  const next = job && nextRunDateMs(job)
  const first =
    next === undefined
      ? []
      : [`Service ${spec.name} has a schedule and first runs at ${formatTime(next)}.`]
  return [...first, ...retentionNotes(spec)]
}

/** Returns warnings about a valid spec that may not behave as the user expects. */
export function serviceWarnings(view: View, spec: ServiceSpec): readonly string[] {
  const preferences = spec.task.placement?.preferences ?? []
  const obstacle = imagePolicyObstacle(spec)
  return [
    ...(obstacle === undefined
      ? []
      : [`Service ${spec.name} is not updated automatically, because ${obstacle}.`]),
    ...preferences
      .filter(({ spread }) => !isNodeKey(spread))
      .map(
        ({ spread }) =>
          `Placement preference spread=${spread} is ignored, because nodes have no such attribute.`,
      ),
    ...spec.task.networks.flatMap(({ target, driverOptions = {} }) => {
      const names = Object.keys(driverOptions).filter((name) => name !== macOption)
      const network = view.get('network', target)?.spec.name ?? target
      return names.length === 0
        ? []
        : [`These driver options of network ${network} have no effect: ${names.join(', ')}.`]
    }),
    ...constraintWarnings(spec),
    ...localNetworkWarnings(view, spec),
    ...lanWarnings(view, spec),
    ...hostDnsWarnings(view, spec),
    ...leaseWarnings(view, spec),
    ...volumeWarnings(view, spec),
    ...unusableTargetWarnings(view, spec),
    ...dockerPathWarnings(view, spec),
    ...updaterWarnings(spec),
    ...serviceLabelWarnings(spec),
    ...hostWarnings(view, spec),
    ...scopeWarnings(view, spec),
    ...distrustWarnings(view, spec),
  ]
}

/** A task keeps the label with which it was created, because a disconnected node would miss a change. */
function leaseWarnings(view: View, wanted: ServiceSpec): readonly string[] {
  const { name, labels, task: spec } = wanted
  const service = labels[failoverLabel] ? undefined : view.named('service', name)
  const isOutdated = (task: Task): boolean =>
    (task.serviceLabels[onDisconnectLabel] === 'stop') !== (labels[onDisconnectLabel] === 'stop') &&
    isWanted(task) &&
    isSameTask(task.spec, spec)
  if (service === undefined || service.job || !view.tasksOfService(service.id).some(isOutdated))
    return []
  return [
    `The change of the label ${onDisconnectLabel} applies only to new tasks of ${name}. To replace the present ones, run "${restartCommand(wanted)}".`,
  ]
}

function constraintWarnings({ name, task }: ServiceSpec): readonly string[] {
  const pair = findContradiction(parseConstraints(task.placement?.constraints ?? []))
  if (pair === undefined) return []
  const both = pair.map(({ key, operator, value }) => `${key}${operator}${value}`).join(' and ')
  return [
    `Service ${name} cannot run, because no node can satisfy both ${both}. Remove one of these constraints. To allow several nodes, give them the same label, and require that label.`,
  ]
}

/** Changes a service by hand. During a pilot, it is unclear which nodes should get other tasks. */
export function updateService(
  draft: Draft,
  command: Extract<Command, { type: 'service.update' }>,
  { nonVoterIds = [] }: Voting = {},
): CommandAnswer {
  const { id, spec, pilot } = serviceOf(draft, command.id)
  const answer = changeService(draft, command, { nonVoterIds })
  const refusal = isGlobal(spec.mode)
    ? openPilotText(draft, spec.labels[namespaceLabel] ?? '')
    : undefined
  if (refusal === undefined) return answer
  const next = serviceOf(draft, id).spec
  const isLeaving = spec.labels[namespaceLabel] !== next.labels[namespaceLabel]
  // A service that the pilot leaves unchanged may be restarted, which no rollback undoes.
  const { forceUpdate } = pilot ? spec.task : next.task
  const allowed = { ...spec, task: { ...spec.task, forceUpdate } }
  if (isLeaving || isTaskChange(withoutStop(allowed), withoutStop(next)))
    throw new CodedError('conflict', `service ${spec.name} was not changed, because ${refusal}`)
  return answer
}

export function changeService(
  draft: Draft,
  command: Extract<Command, { type: 'service.update' }>,
  context: Pick<CommandContext, 'isTrusted' | 'nonVoterIds'>,
): CommandAnswer {
  const service = serviceOf(draft, command.id)
  checkVersion(service, command.version)
  if (command.rollback) return rollBack(draft, service, context)
  const paths = replicaPaths(service.spec.name, service.spec.task)
  const sent = withInheritedHostname(withoutHoldLabel(command.spec), service.spec)
  const asked = withImpliedMounts(withShmSize(sent, service.spec), paths)
  const { spec, warnings: ofLabels } = withLiftedLabels(draft, asked, context)
  validateServiceChange(service.spec, spec)
  checkSupported(spec)
  checkReferences(draft, spec)
  checkHosts(draft, spec, service.id)
  checkFixedAddresses(draft, spec, service.id)
  const { registryAuth: auth, previousRegistryAuth: before = auth } = service
  const kept = command.registryAuthFrom === 'previous-spec' ? before : auth
  const registryAuth = command.registryAuth ?? kept
  const healthySpec =
    service.pilot === undefined && isGoodVersion(draft, service, draft.nowMs)
      ? service.spec
      : service.healthySpec
  // An update that changes nothing, or only stops or starts the service, must not destroy the target
  // of a rollback.
  const isRepeated = isSameService(withoutStop(service.spec), withoutStop(spec))
  const previousSpec = (isRepeated && service.previousSpec) || service.spec
  putSpec(draft, {
    service: {
      // The nodes that have fallen back try again, unless the update is not meant for them.
      ...withFallbacks(withoutStaleCheck(service, spec), (id) => isHeldOn(draft, service, id)),
      ...socketDefaultAfter(service, spec),
      ...defined({ registryAuth, previousRegistryAuth: isRepeated ? before : auth, healthySpec }),
      ...defined({ imageOrigin: command.imageOrigin }),
      ...imageIdsAfter(service, { spec, imageId: command.imageId }, [
        previousSpec,
        healthySpec ?? previousSpec,
      ]),
    },
    spec,
    previousSpec,
    unattended: unattendedIn(draft, spec),
  })
  followHold(draft, service.id, { asked: command.spec, before: service.spec })
  const warnings = [
    ...ofLabels,
    ...changeWarnings(draft, service, spec, context),
    ...serviceWarnings(draft, spec),
    ...protectionWarnings(service.spec, spec),
    ...retentionNotes(spec, service.spec),
    ...checkWriters(draft, {
      id: service.id,
      before: service.spec,
      listedIndex: command.listedIndex,
    }),
  ]
  return { id: service.id, warnings }
}

/** No user watches the changes to a followed stack. */
function unattendedIn(view: View, { labels }: ServiceSpec): Service['unattended'] {
  return view.get('stack', labels[namespaceLabel] ?? '')?.source === undefined ? undefined : 'stack'
}

/** Applies the labels for copies and backups that are on the service's container or volumes. */
function withLiftedLabels(
  draft: Draft,
  asked: ServiceSpec,
  { isTrusted }: Pick<CommandContext, 'isTrusted'>,
): ReturnType<typeof liftLabels> {
  const written = { ...asked, labels: writtenLabels(asked.labels) }
  const active = draft.named('service', asked.name)?.spec.labels ?? {}
  const faultOf = (spec: ServiceSpec, label: string): string | undefined => {
    try {
      // As under `deploy.labels`, a protection that the service already has needs no grant.
      const isFree = isTrusted || active[label] === spec.labels[label]
      const fault =
        serviceLabelFault(spec, label) ?? (isFree ? undefined : grantFault(draft, written, spec))
      if (fault !== undefined) return fault
      checkTimeZone(draft, spec)
      checkLabelLevels(draft, spec)
      return undefined
    } catch (error) {
      if (error instanceof CodedError) return error.message
      throw error
    }
  }
  const lifted = liftLabels(written, faultOf)
  const kept = withKeptValues(written, active, lifted.spec.labels)
  if (kept === written) return lifted
  const { spec } = liftLabels(kept, faultOf)
  const notes = protectionLabels.flatMap((label) =>
    spec.labels[label] && !lifted.spec.labels[label]
      ? `Service ${spec.name} keeps ${describeLabel(label, spec.labels[label])}.`
      : [],
  )
  return notes.length === 0 ? lifted : { ...lifted, spec, warnings: [...lifted.warnings, ...notes] }
}

/** A lifted label must not take a service beyond its grants, or its stack could not deploy it. */
function grantFault(view: Draft, written: ServiceSpec, lifted: ServiceSpec): string | undefined {
  const stack = written.labels[namespaceLabel] ?? ''
  if (!delegatedStacks(view).includes(stack)) return undefined
  const had = [...grantsOfStack(view, stack), ...serviceNeeds(written, { view, stack })]
  // A schedule is lifted before its target, but needs the grant for that target.
  const target = defined({ [backupTargetLabel]: effectiveLabels(written)[backupTargetLabel] })
  const spec = lifted.labels[backupScheduleLabel]
    ? { ...lifted, labels: { ...target, ...lifted.labels } }
    : lifted
  const missing = missingGrants(serviceNeeds(spec, { view, stack }), had)
  if (missing.length === 0) return undefined
  return `the stack lacks a grant; run "agent stack allow ${stack} ${formatGrants(missing)}", and deploy again`
}

/**
 * Keeps the previous size of /dev/shm if the spec omits it, because Docker's clients drop this
 * field when they update a service. A size of 0 removes the setting.
 */
function withShmSize(spec: ServiceSpec, before?: ServiceSpec): ServiceSpec {
  const { shmBytes = before?.task.container.shmBytes, ...rest } = spec.task.container
  const container = shmBytes ? { ...rest, shmBytes } : rest
  return { ...spec, task: { ...spec.task, container } }
}

/**
 * Implements `service rollback` by swapping the current and previous specs. A second rollback
 * therefore undoes the first.
 */
function rollBack(draft: Draft, service: Service, voting: Voting): CommandAnswer {
  if (service.previousSpec === undefined) {
    throw new CodedError(
      'failed-precondition',
      `service ${service.id} does not have a previous spec`,
    )
  }
  checkReferences(draft, service.previousSpec)
  checkHosts(draft, service.previousSpec, service.id)
  checkFixedAddresses(draft, service.previousSpec, service.id)
  const { registryAuth: auth, previousRegistryAuth: registryAuth = auth, previousSpec } = service
  const rolled = putSpec(draft, {
    service: {
      ...withImageRollback(service, { target: previousSpec, isRejected: true }),
      ...restoredImageIds(service, previousSpec),
      ...defined({ registryAuth, previousRegistryAuth: auth }),
    },
    spec: previousSpec,
    previousSpec: service.spec,
  })
  const warnings = [
    ...protectionWarnings(service.spec, previousSpec),
    ...serviceRollbackWarnings(service.spec, previousSpec),
    ...checkWriters(draft, {
      id: service.id,
      before: service.spec,
      listedIndex: undefined,
      isRollback: true,
    }),
    ...changeWarnings(draft, service, previousSpec, voting),
  ]
  // A job has no rolling update. It simply runs again with the restored spec.
  if (rolled.job !== undefined) return { id: service.id, warnings }
  draft.put<Service>({
    ...rolled,
    updateStatus: {
      state: 'rollback_started',
      startedAtMs: draft.nowMs,
      message: 'manually requested rollback',
    },
  })
  return { id: service.id, warnings }
}

/** Removes the service and marks its tasks to be stopped and deleted. */
export function removeService(
  draft: Draft,
  command: Extract<Command, { type: 'service.remove' }>,
): CommandAnswer {
  const service = serviceOf(draft, command.id)
  recordLeftService(draft, service)
  draft.remove('service', service.id)
  removeTasks(draft, service)
  return { id: service.id, warnings: [] }
}

/**
 * Requests a single rebalancing, which spreads the service's tasks evenly over the nodes. Throws
 * `invalid-argument` for global services, jobs and services with volumes.
 */
export function rebalanceService(
  draft: Draft,
  command: Extract<Command, { type: 'service.rebalance' }>,
): CommandAnswer {
  const service = serviceOf(draft, command.id)
  const { mode, name, task, labels } = service.spec
  if (mode.type !== 'replicated') {
    const text = `service ${name} is ${mode.type}: only replicated services can be rebalanced`
    throw new CodedError('invalid-argument', text)
  }
  if (staysWithData({ spec: task, serviceLabels: labels })) {
    const text = `service ${name} cannot be rebalanced: its tasks must stay on the nodes that store its volumes`
    throw new CodedError('invalid-argument', text)
  }
  draft.put<Service>({ ...service, isRebalancing: true })
  return { id: service.id, warnings: [] }
}

/** Returns the spec with a generated name if the user did not choose a name. */
function named(draft: Draft, spec: ServiceSpec, context: CommandContext): ServiceSpec {
  if (spec.name !== '') return spec
  const isTaken = (name: string): boolean => draft.named('service', name) !== undefined
  return { ...spec, name: makeServiceName(context.random, isTaken) }
}

/**
 * Throws if the spec refers to a missing secret, config, network or time zone, or if it creates a
 * dependency cycle. Also throws if the spec needs a feature that some managers lack.
 */
function checkReferences(draft: Draft, spec: ServiceSpec): void {
  checkTimeZone(draft, spec)
  checkLabelLevels(draft, spec)
  checkDependencyCycles(draft, spec)
  validateReferences(spec, {
    secret: (id) => draft.get('secret', id),
    config: (id) => draft.get('config', id),
    network: (id) => draft.get('network', id),
  })
}

function checkName(draft: Draft, name: string): void {
  if (draft.named('service', name) === undefined) return
  throw new CodedError(
    'already-exists',
    `name conflicts with an existing object: service ${name} already exists`,
  )
}

export function serviceOf(draft: Draft, id: ServiceId): Service {
  const service = draft.get('service', id)
  if (service === undefined) throw new CodedError('not-found', `service ${id} not found`)
  return service
}

/** Rejects dependency cycles. A dependency on a service that does not exist yet is allowed. */
function checkDependencyCycles(draft: Draft, { name, labels }: ServiceSpec): void {
  const circle = findCycle(draft, name, dependenciesOf(labels))
  if (circle === undefined) return
  const text = `label ${dependsOnLabel}: these services would wait for each other, and none would start: ${circle.join(' -> ')}`
  throw new CodedError('invalid-argument', text)
}

function checkLabelLevels(draft: Draft, { labels }: ServiceSpec): void {
  for (const [label, value] of Object.entries(labels)) {
    const { capability, isGated } = labelRowAt(label, 'service') ?? {}
    if (capability === undefined || value === '' || isGated?.(value) === false) continue
    try {
      requireCapability(draft, capability)
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      throw new CodedError(error.code, `label ${label}: ${error.message}`, { cause: error })
    }
  }
}

function checkTimeZone(draft: Draft, { labels }: ServiceSpec): void {
  for (const label of [scheduleLabel, backupScheduleLabel, backupVerifyLabel, imageScheduleLabel]) {
    const zone = labels[label] ? parseCron(labels[label]).zone : undefined
    if (typeof zone !== 'string') continue
    if (draft.zoneOffset(zone, draft.nowMs) === undefined) {
      const text = `label ${label}: unknown time zone "${zone}": ${zoneExamples}`
      throw new CodedError('invalid-argument', text)
    }
    requireCapability(draft, 'time-zones')
  }
}
