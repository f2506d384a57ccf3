// Converts the history of a stack to JSON.

import { formatTime } from '../base/time.ts'
import {
  failedPhaseOf,
  isOpenRollout,
  phaseOf,
  type RolloutPhase,
} from '../object/rollout-phase.ts'
import type { Intent, Revision, StackHistory } from '../object/stack-revision.ts'
import { formatCheckout } from '../object/stack-revision.ts'
import { shortRevision } from '../object/stack-source.ts'
import { redactWarning } from '../spec/released-warnings.ts'
import { contentOf } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'
import { mountedFiles } from './files.ts'

export interface RevisionJson {
  readonly Revision: number
  readonly CreatedAt: string
  readonly State: Revision['verdict'] | 'deploying' | 'pilot' | 'withdrawn'
  /** Present if the revision began as a pilot, and was then promoted. */
  readonly IsPromoted?: true
  readonly Author: string
  readonly Origin: string
  readonly Changes: string
  readonly Failure: string
  /** The reason why the stack cannot be rolled back to this revision. */
  readonly Obstacle: string
  readonly Warnings: readonly string[]
}

export interface HistoryJson {
  readonly Current: number
  readonly Revisions: readonly RevisionJson[]
  /** The latest deployment or rollback, which has applied the current revision. */
  readonly Rollout: {
    readonly Kind: Intent
    readonly State: 'applying' | 'watching' | 'failed' | 'finished'
    readonly Failure: string
    readonly ReturnProblem: string
    /** Present while the revision cannot be judged, because all nodes of a service are down. */
    readonly AwaitsNodes?: true
    readonly Warnings: readonly string[]
  }
}

const states: Readonly<Record<RolloutPhase['type'], HistoryJson['Rollout']['State']>> = {
  applying: 'applying',
  watching: 'watching',
  good: 'finished',
  altered: 'finished',
  failing: 'failed',
  failed: 'failed',
  incomplete: 'failed',
}

export function formatHistory(
  view: View,
  history: StackHistory,
  { shown, hasAuthors }: { readonly shown: (text: string) => string; readonly hasAuthors: boolean },
): HistoryJson {
  const { current, revisions, rollout } = history
  const { failure = '', returnProblem = '' } = failedPhaseOf(history) ?? {}
  const formatRevision = (revision: Revision): RevisionJson => {
    const { number, verdict, origin } = revision
    const files = contentOf(view, revision).services.flatMap(({ spec }) => mountedFiles(spec))
    const lost = files.find(({ kind, id }) => view.get(kind, id) === undefined)
    return {
      Revision: number,
      CreatedAt: formatTime(revision.atMs),
      State: stateOf(history, revision),
      ...(revision.pilot === 'promoted' && { IsPromoted: true }),
      Author: hasAuthors ? revision.author : '',
      Origin:
        origin.type === 'files'
          ? formatCheckout(origin)
          : origin.type === 'commit'
            ? `commit ${shortRevision(origin.commit)}`
            : 'found running',
      Changes: revision.summary,
      Failure: verdict === 'failed' ? shown(revision.failure ?? '') : '',
      Obstacle: lost === undefined ? '' : `${lost.kind} ${lost.name} has been removed`,
      Warnings: [...revision.fileWarnings, ...revision.warnings].map(redactWarning).map(shown),
    }
  }
  return {
    Current: current,
    Revisions: revisions.map(formatRevision),
    Rollout: {
      Kind: rollout.intent,
      State: states[phaseOf(rollout).type],
      Failure: shown(failure),
      ReturnProblem: shown(returnProblem),
      ...(rollout.isAwaitingNodes && { AwaitsNodes: true }),
      Warnings: (rollout.warnings ?? []).map(redactWarning).map(shown),
    },
  }
}

function stateOf(
  history: StackHistory,
  { number, verdict, pilot }: Revision,
): RevisionJson['State'] {
  if (number !== history.current)
    return verdict === 'unproven' && pilot === 'started' ? 'withdrawn' : verdict
  if (history.pilot && verdict !== 'failed') return 'pilot'
  return verdict === 'unproven' && isOpenRollout(history.rollout) ? 'deploying' : verdict
}
