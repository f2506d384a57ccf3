// Holds the boxes of a fleet when a revision is applied, and warns about what the hold means for them.

import { present } from '../../base/assert.ts'
import { nodesOfAny } from '../../control/absence.ts'
import { holdBoxes, type Release } from '../../control/fleet/holds.ts'
import { fleetServicesOf } from '../../control/fleet/records.ts'
import { keptOn } from '../../control/version/node-version.ts'
import { knownDependencies } from '../../object/dependency.ts'
import { listNodes } from '../../object/node.ts'
import { unversionedName } from '../../object/secret.ts'
import type { Service } from '../../object/service.ts'
import { isBackward, revisionOf, type StackHistory } from '../../object/stack-revision.ts'
import { windowOf, windowsAt } from '../../object/window.ts'
import { immediateChangeWarnings, outdatedSiteValues } from '../../stack/immediate-changes.ts'
import type { PlanStep } from '../../stack/steps.ts'
import type { Draft } from '../../store/draft.ts'

interface AppliedBatch {
  readonly history: StackHistory
  /** The stack's services before the steps. */
  readonly before: readonly Service[]
  readonly steps: readonly PlanStep[]
}

export function holdFleet(draft: Draft, stack: string, batch: AppliedBatch): readonly string[] {
  const { history, before, steps } = batch
  const services = fleetServicesOf(draft, stack)
  if (services.length === 0) return []
  // A removal never waits, so a box would be without the service until its successor is admitted.
  const removed = steps.flatMap((step) => (step.type === 'remove' ? step.service.spec : []))
  const heirs = steps.flatMap((step) =>
    step.type === 'service' &&
    !step.before &&
    step.predecessors.some((each) => removed.includes(each))
      ? step.wanted.spec.name
      : [],
  )
  const networks = steps.flatMap((step) => {
    if (step.type !== 'network' || step.action !== 'replace') return []
    return [[step.id, present(draft.named('network', step.spec.name), 'the network').id] as const]
  })
  // The versions that the boxes keep would lose a service that they need.
  const needed = removed.find(({ name }) =>
    services.some(({ id }) =>
      knownDependencies(before.find((each) => each.id === id)?.spec.labels ?? {}).some(
        ({ service }) => service === name,
      ),
    ),
  )
  const { intent, sinceIndex } = history.rollout
  const isUrgent = history.rollout.isUrgent === true || needed !== undefined
  const type = releaseTypeOf(history)
  const { verdict, origin } = present(revisionOf(history, history.current), 'the revision')
  holdBoxes(draft, services, {
    type,
    before,
    isUrgent,
    // A restored backup may contain a deployment whose later batches are still due.
    isDeployment: intent !== 'return' && sinceIndex === draft.index,
    isUnproven: type === 'rollback' && verdict !== 'good' && origin.type !== 'running',
    heirs,
    networks: new Map(networks),
  })
  const lacking = fleetServicesOf(draft, stack).filter(
    ({ spec, hold }) => heirs.includes(spec.name) && hold?.lackingIds,
  )
  if (lacking.length > 0)
    return lacking.map(
      ({ spec }) =>
        `Service ${spec.name} replaces a service that stops now. Each node lacks it until its wave begins, and no update window delays this release.`,
    )
  if (intent === 'return') return []
  const hasWindows = nodesOfAny(
    draft,
    services.map(({ spec }) => spec),
  ).some(windowOf)
  const again = isBackward(intent)
    ? `"agent stack rollback --now ${stack} ${history.current}"`
    : 'the command again with --now'
  return [
    ...(needed && hasWindows
      ? [
          `Service ${needed.name} is removed now, and the old version needs it, so no update window delays this release.`,
        ]
      : []),
    ...delayWarnings(draft, stack, steps, { isUrgent, again }),
  ]
}

function releaseTypeOf(history: StackHistory): Release['type'] {
  const { intent, replaced } = history.rollout
  if (!isBackward(intent)) return 'forward'
  const isRepair = intent === 'return' || revisionOf(history, replaced)?.verdict === 'failed'
  return isRepair ? 'repair' : 'rollback'
}

/** Names what reaches the closed and paused boxes although they are held, and the secrets that do not. */
function delayWarnings(
  draft: Draft,
  stack: string,
  steps: readonly PlanStep[],
  { isUrgent, again }: { readonly isUrgent: boolean; readonly again: string },
): readonly string[] {
  const services = fleetServicesOf(draft, stack)
  const closedUntilMs = windowsAt(draft)
  const delayed = nodesOfAny(
    draft,
    services.map(({ spec }) => spec),
  ).filter(
    (node) =>
      node.spec.availability === 'pause' || (!isUrgent && closedUntilMs(node) !== undefined),
  )
  if (delayed.length === 0) return []
  const old = delayed.flatMap((node) =>
    services.flatMap((service) => {
      const { secrets = [] } = keptOn(service, node.id)?.version?.spec.container ?? {}
      const wanted = service.spec.task.container.secrets ?? []
      return secrets
        .filter(({ secretId }) => !wanted.some((each) => each.secretId === secretId))
        .map(({ secretName }) => ({ node, name: unversionedName(secretName) }))
    }),
  )
  old.push(...outdatedSiteValues(draft, stack, steps).filter(({ node }) => delayed.includes(node)))
  const secrets = [...new Set(old.map(({ name }) => name))].sort().join(', ')
  const nodes = listNodes(old.map(({ node }) => node))
  const pausedCount = old.filter(({ node }) => node.spec.availability === 'pause').length
  const remedies = [
    ...(pausedCount < old.length ? [`run ${again}`] : []),
    ...(pausedCount > 0 ? ['activate the paused nodes'] : []),
  ]
  const remedy = `To replace it immediately, ${remedies.join(', and ')}.`
  return [
    ...immediateChangeWarnings(draft, steps),
    ...(old.length === 0
      ? []
      : [`The old value of the secret ${secrets} stays in use on ${nodes}. ${remedy}`]),
  ]
}
