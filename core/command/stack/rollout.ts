// Carries a rollout from its first step to its verdict, and returns the stack to an earlier revision if
// the rollout fails. core/object/rollout-phase.ts draws the phases.
//
//   Phase      Each `stack.advance`             On a failure
//   applying   applies the next batch           `failRollout`, which returns even if unguarded
//   watching   drops the proven services        `failRollout`, which returns if guarded
//   failing    drops the recovered services     nothing more
//   others     does nothing
//
// These invariants hold after every log entry:
//
// 1. All progress is stored, so a new leader continues where the old one has stopped. A batch and the
//    cursor behind it share one entry, so no step runs twice, and a refused batch changes nothing.
// 2. A revision becomes good only when every service that it awaits has proved itself with that
//    revision's tasks (core/stack/awaited.ts and history.ts).
// 3. A failure is acted on once, in the entry that records it. A return that is not possible then is never
//    attempted later, when no operator expects it and the failed revision may have written data for days.
// 4. A return is never followed by another return, so a stack cannot alternate between two revisions.
// 5. A return gives its author no privilege that the stack did not have immediately before, and reaches
//    no object that its author could not reach.

import { present } from '../../base/assert.ts'
import { defined } from '../../base/defined.ts'
import { CodedError } from '../../base/error.ts'
import { limits } from '../../base/limits.ts'
import { sanitizeText } from '../../base/text.ts'
import {
  afterSuccess,
  changeSource,
  fail,
  isOf,
  withChanged,
} from '../../control/source-deployment.ts'
import { isEarlierFailure, reasonOfFailure } from '../../control/version/failure.ts'
import { blamedTaskOf } from '../../control/version/judge.ts'
import { revisionsInUse } from '../../control/version/node-revisions.ts'
import { abandonPilot } from '../../control/version/pilot.ts'
import { slotStatesOf } from '../../control/version/slot-state.ts'
import type { Author, Rights } from '../../object/access/author.ts'
import { isOnEachNode } from '../../object/node-scope.ts'
import { isOpenRollout, phaseOf } from '../../object/rollout-phase.ts'
import type { ServiceSpec } from '../../object/service.ts'
import { belongsTo } from '../../object/stack.ts'
import {
  isBackward,
  type Revision,
  type RevisionCommand,
  type RevisionService,
  type Rollout,
  returnTargetOf,
  revisionOf,
  type StackContent,
  type StackHistory,
} from '../../object/stack-revision.ts'
import { isSameService } from '../../spec/same-service.ts'
import { isStopped } from '../../spec/stopped.ts'
import { awaitedAfterBatch, inheritedAwaited } from '../../stack/awaited.ts'
import {
  amended,
  type Past,
  withCurrent,
  withFailure,
  withProgress,
  withVerdict,
} from '../../stack/history.ts'
import { withinPilot } from '../../stack/pilot.ts'
import { hasOtherImage, planStack } from '../../stack/plan.ts'
import { refusalText } from '../../stack/plan-json.ts'
import { storedWarnings } from '../../stack/proposal.ts'
import { remainingRestartCauses } from '../../stack/restarts.ts'
import { runningService, type StackState, stackStateOf } from '../../stack/state.ts'
import type { StackPlan } from '../../stack/steps.ts'
import { watchRollout } from '../../stack/watch.ts'
import type { Draft } from '../../store/draft.ts'
import { contentOf, historyOf, putHistory, servicesOfStack } from '../../store/stack-history.ts'
import { describeAuthor } from '../access/audit.ts'
import { type Actor, rightsOf } from '../access/authored.ts'
import { missingGrants } from '../access/grants.ts'
import { serviceNeeds } from '../access/needs.ts'
import { contentFaults } from '../access/revision.ts'
import { lookupsOf } from '../access/scope.ts'
import type { CommandAnswer } from '../command.ts'
import type { CommandContext } from '../context.ts'
import { scheduleNotes } from '../service.ts'
import { stopAwaiting } from '../volume/second-writers.ts'
import { followTargetVersion } from '../volume/state-backup.ts'
import { holdFleet } from './fleet.ts'
import { holdServices, withholdAdded } from './pilot.ts'
import { restorableOf } from './restorable.ts'
import { retryFailures } from './retry.ts'
import { executeStep, nextBatch, removeOldFiles, sealReleases } from './steps.ts'

