// Carries a rollout from its first step to its verdict. All progress is stored, so a new leader
// continues where the old one has stopped.
//
//   apply the next batch --> watch the changed services --> good
//            |                          |
//            '---------failed-----------'--> return to the last good revision, if guarded

import { present } from '../../base/assert.ts'
import { defined } from '../../base/defined.ts'
import { equal } from '../../base/equal.ts'
import { CodedError } from '../../base/error.ts'
import { asId, type ServiceId } from '../../base/id.ts'
import { limits } from '../../base/limits.ts'
import { sanitizeText } from '../../base/text.ts'
import { isTaskChange } from '../../control/slots.ts'
import {
  afterSuccess,
  changeSource,
  fail,
  isOf,
  withChanged,
} from '../../control/source-deployment.ts'
import type { Rights } from '../../object/access/author.ts'
import { isOpenRollout } from '../../object/rollout-phase.ts'
import type { Service, ServiceSpec } from '../../object/service.ts'
import {
  fallbackOf,
  isBackward,
  type Revision,
  type RevisionCommand,
  type Rollout,
  revisionOf,
  type StackHistory,
} from '../../object/stack-revision.ts'
import { isExcused } from '../../object/task.ts'
import { isSameService } from '../../spec/same-service.ts'
import { planStack } from '../../stack/plan.ts'
import { refusalText } from '../../stack/plan-json.ts'
import { storedWarnings } from '../../stack/proposal.ts'
import { runningService, stackStateOf } from '../../stack/state.ts'
import { watchRollout } from '../../stack/watch.ts'
import type { Draft } from '../../store/draft.ts'
import { contentOf, historyOf, putHistory, servicesOfStack } from '../../store/stack-history.ts'
import { describeAuthor } from '../access/audit.ts'
import { type Actor, rightsOf } from '../access/authored.ts'
import type { CommandAnswer } from '../command.ts'
import type { CommandContext } from '../context.ts'
import { scheduleNotes } from '../service.ts'
import { stopAwaiting } from '../volume/second-writers.ts'
import { executeStep, nextBatch, removeOldFiles, sealReleases } from './steps.ts'

export interface RolloutScope {
  readonly draft: Draft
  readonly stack: string
  readonly context: CommandContext
}

/** A history that may not have had a rollout yet. */
export type Past = Pick<StackHistory, 'revisions'> & Partial<StackHistory>

type RolloutSettings = Omit<Rollout, 'sinceMs' | 'sinceIndex' | 'awaited'>

/** Makes a revision the current one, applies its first batch, and returns the warnings. */
export function startRollout(
  scope: RolloutScope,
  past: Past,
  target: number,
  settings: RolloutSettings,
): readonly string[] {
  const { nowMs: sinceMs, index: sinceIndex } = scope.draft
  // A service that has not proved itself is still awaited, even if this revision leaves it unchanged.
  const isProved =
    past.current === past.good ||
    (isBackward(settings.intent) && revisionOf(past, target)?.verdict === 'good')
  const leftovers =
    settings.intent === 'commit' ? scope.draft.get('stack', scope.stack)?.source?.leftovers : {}
  const ids = Object.keys({ ...(!isProved && past.rollout?.awaited), ...leftovers })
  const awaited = versionsOf(ids.flatMap((id) => scope.draft.get('service', id) ?? []))
  const rollout = {
    ...settings,
    sinceMs,
    sinceIndex,
    cursor: 0,
    awaited,
    ...defined({ replaced: past.current }),
    ...(hasDrifted(scope.draft, past) && { hadDrifted: true as const }),
  }
  return applyBatch(scope, { ...withCurrent(past, target), rollout })
}

function hasDrifted(draft: Draft, past: Past): boolean {
  return specsIn(draft, past, past.current).some((spec) => {
    const service = draft.named('service', spec.name)
    return service === undefined || !isSameService(spec, runningService(draft, service).spec)
  })
}

function specsIn(draft: Draft, past: Past, number: number | undefined): readonly ServiceSpec[] {
  return contentOf(draft, revisionOf(past, number) ?? { parts: [] }).services.map(
    ({ spec }) => spec,
  )
}

