// Previews and changes whole stacks: POST /skep/stacks/{name}/plan, /deploy, /promote and /rollback.

import { defined } from '../../../core/base/defined.ts'
import { equal } from '../../../core/base/equal.ts'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import { lookUp } from '../../../core/base/look-up.ts'
import type { JsonRecord } from '../../../core/base/loose-json.ts'
import * as schema from '../../../core/base/schema.ts'
import { nsPerMs } from '../../../core/base/time.ts'
import { serviceWarnings } from '../../../core/command/service.ts'
import { isPromoted, promotionRefusal } from '../../../core/command/stack/pilot.ts'
import { proposeRollback } from '../../../core/command/stack/rollback.ts'
import { namespaceLabel } from '../../../core/object/name-scope.ts'
import type { Config, Secret } from '../../../core/object/secret.ts'
import { imageIdLabel } from '../../../core/object/stack.ts'
import type { RevisionService } from '../../../core/object/stack-revision.ts'
import { withContainer, writtenSpec } from '../../../core/spec/same-service.ts'
import { plannedDelayWarnings } from '../../../core/stack/immediate-changes.ts'
import { promotedJobWarnings } from '../../../core/stack/interrupted-jobs.ts'
import { isChangingStep } from '../../../core/stack/plan.ts'
import {
  type DeployRequest,
  formatPlan,
  formatStep,
  type PlanJson,
  parseSentRequest,
  refusalText,
  type StepJson,
  shownSteps,
} from '../../../core/stack/plan-json.ts'
import type { StackProposal } from '../../../core/stack/proposal.ts'
import { hurried, proposeDeployment, requireHistory } from '../../../core/stack/proposal.ts'
import { type StackState, stackStateOf } from '../../../core/stack/state.ts'
import type { PlanRefusal, StackPlan } from '../../../core/stack/steps.ts'
import { servicesOfStack } from '../../../core/store/stack-history.ts'
import type { View } from '../../../core/store/view.ts'
import { systemClock } from '../../base/clock.ts'
import { withoutOtherServices } from '../access/stack-backend.ts'
import { type ClusterRequestContext, stackOf, stackParam, unscoped } from '../cluster-context.ts'
import { withSameMajorVersion } from '../database-images.ts'
import { mapPaced } from '../http/paced.ts'
import { readBodyJson, readJson, sendJson } from '../http/request-context.ts'
import { imageVolumeWarnings } from '../image-volume-warnings.ts'
import { checkNetworkNames } from '../networks.ts'
import { checkNodeWriters } from '../node-writers.ts'
import { imageIdOf, inspectLocalImage } from '../proxy/digest.ts'
import { chooseBuild } from '../service-build.ts'
import { findSwarmWriters } from '../swarm-writers.ts'
import { checkSpecs } from './placement.ts'
import { rehearse, submitRevision, withContentRefusal } from './submit-revision.ts'

/** A deployment is computed again if another change to its stack comes first. */
const attemptsMax = 3

const rollbackJson = schema.object<{
  readonly revision?: number
  readonly isDryRun: boolean
  readonly isUrgent: boolean
}>({
  revision: schema.given('Revision', schema.uint32),
  isDryRun: schema.always('DryRun', schema.boolean, false),
  isUrgent: schema.always('Now', schema.boolean, false),
})

const promotionJson = schema.object<{
  readonly revision?: number
  readonly isDryRun: boolean
  readonly isUrgent: boolean
  readonly isForced: boolean
  readonly isGuarded: boolean
  readonly timeoutNs?: number
}>({
  revision: schema.given('Revision', schema.uint32),
  isDryRun: schema.always('DryRun', schema.boolean, false),
  isUrgent: schema.always('Now', schema.boolean, false),
  isForced: schema.always('Force', schema.boolean, false),
  isGuarded: schema.always('RollbackOnFailure', schema.boolean, false),
  timeoutNs: schema.unlessZero('Timeout', schema.uint64),
})

type Propose = (view: View, state: StackState) => StackProposal

export async function previewStack(call: ClusterRequestContext): Promise<void> {
  const { plan } = await proposalOf(call, await readDeployment(call))
  const { view } = call.api.backend.stale()
  const delays = plannedDelayWarnings(view, stackParam(call), plan.steps)
  const warned = { ...plan, warnings: [...plan.warnings, ...delays] }
  const json = await planJson(call, await withContentRefusal(call, warned))
  sendJson(call, 200, { ...json, Changes: plan.announce?.() ?? [] })
}

export async function deployStack(call: ClusterRequestContext): Promise<void> {
  await carryOut(call, await readDeployment(call))
}