export interface RolloutScope {
  readonly draft: Draft
  readonly stack: string
  readonly context: CommandContext
}

type RolloutSettings = Omit<Rollout, 'sinceMs' | 'sinceIndex' | 'startedAtMs' | 'awaited'>

/** Makes a revision the current one, applies its first batch, and returns the warnings. */
export function startRollout(
  scope: RolloutScope,
  past: Past,
  target: number,
  settings: RolloutSettings,
): readonly string[] {
  const { draft, stack } = scope
  const rollout: Rollout = {
    ...settings,
    sinceMs: draft.nowMs,
    sinceIndex: draft.index,
    startedAtMs: draft.nowMs,
    awaited: inheritedAwaited(draft, past, { stack, target, intent: settings.intent }),
    ...defined({ replaced: past.current, inUse: revisionsInUse(draft, stack) }),
    ...(hasDrifted(scope, past, settings) && { hadDrifted: true }),
  }
  const warnings = applyBatch(scope, { ...withCurrent(past, target), rollout }, 0)
  retryFailures(draft, stack)
  return warnings
}

/** Continues the stack's rollout. If nothing has happened, it writes nothing. */
export function advanceRollout(
  draft: Draft,
  { stack, leadingSinceMs }: Extract<RevisionCommand, { readonly type: 'stack.advance' }>,
  context: CommandContext,
): CommandAnswer {
  const history = historyOf(draft, stack)
  if (history !== undefined) advance({ draft, stack, context }, history, leadingSinceMs)
  return { id: stack, warnings: [] }
}

function advance(scope: RolloutScope, history: StackHistory, leadingSinceMs: number): void {
  const { draft, stack } = scope
  const phase = phaseOf(history.rollout)
  switch (phase.type) {
    case 'applying': {
      const refusal = refusalOf(draft, () => applyBatch(scope, history, phase.cursor))
      if (refusal !== undefined) failRollout(scope, abandoned(history), refusal)
      return
    }
    case 'watching': {
      const { rollout, failure } = watchRollout(draft, history, leadingSinceMs)
      if (failure === undefined) storeProgress(scope, { ...history, rollout })
      else failRollout(scope, { ...history, rollout }, failure)
      return
    }
    case 'failing': {
      // Only the verdict can still change, because the failure has been acted on (invariant 3).
      const { rollout, failure } = watchRollout(draft, history, leadingSinceMs)
      putHistory(draft, stack, withVerdict({ ...history, rollout }, failure))
      return
    }
    case 'good':
    case 'altered':
    case 'failed':
    case 'incomplete':
      return
  }
}

/** Returns the history with a last verdict on the rollout that another one is about to replace. */
export function closeRollout(draft: Draft, stack: string): Past {
  const history = historyOf(draft, stack)
  if (history === undefined) return { revisions: [] }
  switch (phaseOf(history.rollout).type) {
    case 'applying':
      return withFailure(history, 'it was replaced before it had been applied completely')
    case 'watching':
    case 'failing': {
      const { rollout, failure } = watchRollout(draft, history, -Infinity)
      return withVerdict({ ...history, rollout }, failure ?? taskFailure(draft, rollout))
    }
    case 'good':
    case 'altered':
    case 'failed':
    case 'incomplete':
      return history
  }
}

/**
 * Describes a failed task of a service that is still awaited. A rollout that is being replaced has no time
 * left for restarts, so one task decides, and a later `stack rollback` skips the revision. A task that is
 * older than the rollout counts only if its slot is still failing. A task that has failed through no fault of its
 * own says nothing about the revision. Neither does one node of a fleet, if the version works on another.
 */
function taskFailure(draft: Draft, { awaited, sinceIndex }: Rollout): string | undefined {
  const [failed] = Object.keys(awaited)
    .flatMap((id) => draft.get('service', id) ?? [])
    .flatMap((service) => {
      const states = slotStatesOf(draft, service, draft.nowMs)
      const worksElsewhere =
        isOnEachNode(service.spec.labels) && states.some(({ hasProved }) => hasProved)
      return worksElsewhere
        ? []
        : states.flatMap((state) => {
            const tasks = [...state.failedTries, blamedTaskOf(state) ?? []].flat()
            const isUnrepaired = state.type === 'failed' && isEarlierFailure(draft, state.failure)
            return tasks.filter(({ specVersion }) => isUnrepaired || specVersion >= sinceIndex)
          })
    })
  return failed && `${failed.serviceName}: ${reasonOfFailure(failed)}`
}