export function advanceRollout(
  draft: Draft,
  { stack, leadingSinceMs }: Extract<RevisionCommand, { readonly type: 'stack.advance' }>,
  context: CommandContext,
): CommandAnswer {
  const scope = { draft, stack, context }
  const history = historyOf(draft, stack)
  if (history?.rollout.cursor !== undefined) {
    const failure = failureOf(draft, () => applyBatch(scope, history))
    const { cursor: _cursor, ...rollout } = history.rollout
    // Half a revision must not stay, even if the user has not asked for a rollback.
    if (failure !== undefined)
      conclude(
        scope,
        { ...history, rollout: { ...rollout, awaited: {}, isGuarded: true, isIncomplete: true } },
        failure,
      )
  } else if (history !== undefined && isOpenRollout(history.rollout)) {
    const { rollout, failure } = watchRollout(draft, history, leadingSinceMs)
    conclude(scope, { ...history, rollout }, failure)
  }
  return { id: stack, warnings: [] }
}

/** Returns the history with a last verdict on the rollout that another one is about to replace. */
export function closeRollout(draft: Draft, stack: string): Past {
  const history = historyOf(draft, stack)
  if (history === undefined || !isOpenRollout(history.rollout)) return history ?? { revisions: [] }
  if (history.rollout.cursor !== undefined)
    return withVerdict(history, 'it was replaced before it had been applied completely')
  const { rollout, failure } = watchRollout(draft, history, -Infinity)
  // There is no time left for restarts, so a single failed task decides.
  const failed = Object.keys(rollout.awaited)
    .flatMap((id) => draft.tasksOfService(asId(id)))
    .find(
      ({ specVersion, status }) =>
        specVersion >= rollout.sinceIndex &&
        ['failed', 'rejected'].includes(status.state) &&
        !isExcused(status),
    )
  return withVerdict(
    { ...history, rollout },
    failure ?? (failed && `${failed.serviceName}: ${failed.status.error}`),
  )
}

export function withCurrent(past: Past, current: number): Past & Pick<StackHistory, 'current'> {
  return {
    ...past,
    current,
    ...(revisionOf(past, current)?.verdict === 'good' && { good: current }),
  }
}

export function amended(
  history: StackHistory,
  number: number,
  fields: Partial<Revision>,
): StackHistory {
  const revisions = history.revisions.map((each) =>
    each.number === number ? { ...each, ...fields } : each,
  )
  return { ...history, revisions }
}

function applyBatch(scope: RolloutScope, history: StackHistory): readonly string[] {
  const { draft, stack } = scope
  const { cursor: done = 0, ...rollout } = history.rollout
  const revision = present(revisionOf(history, history.current), 'the current revision')
  const context = {
    ...scope.context,
    stack,
    intent: rollout.intent,
    actor: actorOf(scope, rollout),
  }
  const state = stackStateOf(draft, stack, context.actor.rights.role === 'deploy')
  const content = contentOf(draft, revision)
  const undone = rollout.intent === 'return' ? specsIn(draft, history, rollout.replaced) : []
  const plan = planStack(state, content, { ...rollout, undone })
  if (plan.refusals.length > 0) throw new CodedError('conflict', refusalText(plan))
  const before = new Map(servicesOfStack(draft, stack).map((each) => [each.id, each]))
  const { steps, cursor } = nextBatch(draft, plan, done)
  const warnings = steps.flatMap((step) => executeStep(draft, step, context))
  sealReleases(draft, steps)
  const unlisted = new Set(
    content.services.flatMap((each) => (each.isUnlisted ? each.spec.name : [])),
  )
  const isListed = (id: ServiceId): boolean =>
    !unlisted.has(draft.get('service', id)?.spec.name ?? '')
  for (const service of servicesOfStack(draft, stack)) stopAwaiting(draft, service, isListed)
  const services = servicesOfStack(draft, stack)
  // A rollback also restores unlisted services, which may be the reason why the revision is not good.
  const isOnTrial = isBackward(rollout.intent) && revision.verdict !== 'good'
  const isJudged = ({ id, specVersion }: Service): boolean =>
    isListed(id) || (isOnTrial && specVersion === draft.index)
  const awaited = Object.fromEntries(
    services.flatMap((service) => {
      const { id, specVersion } = service
      const version = rollout.awaited[id]
      if (version === undefined && !(isJudged(service) && needsProof(service, before.get(id))))
        return []
      return [[id, specVersion === draft.index ? specVersion : (version ?? specVersion)]]
    }),
  )
  const notes = services.flatMap(scheduleNotes)
  const lasting = isBackward(rollout.intent) ? [] : warnings.filter((each) => !notes.includes(each))
  const next = amended(history, history.current, {
    warnings: storedWarnings([...revision.warnings, ...lasting]),
  })
  const kept =
    rollout.intent === 'return'
      ? storedWarnings([...(rollout.warnings ?? []), ...plan.warnings])
      : undefined
  changeSource(draft, stack, (source) => withChanged(source, rollout, Object.keys(awaited)))
  conclude(
    scope,
    { ...next, rollout: { ...rollout, awaited, ...defined({ cursor, warnings: kept }) } },
    undefined,
  )
  if (cursor === undefined) removeOldFiles(draft, state, content, context)
  return warnings
}