/** With `Revision`, the promotion is refused if another pilot has replaced that revision. */
export async function promoteStack(call: ClusterRequestContext): Promise<void> {
  const stack = stackParam(call)
  const { timeoutNs, isDryRun, isUrgent, ...request } = schema.parseAs(
    promotionJson,
    await readJson(call),
  )
  const { backend } = call.api
  const history = requireHistory(await backend.read(), stack)
  const revision = request.revision ?? history.current
  if (!isDryRun && !isUrgent && isPromoted(history, revision))
    return sendJson(call, 200, { Revision: revision, Repeated: true })
  const timeoutMs = timeoutNs && timeoutNs / nsPerMs
  const command = {
    type: 'stack.promote',
    stack,
    ...request,
    revision,
    ...(isUrgent && { isUrgent }),
  } as const
  if (isDryRun) {
    const view = await backend.read()
    const refusal = promotionRefusal(view, command, backend.leaderTime().nowMs)
    if (refusal !== undefined) throw new CodedError('conflict', refusal)
    const Warnings = promotedJobWarnings(view, servicesOfStack(view, stack))
    return sendJson(call, 200, { Revision: revision, ...(Warnings.length > 0 && { Warnings }) })
  }
  const { warnings } = await backend.submit({ ...command, ...defined({ timeoutMs }) })
  sendJson(call, 200, { Revision: revision, ...(warnings.length > 0 && { Warnings: warnings }) })
}

export async function rollBackStack(call: ClusterRequestContext): Promise<void> {
  const { revision, isDryRun, isUrgent } = schema.parseAs(rollbackJson, await readJson(call))
  const first = await proposalOf(call, (view, state) => proposeRollback(view, state, revision))
  const lost = await lostImages(call, first.plan)
  const propose: Propose = (view, state) => {
    const { plan, ...proposal } = hurried(proposeRollback(view, state, first.number), isUrgent)
    return {
      ...proposal,
      plan: {
        ...plan,
        warnings: [...plan.warnings, ...lost.warnings],
        refusals: [...plan.refusals, ...lost.refusals],
      },
    }
  }
  if (!isDryRun) return carryOut(call, propose)
  const { plan, number } = await proposalOf(call, propose)
  if (plan.refusals.length === 0) {
    await checkEngines(call, plan)
    await rehearse(call, { stack: stackParam(call), plan })
  }
  sendJson(call, 200, { ...(await planJson(call, plan)), Revision: number })
}

async function planJson(
  call: ClusterRequestContext,
  plan: StackProposal['plan'],
): Promise<PlanJson> {
  return formatPlan(plan, await mapPaced(call, shownSteps(plan), formatStep))
}

/** Finds the images without a digest that neither this manager nor a known task has any more. */
async function lostImages(
  { api, signal }: ClusterRequestContext,
  { steps }: StackPlan,
): Promise<Omit<StackPlan, 'steps'>> {
  const used = new Set(
    api.backend
      .stale()
      .view.all('task')
      .map(({ imageId }) => imageId),
  )
  const services = steps.filter((step) => step.type === 'service').filter(isChangingStep)
  const has = async (image: string): Promise<boolean> =>
    imageIdOf(await inspectLocalImage(api.engine, { image, signal })) !== undefined
  const warnings: string[] = []
  const refusals: PlanRefusal[] = []
  for (const [id, { name, task }] of new Map(
    services.map(({ wanted }) => [wanted.imageId, wanted.spec]),
  )) {
    if (id === undefined || used.has(id) || (await has(id))) continue
    const { image } = task.container
    const message = `its build of ${image} (${id}) has been removed; push or load that build again`
    // Only then is it certain that the tasks would run a wrong build.
    if (image.startsWith('localhost/') && (await has(image)))
      refusals.push({ service: name, place: ['image'], message })
    else warnings.push(`Service ${name} may get another image, because ${message}.`)
  }
  return { warnings, refusals }
}

/** The body is read in a function of its own, so that its raw form does not stay in memory. */
async function readRequest(call: ClusterRequestContext): Promise<DeployRequest> {
  const stack = stackParam(call)
  const { value } = await readBodyJson(call, limits.stackBytesMax)
  const view = await call.api.backend.read()
  const request = parseSentRequest(value, stack)
  const services = await mapPaced(call, request.services, (each) => ({
    ...each,
    spec: writtenSpec(each.spec, (id) => view.get('network', id)?.spec.name),
  }))
  return { ...request, services }
}

