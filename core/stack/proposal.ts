// Turns a deployment into the commands that the leader runs. The manager that has
// received the request does this work, so the leader never handles a large stack in one piece.

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import { sanitizeText } from '../base/text.ts'
import type { ServiceSpec } from '../object/service.ts'
import {
  type ProposedRevision,
  type Revision,
  type RevisionCommand,
  type RevisionService,
  type Rollout,
  revisionOf,
  type StackContent,
  type StackHistory,
} from '../object/stack-revision.ts'
import type { StackSource } from '../object/stack-source.ts'
import { isSameService } from '../spec/same-service.ts'
import { baseOf, contentOf, historyOf, servicesOfStack } from '../store/stack-history.ts'
import { deployedTargetWarnings } from '../store/target-warnings.ts'
import type { View } from '../store/view.ts'
import { announcementsOf } from './announcements.ts'
import { plannedChangeWarnings } from './change-warnings.ts'
import {
  type DeploymentPlan,
  type EarlierFiles,
  oneOffWarnings,
  planDeployment,
  type StackRequest,
} from './deployment.ts'
import { checkLostNodes, unmatchedWarnings, wholeLayerWarnings } from './each-node.ts'
import { plannedExposureWarnings } from './exposures.ts'
import { familyOf, formerSiteWarnings } from './files.ts'
import { plannedSiteWarnings } from './immediate-changes.ts'
import { lanRefusals } from './networks.ts'
import { createPacker } from './parts.ts'
import { pilotRefusals, withinPilot } from './pilot.ts'
import { hasOtherImage, isChangingStep } from './plan.ts'
import { plannedTargetWarnings } from './planned-targets.ts'
import { renamedServiceWarnings, renameWarnings } from './renamed-volumes.ts'
import { runningRevision } from './running-revision.ts'
import type { StackState } from './state.ts'
import type { StackPlan } from './steps.ts'

export interface StackProposal {
  readonly plan: StackPlan &
    Partial<Pick<DeploymentPlan, 'orphans' | 'content'>> & {
      readonly isPilot?: boolean
      /** Only a preview needs these lines, which are costly for a large stack. */
      readonly announce?: () => readonly string[]
    }
  /** The number of the revision that the commands apply. */
  readonly number: number
  readonly commands: readonly RevisionCommand[]
}

export interface ProposalOptions extends Pick<Rollout, 'isGuarded' | 'timeoutMs'> {
  readonly isFromSource: boolean
  /** The constraints of a pilot. */
  readonly only?: readonly string[]
  /** A random word for the IDs of the new parts. */
  readonly token: string
  /** The present time, on the clock of the view. */
  readonly nowMs: number
  /** The warnings that follow from the manager's copies of the images. */
  readonly imageWarnings: readonly string[]
  /** Returns the leader's warnings about a service that stays unchanged. */
  readonly warningsOf: (stored: ServiceSpec) => readonly string[]
}

/** Lets the boxes of a fleet take the proposed revision regardless of their windows. */
export function hurried(proposal: StackProposal, isUrgent: boolean): StackProposal {
  const commands = proposal.commands.map((each) =>
    isUrgent && each.type === 'stack.apply' ? { ...each, isUrgent } : each,
  )
  return { ...proposal, commands }
}

/** Each revision keeps this many warnings of each kind, because every verdict rewrites them. */
const warningsMax = 20