function versionsOf(services: readonly Service[]): Rollout['awaited'] {
  return Object.fromEntries(services.map(({ id, specVersion }) => [id, specVersion]))
}

function needsProof(service: Service, before: Service | undefined): boolean {
  if (before === undefined || !(before.updateStatus?.state ?? 'completed').endsWith('completed'))
    return true
  if (before.specVersion === service.specVersion) return false
  const isRunAgain = before.job?.iteration !== service.job?.iteration
  return (
    isRunAgain ||
    isTaskChange(before.spec, service.spec) ||
    !equal(before.spec.mode, service.spec.mode)
  )
}

function actorOf({ draft, stack }: RolloutScope, { author, intent, isExempt }: Rollout): Actor {
  const origin = describeAuthor(draft, author)
  const who = intent === 'return' ? `rollback for ${origin.who}` : origin.who
  // A source's attempt is over as soon as its revision is stored.
  const rights: Rights = isExempt
    ? { role: 'admin' }
    : author.type === 'source'
      ? { role: 'deploy', stack }
      : rightsOf(draft, author, draft.nowMs)
  return { rights, origin: { ...origin, who } }
}

/** Stores the progress of a rollout, and acts on its verdict if it has just got one. */
function conclude(scope: RolloutScope, before: StackHistory, failure: string | undefined): void {
  const { draft, stack } = scope
  const history = withVerdict(before, failure)
  const { rollout } = history
  putHistory(draft, stack, history)
  if (before.rollout.failure !== undefined) return
  if (failure === undefined) {
    if (!isOpenRollout(rollout))
      changeSource(draft, stack, (source) => afterSuccess(draft, source, rollout))
    return
  }
  const target = returnTarget(scope, history)
  const content = contentOf(draft, present(revisionOf(history, history.current), 'the revision'))
  // The commit may have arrived before its image.
  const lacksImage = content.services.some(
    ({ spec, imageId }) => imageId === undefined && !spec.task.container.image.includes('@'),
  )
  changeSource(draft, stack, (source) =>
    isOf(source, rollout)
      ? fail(draft, { name: stack, source }, { reason: failure, lacksImage })
      : source,
  )
  if (target === undefined) return
  const settings: RolloutSettings = {
    intent: 'return',
    author: rollout.author,
    isRepeating: false,
    isGuarded: false,
    ...(target === rollout.replaced && !rollout.hadDrifted && { isExempt: true }),
  }
  const returnProblem = failureOf(draft, () => startRollout(scope, history, target, settings))
  if (returnProblem !== undefined)
    putHistory(draft, stack, { ...history, rollout: { ...rollout, returnProblem } })
}

function withVerdict(history: StackHistory, reason: string | undefined): StackHistory {
  const { current, rollout } = history
  if (reason !== undefined) {
    const { failure = sanitizeText(reason, limits.reasonCharactersMax) } = rollout
    const failed = { ...history, rollout: { ...rollout, failure } }
    return current === history.good
      ? failed
      : amended(failed, current, { verdict: 'failed', failure })
  }
  if (isOpenRollout(rollout) || rollout.isAltered) return history
  // A service may recover after its failure, for example when its database has started.
  const { failure: _failure, returnProblem: _problem, ...passed } = rollout
  return { ...amended(history, current, { verdict: 'good' }), good: current, rollout: passed }
}

/** Returns the revision to which the stack returns by itself after its rollout has failed. */
function returnTarget({ draft, stack }: RolloutScope, history: StackHistory): number | undefined {
  const { current, rollout } = history
  if (!rollout.isGuarded || rollout.intent === 'return') return undefined
  // A user or a leader of an earlier release may have taken over in the meantime.
  const source = draft.get('stack', stack)?.source
  const isInCharge =
    rollout.intent === 'commit'
      ? source !== undefined && (isOf(source, rollout) || Object.keys(source.leftovers).length > 0)
      : !rollout.isAltered
  const target = rollout.intent === 'rollback' ? rollout.replaced : fallbackOf(history)
  return isInCharge && target !== current ? target : undefined
}

/** Runs `write`. If it is refused, undoes its changes and returns the reason. */
function failureOf(draft: Draft, write: () => void): string | undefined {
  try {
    draft.atomically(write)
    return undefined
  } catch (error) {
    if (error instanceof CodedError) return sanitizeText(error.message, limits.reasonCharactersMax)
    throw error
  }
}