/**
 * Applies the batch that follows the first `done` services of the current revision, stores the progress,
 * and returns the warnings of its steps. Throws if the plan or a step is refused.
 */
function applyBatch(scope: RolloutScope, history: StackHistory, done: number): readonly string[] {
  const { draft, stack } = scope
  const { cursor: _cursor, restartCauses: _causes, ...rollout } = history.rollout
  const actor = actorOf(scope, rollout)
  const context = { ...scope.context, stack, intent: rollout.intent, actor }
  // Each batch is planned again, because the services and the author's grants may have changed.
  const state = stackStateOf(draft, stack, actor.rights.role === 'deploy')
  const { plan, content } = planRollout(draft, history, state)
  const before = servicesOfStack(draft, stack)
  const { steps, cursor } = nextBatch(draft, plan, done)
  const { pilot, ...unpiloted } = history
  const isLeaving = history.current === pilot?.base && isBackward(rollout.intent)
  if (pilot !== undefined && !isLeaving) holdServices(draft, stack, pilot, { steps, context })
  const warnings = steps.flatMap((step) => executeStep(draft, step, context))
  if (pilot !== undefined && !isLeaving) withholdAdded(draft, stack, pilot, before)
  // The pilot lasts until the last batch of its rollback, because any batch can be refused.
  const hasLeft = isLeaving && cursor === undefined
  if (hasLeft) for (const service of servicesOfStack(draft, stack)) abandonPilot(draft, service)
  sealReleases(draft, steps)
  warnings.push(...holdFleet(draft, stack, { history, before, steps }))
  // A rollback keeps the target of the cluster's backups, as it keeps the targets of the volumes.
  if (cursor === undefined && rollout.intent === 'deploy' && actor.rights.role === 'admin')
    warnings.push(...followTargetVersion(draft, content.files))
  const unlisted = new Set(
    content.services.flatMap((each) => (each.isUnlisted ? each.spec.name : [])),
  )
  acceptListedWriters(scope, unlisted)
  const after = servicesOfStack(draft, stack)
  const awaited = awaitedAfterBatch(draft, history, { before, after, unlisted })
  changeSource(draft, stack, (source) => withChanged(source, rollout, Object.keys(awaited)))
  const past = hasLeft ? withCurrent(unpiloted, history.current) : history
  const remaining = { ...defined({ cursor }), ...remainingRestartCauses(plan.steps, cursor) }
  const next = { ...past, rollout: { ...rollout, awaited, ...remaining } }
  storeProgress(scope, withWarnings(next, { plan, warnings, notes: after.flatMap(scheduleNotes) }))
  // One cleanup is enough. It follows the storing of the history, which may drop old revisions.
  if (cursor === undefined) removeOldFiles(draft, state, content, context)
  return warnings
}

function planRollout(
  draft: Draft,
  history: StackHistory,
  state: StackState,
): { readonly plan: StackPlan; readonly content: StackContent } {
  const { intent, isRepeating, replaced, restartCauses = [] } = history.rollout
  const revision = currentRevision(history)
  const { content, warnings } = isBackward(intent)
    ? restorableOf(revision, { view: draft, stack: state.stack, isConfined: state.isConfined })
    : { content: contentOf(draft, revision), warnings: [] }
  // No user reviews a return, so it must not drop a protection that the failed revision has added.
  const undone = intent === 'return' ? specsIn(draft, history, replaced) : []
  const whole = planStack(state, content, { intent, isRepeating, undone, restartCauses })
  const plan = withinPilot(draft, whole, history.pilot?.constraints ?? [])
  // No manager has checked the plan of a return, and a secret may have been removed since any other check.
  if (plan.refusals.length > 0) throw new CodedError('conflict', refusalText(plan))
  return { plan: { ...plan, warnings: [...warnings, ...plan.warnings] }, content }
}

/** Returns the rights with which the steps run, and the name that the audit trail shows for them. */
function actorOf(scope: RolloutScope, { author, intent, isExempt }: Rollout): Actor {
  const { draft } = scope
  const origin = describeAuthor(draft, author)
  const who = intent === 'return' ? `rollback for ${origin.who}` : origin.who
  // A source's attempt is over as soon as its revision is stored, so `rightsOf` would refuse it. An exempt
  // return outlives its key, because half a revision must not stay when the key is removed.
  const rights =
    isExempt || author.type === 'source'
      ? originalRights(scope, author)
      : rightsOf(draft, author, draft.nowMs)
  return { rights, origin: { ...origin, who }, isExempt: isExempt === true }
}

