// Implements the commands with which a manager stores a revision and starts its rollout.

import { present } from '../../base/assert.ts'
import { defined } from '../../base/defined.ts'
import { equal } from '../../base/equal.ts'
import { CodedError } from '../../base/error.ts'
import {
  changeSource,
  failAgain,
  giveWay,
  succeed,
  watch,
} from '../../control/source-deployment.ts'
import { trackVolumes } from '../../control/volume/volumes.ts'
import type { StackPilot } from '../../object/stack-revision.ts'
import { type Revision, type RevisionCommand, revisionOf } from '../../object/stack-revision.ts'
import type { Deployment } from '../../object/stack-source.ts'
import { amended, type Past, withCurrent } from '../../stack/history.ts'
import { openPilotText } from '../../stack/pilot.ts'
import type { Draft } from '../../store/draft.ts'
import { isInUse, levelWarnings, requireCapability } from '../../store/level.ts'
import {
  baseOf,
  contentOf,
  historyOf,
  partsOf,
  putHistory,
  putPart,
  removeUnusedParts,
} from '../../store/stack-history.ts'
import { describeAuthor } from '../access/audit.ts'
import { rightsOf } from '../access/authored.ts'
import { type ContentScope, checkContent } from '../access/revision.ts'
import type { CommandAnswer } from '../command.ts'
import type { CommandContext } from '../context.ts'
import { followedStack } from '../stack-source.ts'
import { holdData } from '../swarm-hold.ts'
import { closeRollout, startRollout } from './rollout.ts'

type Of<Type> = Extract<RevisionCommand, { readonly type: Type }>

/** Another manager accepts at most this many warnings in an answer. */
const answerWarningsMax = 100

const fleetLevelWarning =
  'The cluster now uses state version 5. Skep 0.3.0 and older can no longer be its managers.'

export function uploadPart(
  draft: Draft,
  { stack, prefix, part }: Of<'stack.upload'>,
  context: CommandContext,
): CommandAnswer {
  checkContent(part.content, contentScope(draft, stack, context))
  const warnings = raiseLevel(draft)
  removeUnusedParts(draft, stack, prefix)
  putPart(draft, stack, part)
  return { id: stack, warnings }
}

export function applyRevision(
  draft: Draft,
  command: Of<'stack.apply'>,
  context: CommandContext,
): CommandAnswer {
  const { stack, target, intent, isRepeating, isGuarded, isUrgent, timeoutMs } = command
  const author = present(context.author, 'the author of a revision')
  checkBase(draft, command)
  const hadFleets = isInUse(draft, 'node-scope')
  const raised = raiseLevel(draft)
  for (const part of command.parts) putPart(draft, stack, part)
  const ids = command.revisions.flatMap(({ parts }) => parts)
  if (ids.some((id) => draft.get('stack', id) === undefined)) throw outdated(stack)
  const deployment = intent === 'commit' ? resolvedDeployment(draft, stack) : undefined
  checkRevisions(draft, command, context)
  holdData(draft, command.heldData ?? [])
  const { pilot: open, ...closed } = closeRollout(draft, stack)
  // A later pilot follows the fleet's revision, and not the pilot that it replaces.
  let past: Past = { ...closed, ...(open && { current: open.base }) }
  for (const revision of command.revisions) {
    const who = revision.origin.type === 'running' ? '' : describeAuthor(draft, author).who
    const isPilot = command.only !== undefined && revision.number === target
    past = withRevision(past, {
      ...revision,
      atMs: draft.nowMs,
      author: who,
      ...(isPilot && { pilot: 'started' }),
    })
    if (revision.number !== target) past = withCurrent(past, revision.number)
  }
  if (revisionOf(past, target) === undefined) throw outdated(stack)
  changeSource(draft, stack, (source) => (deployment ? watch(source) : giveWay(draft, source)))
  const pilot = pilotAfter(draft, command, past)
  const fetched = deployment && { commit: deployment.revision, number: target }
  const rollout = {
    intent,
    author,
    isRepeating,
    isGuarded,
    ...defined({ isUrgent, timeoutMs, sourceIndex: deployment?.sinceIndex }),
  }
  const { chosen: before, ...rest } = past
  const chosen = deployment === undefined ? target : before === target ? undefined : before
  const warnings = startRollout(
    { draft, stack, context },
    {
      ...rest,
      ...(open && defined({ current: closed.current })),
      ...defined({ fetched, chosen, pilot }),
    },
    target,
    rollout,
  )
  removeUnusedParts(draft, stack)
  return {
    id: stack,
    warnings: [
      ...new Set([
        ...(hadFleets || !isInUse(draft, 'node-scope')
          ? raised
          : levelWarnings(draft, fleetLevelWarning)),
        ...(intent === 'deploy' ? repetitionWarnings(past, target) : []),
        ...warnings,
      ]),
    ].slice(0, answerWarningsMax),
  }
}

