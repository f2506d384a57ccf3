// Executes the steps of a plan on the leader. Each step is an ordinary command, which is validated,
// checked against its author's current grants and recorded in the audit trail.

import { allocatePorts } from '../../allocate/ports.ts'
import { present } from '../../base/assert.ts'
import { defined } from '../../base/defined.ts'
import { CodedError } from '../../base/error.ts'
import { asId, type ConfigId, type NetworkId, type SecretId } from '../../base/id.ts'
import { estimateSize } from '../../base/size.ts'
import { tasksInUse } from '../../control/reap.ts'
import { putShutdown, slotsOf } from '../../control/slots.ts'
import { putSpec } from '../../control/spec-change.ts'
import { isTaskChange } from '../../control/task-change.ts'
import { evidenceOf } from '../../control/version/fallback.ts'
import type { Network } from '../../object/network.ts'
import type { Service, ServiceSpec } from '../../object/service.ts'
import {
  type Intent,
  isBackward,
  type RevisionFile,
  type StackContent,
} from '../../object/stack-revision.ts'
import type { Task } from '../../object/task.ts'
import { mayAffectHosts } from '../../proxy-labels/foreign-routes.ts'
import { withoutProtections } from '../../spec/protections.ts'
import { withNetworks } from '../../spec/same-service.ts'
import { isSameTask } from '../../spec/same-task.ts'
import { validateNetwork } from '../../spec/validate.ts'
import { workloadShareOf } from '../../spec/workload.ts'
import { obsoleteFiles } from '../../stack/files.ts'
import { sentSpec } from '../../stack/plan.ts'
import { failureText } from '../../stack/plan-json.ts'
import type { StackState } from '../../stack/state.ts'
import type {
  NetworkStep,
  PlanStep,
  ReleaseStep,
  ServiceStep,
  StackPlan,
} from '../../stack/steps.ts'
import type { Draft } from '../../store/draft.ts'
import { partsOf, servicesOfStack } from '../../store/stack-history.ts'
import { hasReplacedPassword } from '../../store/target-warnings.ts'
import type { View } from '../../store/view.ts'
import { type Actor, runAs } from '../access/authored.ts'
import { specsOf } from '../access/stack.ts'
import type { CommandAnswer } from '../command.ts'
import type { CommandContext } from '../context.ts'
import { checkAuthSecret } from '../domains/host-middleware.ts'
import { createNetwork } from '../network.ts'
import { removeConfig, removeSecret, updateConfig, updateSecret } from '../objects.ts'
import { changeService, createService, removeService, serviceOf } from '../service.ts'

/** One log entry has at most this many steps, so that a large stack never keeps the leader busy. */
const batchStepsMax = 100
/** Each batch plans the whole stack again. Beyond this many steps, that leaves time for only half a batch. */
const longPlanSteps = 1_200
/** The controllers and Raft need the rest of an entry's 4 MiB. */
const batchBytesMax = 2 * 1024 * 1024
/** One log entry causes at most this fraction of the work of the largest stack. */
const batchShareMax = 0.1
/** The allocation of a subnet examines all networks and tasks. */
const networkShare = batchShareMax / 20
/** A change to a service with host names rebuilds the table of all routes. */
const hostShare = batchShareMax / 40

export interface StepContext extends CommandContext {
  readonly stack: string
  readonly actor: Actor
  readonly intent: Intent
}

export interface Batch {
  readonly steps: readonly PlanStep[]
  /** The position in the revision at which the next batch continues, unless this is the last one. */
  readonly cursor?: number
}

/** Chooses the steps for the next log entry. The services before `cursor` have been applied. */
export function nextBatch(view: View, { steps: all }: StackPlan, cursor: number): Batch {
  const open = all.filter(
    (step) => step.type !== 'service' || (step.index >= cursor && step.action !== 'keep'),
  )
  const stepsMax = all.length > longPlanSteps ? batchStepsMax / 2 : batchStepsMax
  let [sizeBytes, share] = [0, 0]
  const count = open.findIndex((step, at) => {
    sizeBytes += sizeOf(view, step)
    share += shareOf(step)
    return at >= stepsMax || (at > 0 && (sizeBytes > batchBytesMax || share > batchShareMax))
  })
  const next = open[count]
  if (next === undefined) return { steps: open }
  // A service that has released something must not be left with its old spec.
  const released = open
    .slice(0, count)
    .flatMap((step) => (step.type === 'release' ? step.service : []))
  // The next plan no longer sees the protections of the services that this batch removes or changes.
  const gone = new Set(
    open
      .slice(0, next.type === 'service' ? count : 0)
      .flatMap((step) =>
        step.type === 'remove' || step.type === 'release' ? step.service.spec : [],
      ),
  )
  const isHeir = ({ predecessors }: ServiceStep): boolean =>
    predecessors.some((each) => gone.has(each) && withoutProtections(each, () => true) !== each)
  const isDue = (step: PlanStep, at: number): boolean =>
    at < count ||
    (step.type === 'service' && (isHeir(step) || released.some((each) => each === step.before)))
  return { steps: open.filter(isDue), cursor: next.type === 'service' ? next.index : cursor }
}

