// Reads the revisions of a stack for the web UI.

import { defined } from '../../../core/base/defined.ts'
import { hasCode } from '../../../core/base/error.ts'
import { redactWarning } from '../../../core/spec/released-warnings.ts'
import type { HistoryJson, RevisionJson } from '../../../core/stack/history-json.ts'
import type { StepJson } from '../../../core/stack/plan-json.ts'
import { isUnknownRoute } from '../../cli/api.ts'
import type { Change, Revision, RevisionList } from '../browser/details.ts'
import { displayMessageOf } from './agent-connection.ts'
import type { Get } from './get.ts'

interface ComparedRevision extends RevisionJson {
  readonly Differences?: readonly StepJson[]
  readonly HasMoreDifferences?: boolean
}

const tooOldForRevisions = 'this manager is too old to store revisions: upgrade its agent'

export async function readRevisions(get: Get, stack: string): Promise<RevisionList> {
  let history: Omit<HistoryJson, 'Revisions'> & { readonly Revisions: readonly ComparedRevision[] }
  try {
    history = await get(`/skep/stacks/${stack}/history`, { differences: '1' })
  } catch (error) {
    if (isUnknownRoute(error)) return { revisions: [], problem: tooOldForRevisions }
    // A stack that another client has deployed has no revisions.
    if (!hasCode(error, 'not-found')) throw error
    return { revisions: [], problem: displayMessageOf(error) }
  }
  const { Current, Revisions, Rollout } = history
  const revisionOf = (json: ComparedRevision): Revision => {
    const isCurrent = json.Revision === Current
    const more = json.HasMoreDifferences ? [{ title: 'More objects differ.', details: [] }] : []
    return {
      number: json.Revision,
      atMs: Date.parse(json.CreatedAt),
      state: json.State,
      isCurrent,
      author: json.Author,
      origin: json.Origin,
      failure: redactWarning(json.Failure || (isCurrent ? Rollout.Failure : '')),
      obstacle: json.Obstacle,
      warnings: json.Warnings.map(redactWarning),
      ...defined({ changes: json.Differences && [...changesOf(json.Differences), ...more] }),
    }
  }
  const problem = Rollout.ReturnProblem && `the stack was not rolled back: ${Rollout.ReturnProblem}`
  return {
    revisions: Revisions.map(revisionOf).reverse(),
    ...defined({ problem: redactWarning(problem) || undefined }),
  }
}

const verbs: Readonly<Partial<Record<StepJson['Action'], string>>> = {
  create: 'Adds',
  update: 'Updates',
  replace: 'Replaces',
  remove: 'Removes',
  repeat: 'Redeploys',
}

/** Converts the steps that change an object. Their details must already be redacted. */
export function changesOf(steps: readonly StepJson[]): readonly Change[] {
  return steps.flatMap(({ Action, Kind, Name, Details }) => {
    const verb = verbs[Action]
    return verb === undefined ? [] : { title: `${verb} ${Kind} ${Name}`, details: Details }
  })
}
