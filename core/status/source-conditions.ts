// Describes the state of the stacks that follow a repository, and reports failed revisions, stalled
// deployments and servers that have been unreachable for long.

import { dayMs } from '../base/time.ts'
import {
  deploymentPatienceMs,
  isRolledBack,
  isUntriable,
  provenCommitOf,
} from '../control/source-deployment.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { failedPhaseOf, isReturning } from '../object/rollout-phase.ts'
import type { Service } from '../object/service.ts'
import type { StackHistory } from '../object/stack-revision.ts'
import {
  type Deployment,
  headFailure,
  type SourceFailure,
  type StackSource,
  shortRevision,
} from '../object/stack-source.ts'
import { historyOf } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'
import { checkEach } from './check.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import { asSentence, formatClock, formatNames } from './wording.ts'

type Problem = Omit<FoundCondition, 'kind' | 'subject' | 'isUrgent' | 'follows'>

interface Followed {
  readonly name: string
  readonly source: StackSource
}

/** A site may be offline over a weekend, and its services keep running meanwhile. */
const unreachableMs = 3 * dayMs

export function findSourceConditions(
  view: View,
  context: StatusContext,
): readonly FoundCondition[] {
  const describe = ({ name }: { readonly name: string }): string => `stack ${name}`
  return checkEach(view.all('stack'), { context, describe }, ({ name, source }) => {
    if (source === undefined) return []
    const stack = { name, source }
    const failure = headFailure(source)
    const problems = [
      failure === undefined
        ? source.deployment && deploying(stack, source.deployment)
        : failed(view, stack, failure),
      unreachable(stack, context),
    ]
    const common = { kind: 'stack-source', subject: name, isUrgent: false, follows: [] } as const
    return problems.flatMap((problem) => (problem ? { ...common, ...problem } : []))
  })
}

/**
 * Lists a service's problem under the failed revision that has changed the service. A problem that
 * begins much later stays separate, because it needs an alert of its own.
 */
export function withSourceCause(
  view: View,
  service: Service,
  found: FoundCondition,
): FoundCondition {
  const name = service.spec.labels[namespaceLabel] ?? ''
  const { failures = [], leftovers = {} } = view.get('stack', name)?.source ?? {}
  const failure = failures.find(({ revision }) => revision === leftovers[service.id])
  if (failure === undefined || found.sinceMs > failure.atMs + deploymentPatienceMs) return found
  return { ...found, causeIds: [...(found.causeIds ?? []), failureId(name, failure.revision)] }
}

/** Each failed revision has a condition of its own, and therefore an alert of its own. */
function failureId(name: string, revision: string): string {
  return `stack-source:${name}:${shortRevision(revision)}`
}

/** Returns a line such as "main at 3f2a9c1; 77b01de failed: ...". */
export function describeSource(source: StackSource, history: StackHistory | undefined): string {
  const { head, good, deployment, unreachable } = source
  const failure = headFailure(source)
  const next = deployment?.step === 'prune' ? undefined : deployment?.revision
  const isByHand =
    history?.fetched !== undefined &&
    history.current === history.chosen &&
    history.current !== history.fetched.number
  const parts = [
    `${head.name ?? 'file'}${good === undefined ? '' : ` at ${shortRevision(good)}`}`,
    failure && `${shortRevision(failure.revision)} failed: ${failure.reason}`,
    next === undefined
      ? isReturning(history) &&
        `returning to ${good === undefined || isByHand ? `revision ${history?.current}` : shortRevision(good)}`
      : `${next === good && next !== head.revision ? 'returning to' : 'deploying'} ${shortRevision(next)}`,
    isUntriable(source, history?.rollout) && 'waiting for a node to return',
    isByHand && `runs revision ${history.current}, which was chosen by hand`,
    deployment?.problem && `delayed: ${deployment.problem}`,
    unreachable && `cannot be checked: ${unreachable.reason}`,
  ]
  return parts.filter(Boolean).join('; ')
}

function revisionName({ spec }: StackSource, revision: string): string {
  return `${spec.files.length === 0 ? 'version' : 'commit'} ${shortRevision(revision)}`
}