function shareOf(step: PlanStep): number {
  if (step.type === 'network') return networkShare
  if (step.type !== 'service') return 0
  const { spec } = step.wanted
  return Math.max(workloadShareOf(spec), mayAffectHosts(spec) ? hostShare : 0)
}

function sizeOf(view: View, step: PlanStep): number {
  if (step.type === 'file') return estimateSize(view.get(step.file.kind, step.file.id))
  if (step.type === 'network') return estimateSize(step.spec)
  if (step.type !== 'service') return estimateSize(view.tasksOfService(step.service.id))
  // A service also holds its previous spec and its last healthy one.
  return estimateSize(step.wanted.spec) + 2 * estimateSize(step.before?.stored)
}

/** Executes a step, and returns its warnings. An error names the object of the step. */
export function executeStep(draft: Draft, step: PlanStep, context: StepContext): readonly string[] {
  try {
    return execute(draft, step, context)
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    throw new CodedError(error.code, `${failureText(step)}: ${error.message}`, {
      cause: error,
    })
  }
}

function execute(draft: Draft, step: PlanStep, context: StepContext): readonly string[] {
  switch (step.type) {
    case 'remove':
      return runAs(draft, { type: 'service.remove', id: step.service.id }, removeService, context)
        .warnings
    case 'release':
      release(draft, step)
      return []
    case 'network':
      if (step.action !== 'create') return changeNetwork(draft, step, context)
      return runAs(draft, { type: 'network.create', spec: step.spec }, createNetwork, context)
        .warnings
    case 'file':
      return relabel(draft, step.file, context).warnings
    case 'service':
      return putService(draft, step, context)
  }
}

function putService(draft: Draft, step: ServiceStep, context: StepContext): readonly string[] {
  const sent = withNetworks(sentSpec(step), (name) => draft.named('network', name)?.id)
  const spec = withDistinctBuild(draft, step, sent)
  const { registryAuth, imageId, imageOrigin } = step.wanted
  const fields = { spec, ...defined({ registryAuth, imageId, imageOrigin }) }
  // A rollback may restore a label that a deploy key has stored without its grant.
  const isTrusted = context.intent === 'deploy' && context.actor.rights.role === 'admin'
  const around = { ...context, predecessors: step.predecessors, isTrusted }
  if (step.before === undefined)
    return runAs(draft, { type: 'service.create', ...fields }, createService, around).warnings
  const before = serviceOf(draft, step.before.id)
  const { id, version } = before
  const command = { type: 'service.update', id, version, rollback: false, ...fields } as const
  const isRepeated = step.action === 'repeat'
  const { warnings } = runAs(draft, command, isRepeated ? repeatService : changeService, around)
  const after = serviceOf(draft, id)
  if (
    !isRepeated &&
    isBackward(context.intent) &&
    after.job === undefined &&
    isTaskChange(before.spec, after.spec)
  ) {
    // This status applies the service's rollback settings, and a failure does not undo the rollback.
    const message = `stack ${context.stack} is rolled back`
    const updateStatus = { state: 'rollback_started', startedAtMs: draft.nowMs, message } as const
    draft.put<Service>({ ...after, updateStatus, healthySpec: after.spec })
  }
  return warnings
}

/** An absent node may still run an abandoned build with the same spec, which must not pass for this one. */
function withDistinctBuild(
  view: View,
  { before, wanted }: ServiceStep,
  spec: ServiceSpec,
): ServiceSpec {
  if (!before || wanted.imageId === undefined || !isTaskChange(before.stored, spec)) return spec
  const others = view
    .tasksOfService(before.id)
    .filter(({ imageId }) => imageId !== undefined && imageId !== wanted.imageId)
  if (!others.some((task) => isSameTask(task.spec, spec.task))) return spec
  const forceUpdate = 1 + Math.max(...others.map((task) => task.spec.forceUpdate))
  return { ...spec, task: { ...spec.task, forceUpdate } }
}

/** Sends an unchanged spec again, and keeps the target of `service rollback`. */
const repeatService: typeof changeService = (draft, command, context) => {
  const { previousSpec } = serviceOf(draft, command.id)
  const answer = changeService(draft, command, context)
  draft.put<Service>({ ...serviceOf(draft, command.id), ...defined({ previousSpec }) })
  return answer
}

/** Taking something from a service needs no grant, and the service's own update follows. */
function release(draft: Draft, { service: { id }, spec, isStopping }: ReleaseStep): void {
  const { previousSpec: _previous, healthySpec: _healthy, ...service } = serviceOf(draft, id)
  const ports = allocatePorts(draft, {
    serviceId: id,
    spec,
    had: service.endpoint.ports,
  })
  draft.put<Service>({ ...service, spec, endpoint: { ...service.endpoint, ports } })
  if (isStopping) stopTasks(draft, draft.tasksOfService(id))
}