/** Returns the rights with which the author has started a rollout, even if they have ended since. */
function originalRights({ draft, stack }: RolloutScope, author: Author): Rights {
  if (author.type === 'socket') return { role: 'admin' }
  const key = author.type === 'key' ? draft.get('credential', author.id) : undefined
  return key?.type === 'key' ? key.rights : { role: 'deploy', stack }
}

/**
 * Lets a service start beside another writer of its data if the revision's files list that writer. An
 * unlisted writer is probably the same database under its old name, so the service keeps waiting for it.
 */
function acceptListedWriters({ draft, stack }: RolloutScope, unlisted: ReadonlySet<string>): void {
  for (const service of servicesOfStack(draft, stack))
    stopAwaiting(draft, service, (id) => !unlisted.has(draft.get('service', id)?.spec.name ?? ''))
}

interface BatchWarnings {
  readonly plan: StackPlan
  /** The warnings of the steps. */
  readonly warnings: readonly string[]
  /** The texts among them that only announce the next run of a scheduled job, and are soon outdated. */
  readonly notes: readonly string[]
}

/** Stores the warnings that a user may need to read later. */
function withWarnings(
  history: StackHistory,
  { plan, warnings, notes }: BatchWarnings,
): StackHistory {
  const { current, rollout } = history
  // No client receives the warnings of a return.
  if (rollout.intent === 'return') {
    const kept = storedWarnings([...(rollout.warnings ?? []), ...plan.warnings])
    return { ...history, rollout: { ...rollout, warnings: kept } }
  }
  // The warnings of a rollback describe that rollback, and not the revision.
  if (isBackward(rollout.intent)) return history
  const lasting = warnings.filter((each) => !notes.includes(each))
  const all = storedWarnings([...currentRevision(history).warnings, ...lasting])
  return amended(history, current, { warnings: all })
}

/** Stores a rollout that has not failed. If it has ended, the stack's source can go on. */
function storeProgress({ draft, stack }: RolloutScope, history: StackHistory): void {
  const { rollout } = history
  putHistory(draft, stack, withProgress(history))
  // This includes the phase `altered`. Otherwise the source would wait for a verdict that never comes.
  if (!isOpenRollout(rollout))
    changeSource(draft, stack, (source) => afterSuccess(draft, source, rollout))
}

/**
 * Ends a rollout whose next batch was refused. Half a revision must not stay, so the rollout becomes
 * guarded. It awaits nothing, because the health of that half cannot make the revision good.
 */
function abandoned(history: StackHistory): StackHistory {
  const { cursor: _cursor, ...rollout } = history.rollout
  return { ...history, rollout: { ...rollout, awaited: {}, isGuarded: true, isIncomplete: true } }
}

/** Records the first failure of a rollout, reports it to the source, and starts the return, if any. */
function failRollout(scope: RolloutScope, before: StackHistory, reason: string): void {
  const { draft, stack } = scope
  const history = withFailure(before, reason)
  putHistory(draft, stack, history)
  // The target is chosen first, because it depends on the deployment that `failCommit` ends.
  const target = returnTarget(scope, history)
  failCommit(scope, history, reason)
  if (target !== undefined) startReturn(scope, history, target)
}

/** Fails the commit from which the rollout comes, unless the source has moved on to another one. */
function failCommit({ draft, stack }: RolloutScope, history: StackHistory, reason: string): void {
  // An image without a digest or an ID was not found. The commit may have arrived before its image, so
  // the source tries it again.
  const lacksImage = contentOf(draft, currentRevision(history)).services.some(
    ({ spec, imageId }) => imageId === undefined && !spec.task.container.image.includes('@'),
  )
  changeSource(draft, stack, (source) =>
    isOf(source, history.rollout)
      ? fail(draft, { name: stack, source }, { reason, lacksImage })
      : source,
  )
}