async function readDeployment(call: ClusterRequestContext): Promise<Propose> {
  const { backend, access } = call.api
  const request = await readRequest(call)
  await checkSpecs(
    call,
    request.services.map(({ spec }) => spec),
  )
  const known = backend.stale().view
  const isFromSource = access?.author.type === 'source'
  const found = new Map<string, JsonRecord>()
  const imageWarnings: string[] = []
  const built = await mapPaced(
    call,
    request.services,
    async (service): Promise<RevisionService> => {
      const { spec } = service
      const { image, labels } = spec.task.container
      const local =
        found.get(image) ??
        (await inspectLocalImage(call.api.engine, { image, signal: call.signal }))
      found.set(image, local)
      imageWarnings.push(...imageVolumeWarnings(known, spec, local))
      const running = known.named('service', spec.name)
      const had =
        running?.spec.task.container.image === image ? lookUp(running.imageIds, image) : undefined
      // As with a tag in a registry, a commit does not pick up another image under the same name.
      const isKept =
        isFromSource && had !== undefined && equal(labels, running?.spec.task.container.labels)
      if (isKept) return { ...service, imageId: had }
      const {
        imageId = had,
        imageOrigin,
        warnings,
      } = await chooseBuild(call, known, { spec, local })
      imageWarnings.push(...warnings)
      // The client has copied this label from the manager's tag, which may have lost the choice.
      const label = running?.spec.task.container.labels?.[imageIdLabel]
      const isOverruled = label && labels?.[imageIdLabel] && imageId !== imageIdOf(local)
      return {
        ...service,
        spec: isOverruled
          ? withContainer(spec, { labels: { ...labels, [imageIdLabel]: label } })
          : spec,
        ...defined({ imageId, imageOrigin }),
      }
    },
  )
  const services = await mapPaced(call, built, async (each) => {
    const { service, warnings } = await withSameMajorVersion(call, each)
    imageWarnings.push(...warnings)
    return service
  })
  const timeoutMs = request.timeoutNs && request.timeoutNs / nsPerMs
  const propose: Propose = (view, state) =>
    proposeDeployment(
      view,
      state,
      { ...request, services },
      {
        isFromSource,
        isGuarded: request.isGuarded,
        only: request.only,
        ...defined({ timeoutMs }),
        token: Buffer.from(systemClock.randomBytes(8)).toString('hex'),
        nowMs: backend.leaderTime().nowMs,
        imageWarnings,
        // These are the leader's warnings. The role `deploy` does not see all that its services use.
        warningsOf: (spec) =>
          serviceWarnings(view, spec).map((text) =>
            state.isConfined ? withoutOtherServices(view, state.stack, text) : text,
          ),
      },
    )
  return (view, state) => hurried(propose(view, state), request.isUrgent)
}

/** The plan sees the whole cluster, but names nothing outside the stack to the role `deploy`. */
async function proposalOf(call: ClusterRequestContext, propose: Propose): Promise<StackProposal> {
  const stack = stackParam(call)
  const view = await unscoped(call.api).backend.read()
  const state = stackStateOf(view, stack, stackOf(call) !== undefined)
  const proposal = propose(view, { ...state, ...call.api.backend.voting() })
  return withSwarmHold(call, proposal)
}

async function withSwarmHold(
  call: ClusterRequestContext,
  proposal: StackProposal,
): Promise<StackProposal> {
  const { plan, number, commands } = proposal
  const created = plan.steps.flatMap((step) =>
    step.type === 'service' && step.action === 'create' ? step.wanted.spec : [],
  )
  const { heldData, warnings } = await findSwarmWriters(call, created)
  if (heldData.length === 0) return proposal
  return {
    plan: { ...plan, warnings: [...plan.warnings, ...warnings] },
    number,
    commands: commands.map((each) => (each.type === 'stack.apply' ? { ...each, heldData } : each)),
  }
}

async function carryOut(call: ClusterRequestContext, propose: Propose, attempt = 1): Promise<void> {
  const stack = stackParam(call)
  const { plan, number, commands } = await proposalOf(call, propose)
  if (plan.refusals.length > 0) {
    throw new CodedError('conflict', `revision ${number} cannot be applied: ${refusalText(plan)}`)
  }
  await checkEngines(call, plan)
  const filesBefore = filesOf(call.api.backend.stale().view, stack)
  let warnings: readonly string[]
  try {
    warnings = await submitRevision(call, { stack, plan, commands })
  } catch (error) {
    if (!hasCode(error, 'out-of-sequence') || attempt === attemptsMax) throw error
    return carryOut(call, propose, attempt + 1)
  }
  const { view } = call.api.backend.stale()
  const json = await planJson(call, { ...plan, warnings: [...plan.warnings, ...warnings] })
  const removed = filesBefore
    .filter(({ kind, id }) => view.get(kind, id) === undefined)
    .map(
      ({ kind, spec }): StepJson => ({
        Action: 'remove',
        Kind: kind,
        Name: spec.name,
        Details: [],
      }),
    )
  sendJson(call, 200, { ...json, Steps: [...json.Steps, ...removed], Revision: number })
}

function filesOf(view: View, stack: string): readonly (Secret | Config)[] {
  return [...view.all('secret'), ...view.all('config')].filter(
    ({ spec }) => spec.labels[namespaceLabel] === stack,
  )
}

/** Checks the plan against the networks and containers that only the nodes' engines know. */
async function checkEngines(
  call: ClusterRequestContext,
  { steps, orphans }: StackProposal['plan'],
): Promise<void> {
  const services = steps.filter((step) => step.type === 'service').filter(isChangingStep)
  await checkNodeWriters(
    call,
    services.map(({ wanted, before }) => ({
      spec: wanted.spec,
      ...defined({ before: before?.spec }),
    })),
    orphans,
  )
  const networks = steps.flatMap((step) =>
    step.type === 'network' && step.action === 'create' ? step.spec.name : [],
  )
  await checkNetworkNames(call, networks)
}