/** A service whose data has passed to another service must not get it back by its own rollback. */
export function sealReleases(draft: Draft, steps: readonly PlanStep[]): void {
  for (const step of steps) {
    if (step.type !== 'release' || !step.isStopping) continue
    const {
      previousSpec: _previous,
      healthySpec: _healthy,
      ...service
    } = serviceOf(draft, step.service.id)
    draft.put<Service>(service)
  }
}

function stopTasks(draft: Draft, tasks: readonly Task[]): void {
  // The change to the tasks wakes the controllers anyway.
  for (const task of tasks) putShutdown({ draft, wake: () => undefined }, task)
}

function changeNetwork(
  draft: Draft,
  { action, id, spec }: Extract<NetworkStep, { readonly id: NetworkId }>,
  context: StepContext,
): readonly string[] {
  // Both changes need the rights with which the network could be created.
  const command = { type: 'network.create', spec } as const
  if (action === 'update') {
    const update = (watched: Draft): CommandAnswer => {
      validateNetwork(spec)
      const network = present(watched.get('network', id), 'the network')
      const { attachable, labels } = spec
      watched.put<Network>({ ...network, spec: { ...network.spec, attachable, labels } })
      return { id, warnings: [] }
    }
    return runAs(draft, command, update, context).warnings
  }
  stopTasks(draft, draft.tasksOfNetwork(id))
  draft.remove('network', id)
  const created = runAs(draft, command, createNetwork, context)
  const moved = (each: ServiceSpec): ServiceSpec =>
    withNetworks(each, (target) => (target === id ? created.id : undefined))
  for (const service of servicesOfStack(draft, context.stack)) {
    if (!service.spec.task.networks.some(({ target }) => target === id)) continue
    const { previousSpec, healthySpec, endpoint } = service
    const virtualIps = endpoint.virtualIps.filter(({ networkId }) => networkId !== id)
    putSpec(draft, {
      service: {
        ...service,
        endpoint: { ...endpoint, virtualIps },
        ...defined({ healthySpec: healthySpec && moved(healthySpec) }),
      },
      spec: moved(service.spec),
      previousSpec: previousSpec && moved(previousSpec),
    })
  }
  return created.warnings
}

function relabel(
  draft: Draft,
  { kind, id, name, labels }: RevisionFile,
  context: StepContext,
): CommandAnswer {
  const fields = {
    version: draft.get(kind, id)?.version ?? 0,
    spec: { name, labels, data: new Uint8Array() },
  }
  const activate: typeof updateSecret = (watched, command) => {
    const answer = updateSecret(watched, command)
    checkAuthSecret(watched, present(watched.get('secret', id), 'the secret').spec)
    return answer
  }
  return kind === 'secret'
    ? runAs(draft, { type: 'secret.update', id: asId<SecretId>(id), ...fields }, activate, context)
    : runAs(
        draft,
        { type: 'config.update', id: asId<ConfigId>(id), ...fields },
        updateConfig,
        context,
      )
}

/** Removes the versions of the stack's secrets and configs that no service, task or revision needs. */
export function removeOldFiles(
  draft: Draft,
  state: StackState,
  content: StackContent,
  context: StepContext,
): void {
  const contents = partsOf(draft, state.stack).map((part) => part.content)
  const specs = [
    ...contents.flatMap(({ services }) => services.map(({ spec }) => spec)),
    ...servicesOfStack(draft, state.stack).flatMap((service) => [
      ...specsOf(service),
      ...(service.hold?.versions ?? []).flatMap(({ version }) =>
        version ? { ...service.spec, task: version.spec } : [],
      ),
      ...specsOfOlderTasks(draft, service),
    ]),
  ]
  const kept = contents.flatMap(({ files }) => files)
  for (const { kind, id } of obsoleteFiles(state, content, { specs, kept }).slice(
    0,
    batchStepsMax,
  )) {
    // This version may have the only password that opens the backups, so only a user may remove it.
    const secret = draft.get('secret', id)
    if (secret !== undefined && hasReplacedPassword(draft, secret)) continue
    try {
      draft.atomically(() => {
        if (kind === 'secret')
          runAs(draft, { type: 'secret.remove', id: asId<SecretId>(id) }, removeSecret, context)
        else runAs(draft, { type: 'config.remove', id: asId<ConfigId>(id) }, removeConfig, context)
      })
    } catch (error) {
      // Something outside the stack uses this version. The next deployment tries again.
      if (!(error instanceof CodedError)) throw error
    }
  }
}

/** A node may have missed more revisions than the history holds, and must be able to restart its task. */
function specsOfOlderTasks(draft: Draft, service: Service): readonly ServiceSpec[] {
  const { id, spec, specVersion } = service
  return slotsOf(draft.tasksOfService(id))
    .flatMap((slot) => [...tasksInUse(slot), ...evidenceOf(draft, service, slot, draft.nowMs)])
    .filter((task) => task.specVersion !== specVersion)
    .map((task) => ({ ...spec, task: task.spec }))
}