/** Returns the revision to which the stack returns automatically after its rollout has failed. */
function returnTarget(scope: RolloutScope, history: StackHistory): number | undefined {
  const { current, rollout } = history
  // A return is guarded only if one of its batches was refused. Even then it is final (invariant 4).
  if (!rollout.isGuarded || rollout.intent === 'return') return undefined
  if (!isInCharge(scope, rollout)) return undefined
  // The same refusal makes a user's rollback guarded. If it goes to a good revision, that revision is now
  // the target, so only `replaced` names the revision whose services the other batches still have.
  const target = rollout.intent === 'rollback' ? rollout.replaced : returnTargetOf(history)
  // If the last good revision was deployed again, a return to it would only hide the failure.
  return target === current ? undefined : target
}

/** Reports whether no user or later commit has taken over. A return would overwrite their changes. */
function isInCharge({ draft, stack }: RolloutScope, rollout: Rollout): boolean {
  // A user who changes an awaited service by hand is repairing it.
  if (rollout.intent !== 'commit') return !rollout.isAltered
  // A followed stack belongs to its source, until `stack unfollow`.
  const source = draft.get('stack', stack)?.source
  if (source === undefined) return false
  // The source may have abandoned this commit for another one. Its services then remain leftovers until a
  // commit succeeds. If there are none, the stack was followed again, or an older leader has deployed since.
  return isOf(source, rollout) || Object.keys(source.leftovers).length > 0
}

/** Starts the automatic return. If it is refused, the failed rollout stays, with the reason. */
function startReturn(scope: RolloutScope, history: StackHistory, target: number): void {
  const { draft, stack } = scope
  const { rollout } = history
  // The author may lack the grants for what an administrator has deployed, and must still be able to
  // restore it. An older revision, or one that was changed by hand, may have a privilege that has been
  // removed since, which a deployment that fails on purpose would bring back (invariant 5).
  const isExempt = [history.pilot?.base, rollout.replaced].includes(target) && !rollout.hadDrifted
  const settings: RolloutSettings = {
    intent: 'return',
    author: rollout.author,
    isRepeating: false,
    isGuarded: false,
    ...(isExempt && { isExempt: true }),
  }
  const returnProblem = refusalOf(draft, () => startRollout(scope, history, target, settings))
  if (returnProblem !== undefined)
    putHistory(draft, stack, { ...history, rollout: { ...rollout, returnProblem } })
}

/** Reports whether a return to the current revision could bring back something that does not run now. */
function hasDrifted(scope: RolloutScope, past: Past, { author }: RolloutSettings): boolean {
  const { draft: view, stack } = scope
  const revision = revisionOf(past, past.current)
  if (revision === undefined) return false
  // A later pilot returns to the same revision as the first one.
  if (historyOf(view, stack)?.pilot !== undefined && past.rollout?.hadDrifted) return true
  const isConfined = originalRights(scope, author).role === 'deploy'
  const access = { view, stack, isConfined, lookups: lookupsOf({ view, stack }) }
  const { content } = restorableOf(revision, access)
  const grants = view.get('stack', stack)?.grants ?? []
  const isChanged = (stored: RevisionService): boolean => {
    const service = view.named('service', stored.spec.name)
    if (service === undefined) return true
    const running = runningService(view, service)
    if (!isSameService(stored.spec, running.spec) || hasOtherImage(stored, running)) return true
    // A revision describes a stopped service as if it ran, so a return could start it.
    if (!isConfined || !isStopped(service.spec)) return false
    return missingGrants(serviceNeeds(service.spec, access), grants).length > 0
  }
  if (content.services.some(isChanged)) return true
  return [...contentFaults({ ...content, services: [] }, access)].some(
    ({ object, error }) => error.code === 'forbidden' && belongsTo(object, stack),
  )
}

function currentRevision(history: StackHistory): Revision {
  return present(revisionOf(history, history.current), 'the current revision')
}

function specsIn(draft: Draft, past: Past, number: number | undefined): readonly ServiceSpec[] {
  return contentOf(draft, revisionOf(past, number) ?? { parts: [] }).services.map(
    ({ spec }) => spec,
  )
}

/** Runs `write`. If it is refused, undoes its changes and returns the reason. A bug is not a refusal. */
function refusalOf(draft: Draft, write: () => void): string | undefined {
  try {
    draft.atomically(write)
    return undefined
  } catch (error) {
    if (error instanceof CodedError) return sanitizeText(error.message, limits.reasonCharactersMax)
    throw error
  }
}