function deploying({ name, source }: Followed, deployment: Deployment): Problem {
  const { revision, step, problem, sinceMs } = deployment
  const delay = problem === undefined ? '' : ` The last attempt failed and is repeated: ${problem}`
  return {
    id: `stack-source:${name}:deployment`,
    title: `${name} has not finished its deployment`,
    message: `${name} is deploying ${revisionName(source, revision)}.${delay}`,
    sinceMs,
    // A service that stalls while it is being watched has a condition of its own.
    expectedUntilMs:
      step === 'deploy' || problem !== undefined ? sinceMs + deploymentPatienceMs : Infinity,
  }
}

function failed(view: View, { name, source }: Followed, failure: SourceFailure): Problem {
  const { revision, reason, atMs, missingGrants } = failure
  const { deployment } = source
  const title = `${name} could not deploy ${revisionName(source, revision)}`
  const isFetching =
    deployment?.step === 'deploy' &&
    deployment.problem === undefined &&
    deployment.revision !== revision
  return {
    id: failureId(name, revision),
    title,
    message: `${title}: ${asSentence(reason)} ${asSentence(outcomeOf(view, { name, source }))}`,
    sinceMs: atMs,
    // The only alert is sent when it can say whether the last good revision is still available.
    ...(isFetching ? { expectedUntilMs: atMs + deploymentPatienceMs } : {}),
    ...(missingGrants.length > 0
      ? {
          help: `The deployment continues when an administrator has allowed this with "agent stack allow ${name} GRANT".`,
        }
      : {
          help: 'Publish a fix. If the cause was outside the files, try again with:',
          command: `agent stack sync --force ${name}`,
        }),
  }
}

/** Says what the stack runs after a failure. */
function outcomeOf(view: View, { name, source }: Followed): string {
  const { deployment, leftovers } = source
  const history = historyOf(view, name)
  const good = provenCommitOf(source, history)
  const intent = history?.rollout.intent
  const { failure, returnProblem: refusal } = failedPhaseOf(history) ?? {}
  const isFetched = deployment !== undefined && deployment.revision === good
  const returnProblem =
    refusal ?? source.returnProblem ?? (isFetched ? deployment.problem : undefined)
  const isByHand =
    history !== undefined &&
    (history.current === history.chosen || (intent === 'return' && good === undefined))
  // A commit that was refused has changed nothing.
  const running = Object.keys(leftovers).length === 0 ? source.good : good
  const last = isByHand ? `revision ${history?.current}` : running && revisionName(source, running)
  if (intent === 'return' && failure !== undefined)
    return `The last good revision has failed too: ${failure}`
  if (last !== undefined && returnProblem === undefined) {
    return `The stack ${isFetched || isReturning(history) ? 'is returning to' : 'runs'} ${last}`
  }
  const changed = view.all('service').filter((each) => leftovers[each.id] && !isRolledBack(each))
  const groups = [...Map.groupBy(changed, ({ id }) => leftovers[id] ?? '')].map(
    ([revision, services]) =>
      `${formatNames(services.map(({ spec }) => spec.name).sort())} ${services.length === 1 ? 'is' : 'are'} on ${revisionName(source, revision)}`,
  )
  if (groups.length === 0) return 'No service runs the failed revision'
  if (last === undefined) return `There is no good revision to return to, so ${groups.join(', ')}`
  return `${groups.join(', ')} and all other services are on ${last}, which could not be restored: ${returnProblem}`
}

function unreachable({ name, source }: Followed, context: StatusContext): Problem | undefined {
  if (source.unreachable === undefined) return undefined
  const { sinceMs, reason } = source.unreachable
  if (context.nowMs - sinceMs < unreachableMs) return undefined
  return {
    id: `stack-source:${name}:unreachable`,
    title: `${name} cannot be checked for changes`,
    message: `${name} has not been checked for changes since ${formatClock(sinceMs, context)}: ${asSentence(reason)} Its services keep running.`,
    sinceMs: sinceMs + unreachableMs,
    help: 'To check again now, run:',
    command: `agent stack sync ${name}`,
  }
}