/** A new revision does not inherit the failure of an equal one, and its nodes may have forgotten that failure. */
function repetitionWarnings(past: Past, target: number): readonly string[] {
  const { parts, verdict } = present(revisionOf(past, target), 'the target')
  const twin = past.revisions.findLast((each) => each.number < target && equal(each.parts, parts))
  return twin?.verdict === 'failed' && verdict !== 'good'
    ? [`Revision ${target} is the same as revision ${twin.number}, which has failed.`]
    : []
}

export function inheritVerdict(draft: Draft, command: Of<'stack.inherit'>): CommandAnswer {
  const { stack, fileWarnings } = command
  checkBase(draft, command)
  const history = present(historyOf(draft, stack), 'the history')
  const { commit, number } = present(history.fetched, 'the last commit')
  const fetched = { commit: resolvedDeployment(draft, stack).revision, number }
  putHistory(draft, stack, { ...amended(history, number, { fileWarnings }), fetched })
  changeSource(draft, stack, (source) => {
    const failure = source.failures.find(({ revision }) => revision === commit)
    return failure === undefined ? succeed(draft, source) : failAgain(draft, source, failure)
  })
  return { id: stack, warnings: [] }
}

/** Returns the pilot that the command starts or continues. A rollback ends it with its last batch. */
function pilotAfter(
  draft: Draft,
  { stack, only, intent, target }: Of<'stack.apply'>,
  { current: base }: Past,
): StackPilot | undefined {
  if (only !== undefined) {
    requireCapability(draft, 'pilots')
    if (base === undefined) throw outdated(stack)
    return { constraints: only, base }
  }
  const refusal = intent === 'rollback' && target === base ? undefined : openPilotText(draft, stack)
  if (refusal !== undefined) throw new CodedError('conflict', refusal)
  return historyOf(draft, stack)?.pilot
}

/** Adds a revision that follows the current one, or amends the revision with the same number. */
function withRevision(past: Past, revision: Revision): Past {
  const [old, current] = [revisionOf(past, revision.number), revisionOf(past, past.current)]
  // `previous` is the default target of `stack rollback`, so it skips a revision that has failed.
  const previous = current?.verdict === 'failed' ? current.previous : current?.number
  const next = {
    ...revision,
    ...(old && { atMs: old.atMs, author: old.author }),
    ...(old?.verdict === 'good' && { verdict: old.verdict }),
    ...(old?.pilot === 'promoted' && { pilot: revision.pilot ?? old.pilot }),
    // A revision that is deployed again must not become its own predecessor.
    ...defined({ previous: previous === revision.number ? old?.previous : previous }),
  }
  const revisions = [...past.revisions.filter((each) => each !== old), next]
  return { ...past, revisions: revisions.sort((a, b) => a.number - b.number) }
}

/**
 * Checks the command's own parts, and those that it shares with earlier revisions, which another author
 * may have stored. Its uploaded parts were checked one by one, to keep each of the leader's turns short.
 */
function checkRevisions(draft: Draft, command: Of<'stack.apply'>, context: CommandContext): void {
  const { stack } = command
  const unchecked = new Set([...command.parts, ...partsOf(draft, stack)].map(({ id }) => id))
  for (const revision of command.revisions) {
    const parts = revision.parts.filter((id) => unchecked.delete(id))
    checkContent(contentOf(draft, { parts }), contentScope(draft, stack, context))
  }
}

function contentScope(draft: Draft, stack: string, { author }: CommandContext): ContentScope {
  const isConfined = author !== undefined && rightsOf(draft, author, draft.nowMs).role === 'deploy'
  return { view: draft, stack, isConfined }
}

function checkBase(draft: Draft, { stack, base }: Of<'stack.apply' | 'stack.inherit'>): void {
  if (base !== baseOf(draft, stack)) throw outdated(stack)
}

function outdated(stack: string): CodedError {
  const text = `stack ${stack} was changed by someone else in the meantime, so nothing was deployed: try again`
  return new CodedError('out-of-sequence', text)
}

function resolvedDeployment(draft: Draft, stack: string): Deployment {
  const { deployment } = followedStack(draft, stack).source
  if (deployment?.step !== 'deploy') throw outdated(stack)
  return deployment
}

function raiseLevel(draft: Draft): readonly string[] {
  if (isInUse(draft, 'stack-revisions')) return []
  // Existing volumes are adopted only while the state level is low.
  trackVolumes(draft)
  requireCapability(draft, 'stack-revisions')
  return levelWarnings(
    draft,
    'The cluster now uses state version 4 to store the revisions of stacks. Skep 0.1.0 and early builds of 0.2.0 can no longer be its managers.',
  )
}
