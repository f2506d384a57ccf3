// Keeps a stack's services in step with its pilot, and implements `stack promote`.
//
//   no pilot --deploy --only--> pilot --promote--> an ordinary rollout of the same revision
//      ^                        |  ^ |
//      '--rollback, or return---'  '-' deploy --only
//
// A service is held in the log entry that changes it, and released only after its rollback, so the other
// nodes never see the pilot's spec.

import { present } from '../../base/assert.ts'
import { defined } from '../../base/defined.ts'
import { equal } from '../../base/equal.ts'
import { CodedError } from '../../base/error.ts'
import { revisionsInUse } from '../../control/version/node-revisions.ts'
import { nodeStatesOf } from '../../control/version/node-states.ts'
import { widenPilot, withPilot } from '../../control/version/pilot.ts'
import { nodeName } from '../../object/node.ts'
import { phaseOf } from '../../object/rollout-phase.ts'
import type { Service } from '../../object/service.ts'
import { isGlobal } from '../../object/service.ts'
import type {
  RevisionCommand,
  Rollout,
  StackHistory,
  StackPilot,
} from '../../object/stack-revision.ts'
import { amended, withProgress } from '../../stack/history.ts'
import { promotedJobWarnings } from '../../stack/interrupted-jobs.ts'
import { isAdding } from '../../stack/pilot.ts'
import { requireHistory } from '../../stack/proposal.ts'
import type { PlanStep } from '../../stack/steps.ts'
import type { Draft } from '../../store/draft.ts'
import { requireCapability } from '../../store/level.ts'
import { putHistory, servicesOfStack } from '../../store/stack-history.ts'
import type { View } from '../../store/view.ts'
import { describeAuthor } from '../access/audit.ts'
import { type Actor, rightsOf, runAs } from '../access/authored.ts'
import type { CommandAnswer } from '../command.ts'
import type { CommandContext } from '../context.ts'
import { holdFleet } from './fleet.ts'
import { retryFailures } from './retry.ts'

/** Holds the other nodes on the present version of each service that the steps are about to change. */
export function holdServices(
  draft: Draft,
  stack: string,
  { constraints }: StackPilot,
  { steps, context }: { readonly steps: readonly PlanStep[]; readonly context: ActorContext },
): void {
  if (isAdding(draft, steps)) requireCapability(draft, 'pilot-additions')
  const services = servicesOfStack(draft, stack)
  const changed = new Set(steps.map((step) => step.type === 'service' && step.before?.id))
  const nodeIds = [...new Set(services.flatMap(({ pilot }) => pilot?.nodeIds ?? []))]
  for (const service of services) {
    const { id, spec, pilot } = service
    if (pilot !== undefined) {
      if (!equal(pilot.constraints, constraints)) widenAs(draft, service, context, constraints)
    } else if (changed.has(id) && isGlobal(spec.mode))
      draft.put<Service>(withPilot(service, { constraints, nodeIds }))
  }
}

type ActorContext = CommandContext & { readonly actor: Actor }

/** More nodes get the service's spec, so the author needs its grants, and the audit trail records that. */
function widenAs(
  draft: Draft,
  service: Service,
  context: ActorContext,
  constraints?: readonly string[],
): void {
  const { id, version, spec } = service
  const widen = (watched: Draft): CommandAnswer => {
    widenPilot(watched, service, constraints)
    return { id, warnings: [] }
  }
  runAs(draft, { type: 'service.update', id, version, spec, rollback: false }, widen, context)
}

/** Keeps the services that a pilot has just created from the other nodes. */
export function withholdAdded(
  draft: Draft,
  stack: string,
  { constraints }: StackPilot,
  before: readonly Service[],
): void {
  const nodeIds = [...new Set(before.flatMap(({ pilot }) => pilot?.nodeIds ?? []))]
  for (const service of servicesOfStack(draft, stack))
    if (!before.some(({ id }) => id === service.id))
      draft.put<Service>(withPilot(service, { constraints, nodeIds, isAdded: true }))
}