export function proposeDeployment(
  view: View,
  state: StackState,
  request: StackRequest,
  options: ProposalOptions,
): StackProposal {
  const { stack } = state
  const { isFromSource, isGuarded, timeoutMs, only = [] } = options
  const history = historyOf(view, stack)
  const [current, newest] = [revisionOf(history, history?.current), history?.revisions.at(-1)]
  const source = isFromSource ? view.get('stack', stack)?.source : undefined
  const intent = source === undefined ? 'deploy' : 'commit'
  const earlier = earlierFiles(view, history)
  const whole = planDeployment(state, request, { intent, isRepeating: true, earlier })
  const full = withinPilot(view, whole, only)
  const { content } = full
  const isEqual = (revision: Revision | undefined): boolean =>
    revision !== undefined && isSameContent(contentOf(view, revision), content)
  const [base, fileWarnings] = [baseOf(view, stack), storedWarnings(request.warnings)]
  const isExplicit = source === undefined || source.deployment?.isForced === true
  const fetched = history?.fetched
  if (
    !isExplicit &&
    fetched &&
    isJudged(source, fetched.commit) &&
    isEqual(revisionOf(history, fetched.number))
  ) {
    const commands = [{ type: 'stack.inherit', stack, base, fileWarnings }] as const
    return { plan: { steps: [], warnings: [], refusals: [] }, number: fetched.number, commands }
  }
  const isChanging = full.steps.some(isChangingStep)
  const found =
    // The services of a pilot run two revisions, which the history already has.
    isChanging && (only.length > 0 || !isEqual(current)) && history?.pilot === undefined
      ? runningRevision(view, state, { earlier, nowMs: options.nowMs })
      : undefined
  const equalOne = found === undefined ? [current, newest].find(isEqual) : undefined
  const next = (newest?.number ?? 0) + 1
  const number = equalOne?.number ?? (found === undefined ? next : next + 1)
  const ofKept = full.steps.flatMap((step) =>
    step.type === 'service' && step.action === 'keep' && step.before && !step.wanted.isUnlisted
      ? options.warningsOf(step.before.stored)
      : [],
  )
  const specs = content.services.map(({ spec }) => spec)
  // The role `deploy` must not learn the names of other stacks' volumes.
  const ofRename = state.isConfined ? [] : renameWarnings(view, stack, specs)
  const lost = checkLostNodes(view, state, specs)
  const plan = {
    ...full,
    refusals: [
      ...full.refusals,
      ...lost.refusals,
      ...lanRefusals(view, full),
      ...pilotRefusals(view, stack, full, only),
    ],
    ...(only.length > 0 && { isPilot: true }),
    warnings: [
      ...full.warnings,
      ...lost.warnings,
      ...ofRename,
      ...renamedServiceWarnings(state, content.services),
      ...plannedChangeWarnings(view, full, state, only),
      ...ofKept,
      ...plannedExposureWarnings(view, full),
      ...deployedTargetWarnings(view, stack, content),
      // A preview must not let the role `deploy` probe the secrets of other stacks.
      ...(state.isConfined ? [] : plannedTargetWarnings(view, content)),
      ...options.imageWarnings,
    ],
  }
  const packer = createPacker(view, stack, options.token)
  const revisions: ProposedRevision[] = [
    ...(found === undefined
      ? []
      : [{ ...found.revision, number: next, parts: packer.add(found.content) }]),
    {
      number,
      origin: source?.deployment
        ? { type: 'commit', commit: source.deployment.revision }
        : { type: 'files', machine: request.machine, directory: request.directory },
      parts: packer.add(content),
      summary: equalOne?.summary ?? summaryOf(plan),
      fileWarnings,
      warnings: storedWarnings(plan.warnings),
      verdict: 'unproven',
    },
  ]
  const { uploads, parts } = packer.finish()
  const apply: RevisionCommand = {
    type: 'stack.apply',
    stack,
    base,
    parts,
    revisions,
    target: number,
    intent,
    isRepeating: isExplicit || isChanging,
    isGuarded: isGuarded || source !== undefined,
    ...defined({ timeoutMs }),
    ...(only.length > 0 && { only }),
  }
  // The revision does not store these warnings, which are outdated as soon as the jobs or nodes change.
  const ofJobs = oneOffWarnings(
    state,
    view.all('service').map(({ spec }) => spec),
  )
  return {
    plan: {
      ...plan,
      announce: () =>
        announcementsOf(plan.steps, contentOf(view, current ?? { parts: [] }).services),
      warnings: [
        ...plan.warnings,
        ...ofJobs,
        ...plannedSiteWarnings(view, stack, plan.steps),
        ...formerSiteWarnings(state, content),
        ...wholeLayerWarnings(view, plan),
        ...(plan.refusals.length > 0 ? [] : unmatchedWarnings(view, specs)),
      ],
    },
    number,
    commands: [...uploads, apply],
  }
}

export function requireHistory(view: View, stack: string): StackHistory {
  const history = historyOf(view, stack)
  if (history !== undefined) return history
  const text =
    servicesOfStack(view, stack).length === 0
      ? `nothing found in stack: ${stack}`
      : `stack ${stack} has no revisions yet: its next "agent stack deploy" records the first ones, and until then "agent service rollback" restores a single service`
  throw new CodedError('not-found', text)
}

function earlierFiles(view: View, history: StackHistory | undefined): EarlierFiles {
  if (history === undefined) return { services: [] }
  const { revisions, current } = history
  const origin = revisions.findLast((each) => each.origin.type !== 'running')?.origin
  const relevant = revisions.filter((each) => each.number === current || each === revisions.at(-1))
  return {
    services: relevant.flatMap((each) => contentOf(view, each).services),
    ...defined({ origin }),
  }
}

function isJudged({ good, failures }: StackSource, commit: string): boolean {
  return good === commit || failures.some(({ revision }) => revision === commit)
}

/** Compares what the files of two revisions declare, and which other services they leave running. */
function isSameContent(a: StackContent, b: StackContent): boolean {
  const others = new Map(b.services.map((each) => [each.spec.name, each]))
  const isSame = (one: RevisionService): boolean => {
    const other = others.get(one.spec.name)
    if (other === undefined || one.isUnlisted) return other?.isUnlisted === true
    return (
      isSameService(one.declared ?? one.spec, other.declared ?? other.spec) &&
      !hasOtherImage(one, other)
    )
  }
  return (
    a.services.length === others.size &&
    equal([a.networks, a.files], [b.networks, b.files]) &&
    a.services.every(isSame)
  )
}

export function storedWarnings(warnings: readonly string[]): readonly string[] {
  const lines = new Set<string>()
  for (const each of warnings)
    if (lines.size < warningsMax) lines.add(sanitizeText(each, 2 * limits.reasonCharactersMax))
  return [...lines]
}

/** Returns a line such as "updated shop_web, removed shop_cache". */
function summaryOf({ steps }: StackPlan): string {
  const all = steps.filter(isChangingStep).flatMap((step) => {
    if (step.type === 'remove') return `removed ${step.service.spec.name}`
    if (step.type === 'service') return `${step.action}d ${step.wanted.spec.name}`
    if (step.type === 'file') return `updated ${familyOf(step.file)}`
    return step.type === 'network' && step.action !== 'create'
      ? `${step.action}d network ${step.spec.name}`
      : []
  })
  return [...all.slice(0, 3), ...(all.length > 3 ? [`${all.length - 3} more`] : [])].join(', ')
}
