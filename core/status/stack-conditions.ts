// Reports the rollouts of stacks that are unfinished or have failed, and keeps the warnings of a
// followed commit visible, because nobody has read them. Failed commits are in source-conditions.ts.

import { shellWord } from '../base/shell-word.ts'
import { deploymentPatienceMs } from '../control/source-deployment.ts'
import { isTaskChange } from '../control/task-change.ts'
import { type FailedPhase, phaseOf } from '../object/rollout-phase.ts'
import type { Service } from '../object/service.ts'
import {
  isBackward,
  returnTargetOf,
  revisionOf,
  type StackHistory,
} from '../object/stack-revision.ts'
import { redactWarning } from '../spec/released-warnings.ts'
import { owningStack } from '../spec/service-advice.ts'
import { historyOf } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'
import { checkEach } from './check.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import { asSentence } from './wording.ts'

type Finding = Omit<FoundCondition, 'id' | 'kind' | 'subject' | 'sinceMs' | 'isUrgent' | 'follows'>
type Advice = Pick<FoundCondition, 'help' | 'command' | 'rollbackStack'>

export function findStackConditions(view: View, context: StatusContext): readonly FoundCondition[] {
  const describe = ({ name }: { readonly name: string }): string => `stack ${name}`
  return checkEach(view.all('stack'), { context, describe }, ({ name, history }) => {
    if (history === undefined) return []
    const isFollowed = view.get('stack', name)?.source !== undefined
    const notes = (isFollowed ? commitWarnings(history) : []).map(
      (text): Finding => ({
        title: `${name} has a warning`,
        message: `Stack ${name}: ${text}`,
        isNote: true,
      }),
    )
    const { sinceMs } = history.rollout
    return [...rolloutFindings(name, history), ...notes].map((finding) => ({
      ...finding,
      id: `stack:${name}`,
      kind: 'stack',
      subject: name,
      sinceMs,
      isUrgent: false,
      follows: [],
    }))
  })
}

/** Returns the warnings of the commit that the stack runs, and those of a return to that commit. */
export function commitWarnings(history: StackHistory | undefined): readonly string[] {
  const revision = revisionOf(history, history?.current)
  const own =
    revision?.origin.type === 'commit' ? [...revision.fileWarnings, ...revision.warnings] : []
  return [...own, ...(history?.rollout.warnings ?? [])].map(redactWarning)
}

function rolloutFindings(name: string, history: StackHistory): readonly Finding[] {
  const { rollout } = history
  const phase = phaseOf(rollout)
  if (phase.type === 'applying') {
    const title = titleOf(name, history)
    return [{ title, message: title, expectedUntilMs: rollout.sinceMs + deploymentPatienceMs }]
  }
  if (rollout.author.type === 'source') return []
  switch (phase.type) {
    case 'watching':
    case 'good':
    case 'altered':
      return returnFindings(name, history)
    case 'failing':
    case 'incomplete':
      return failureFindings(name, history, phase)
    case 'failed':
      // The services that fail are problems of their own.
      return []
  }
}

/**
 * Says which command returns a service to a version that has worked. A rollback of one service would
 * leave its stack with parts of two revisions, and would restore the previous spec even if it has failed.
 */
export function rollbackKindOf(view: View, service: Service): 'stack' | 'service' | 'none' {
  const { spec, previousSpec, healthySpec } = service
  if (previousSpec === undefined) return 'none'
  const history = historyOf(view, owningStack(spec) ?? '')
  if (history !== undefined) return returnTargetOf(history) === undefined ? 'none' : 'stack'
  return healthySpec !== undefined && isTaskChange(healthySpec, previousSpec) ? 'none' : 'service'
}

/** Returns the advice to undo the last update of a service, if that leads to a version that has worked. */
export function undoAdvice(view: View, service: Service): Advice {
  const kind = rollbackKindOf(view, service)
  if (kind === 'stack') return rollbackAdvice(owningStack(service.spec) ?? '')
  return kind === 'service' ? { command: `agent service rollback ${service.spec.name}` } : {}
}

function rollbackAdvice(name: string): Advice {
  return {
    help: 'To undo the whole deployment, run:',
    command: `agent stack rollback ${shellWord(name)}`,
    rollbackStack: name,
  }
}

function titleOf(name: string, { current }: StackHistory): string {
  return `${name} has not finished deploying revision ${current}`
}

/** Explains why the stack runs an earlier revision, if it has returned by itself. */
function returnFindings(name: string, history: StackHistory): readonly Finding[] {
  const { current, rollout } = history
  const failed = rollout.intent === 'return' ? revisionOf(history, rollout.replaced) : undefined
  if (failed === undefined) return []
  const title = titleOf(name, history)
  const message = `Stack ${name} was rolled back to revision ${current}, because revision ${failed.number} failed: ${failed.failure}`
  return [{ title, message, isNote: true, help: 'The next deployment removes this note.' }]
}

function failureFindings(
  name: string,
  history: StackHistory,
  { type, failure, returnProblem }: FailedPhase,
): readonly Finding[] {
  const { current, rollout } = history
  const title = titleOf(name, history)
  const list = {
    help: 'To see its revisions, run:',
    command: `agent stack history ${shellWord(name)}`,
  }
  const what = `${isBackward(rollout.intent) ? 'be rolled back to' : 'deploy'} revision ${current}`
  const message = `${name} could not ${what}: ${asSentence(failure)}`
  if (type === 'incomplete')
    return [{ title, message: `${message} Only some of its services have changed.`, ...list }]
  if (returnProblem !== undefined)
    return [{ title, message: `${message} It was not rolled back: ${returnProblem}`, ...list }]
  if ((returnTargetOf(history) ?? current) === current) return []
  // The revision may have been deployed completely, and have failed afterwards.
  const when = isBackward(rollout.intent) ? ' after the rollback to it' : ''
  const note = `Revision ${current} of stack ${name} has failed${when}: ${asSentence(failure)}`
  return [{ title, message: note, isNote: true, ...rollbackAdvice(name) }]
}