/** Reports whether all nodes already get the revision. A pilot that was rolled back does not count. */
export function isPromoted({ pilot, current, rollout }: StackHistory, revision: number): boolean {
  const isDeployed = rollout.intent === 'deploy' && !('failure' in phaseOf(rollout))
  return pilot === undefined && revision === current && isDeployed
}

export function promotePilot(
  draft: Draft,
  command: Extract<RevisionCommand, { readonly type: 'stack.promote' }>,
  context: CommandContext,
): CommandAnswer {
  const { stack, isGuarded, isUrgent, timeoutMs } = command
  const author = present(context.author, 'the author of a promotion')
  const { pilot, ...history } = requireHistory(draft, stack)
  // A repeated promotion with --now only ends the wait for the windows.
  const isRepeated = isUrgent && isPromoted(requireHistory(draft, stack), command.revision)
  const refusal = isRepeated ? undefined : promotionRefusal(draft, command, draft.nowMs)
  if (refusal !== undefined) throw new CodedError('conflict', refusal)
  const actor = {
    rights: rightsOf(draft, author, draft.nowMs),
    origin: describeAuthor(draft, author),
  }
  const before = servicesOfStack(draft, stack)
  const held = before.filter((service) => service.pilot !== undefined)
  for (const service of held) widenAs(draft, service, { ...context, actor })
  const rollout: Rollout = {
    intent: 'deploy',
    author,
    sinceMs: draft.nowMs,
    sinceIndex: draft.index,
    startedAtMs: draft.nowMs,
    isRepeating: false,
    isGuarded,
    awaited: {
      ...history.rollout.awaited,
      ...Object.fromEntries(
        before.flatMap(({ id, hold, specVersion }) =>
          isUrgent && hold?.versions.length ? [[id, specVersion]] : [],
        ),
      ),
      ...Object.fromEntries(held.map(({ id }) => [id, draft.index])),
    },
    ...defined({
      isUrgent,
      timeoutMs,
      replaced: pilot?.base ?? history.rollout.replaced,
      inUse: revisionsInUse(draft, stack),
      hadDrifted: history.rollout.hadDrifted,
    }),
  }
  const promoted = amended(
    { ...history, rollout },
    history.current,
    pilot ? { pilot: 'promoted' } : {},
  )
  putHistory(draft, stack, withProgress(promoted))
  const ofFleet = holdFleet(draft, stack, { history: promoted, before, steps: [] })
  retryFailures(draft, stack)
  const ofJobs = promotedJobWarnings(draft, held)
  return { id: stack, warnings: [...ofJobs, ...ofFleet] }
}

export function promotionRefusal(
  view: View,
  { stack, revision, isForced }: Extract<RevisionCommand, { readonly type: 'stack.promote' }>,
  nowMs: number,
): string | undefined {
  const { pilot, current, rollout } = requireHistory(view, stack)
  if (pilot === undefined)
    return `stack ${stack} has no pilot, and all its nodes get revision ${current}: start one with "agent stack deploy --only CONSTRAINT"`
  if (revision !== current)
    return `the pilot of stack ${stack} is revision ${current}, and not ${revision}: check it, and try again`
  const subject = `revision ${current} of stack ${stack}`
  const remedy = `deploy a correction with --only, or run "agent stack rollback ${stack}"`
  const phase = phaseOf(rollout)
  if (phase.type === 'applying') return `${subject} is still being applied: try again`
  if ('failure' in phase) return `${subject} has failed as a pilot (${phase.failure}): ${remedy}`
  if (isForced) return undefined
  const nodes = nodeStatesOf(view, stack, nowMs).filter(({ isHeld }) => !isHeld)
  const failed = nodes.find(({ state }) => state === 'failed')
  if (failed !== undefined)
    return `${subject} has failed on the pilot node ${nodeName(failed.node)} (${failed.reason}): ${remedy}; --force promotes it anyway`
  if (!nodes.some(({ state }) => state === 'current'))
    return `no pilot node runs ${subject} yet, or none is connected: wait for one; --force promotes it anyway`
  return undefined
}
