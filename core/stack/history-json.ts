// Converts the history of a stack to JSON.

import { formatTime } from '../base/time.ts'
import {
  type Intent,
  isOpenRollout,
  type Revision,
  type StackHistory,
} from '../object/stack-revision.ts'
import { shortRevision } from '../object/stack-source.ts'
import { contentOf } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'
import { mountedFiles } from './files.ts'

export interface RevisionJson {
  readonly Revision: number
  readonly CreatedAt: string
  readonly State: Revision['verdict'] | 'deploying'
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
    readonly Warnings: readonly string[]
  }
}

export function formatHistory(
  view: View,
  { current, revisions, rollout }: StackHistory,
  { shown, hasAuthors }: { readonly shown: (text: string) => string; readonly hasAuthors: boolean },
): HistoryJson {
  const { intent, cursor, failure = '', returnProblem = '' } = rollout
  const formatRevision = (revision: Revision): RevisionJson => {
    const { number, verdict, origin } = revision
    const files = contentOf(view, revision).services.flatMap(({ spec }) => mountedFiles(spec))
    const lost = files.find(({ kind, id }) => view.get(kind, id) === undefined)
    return {
      Revision: number,
      CreatedAt: formatTime(revision.atMs),
      State:
        number === current && verdict === 'unproven' && isOpenRollout(rollout)
          ? 'deploying'
          : verdict,
      Author: hasAuthors ? revision.author : '',
      Origin:
        origin.type === 'files'
          ? `${origin.machine}:${origin.directory}`
          : origin.type === 'commit'
            ? `commit ${shortRevision(origin.commit)}`
            : 'found running',
      Changes: revision.summary,
      Failure: verdict === 'failed' ? shown(revision.failure ?? '') : '',
      Obstacle: lost === undefined ? '' : `${lost.kind} ${lost.name} has been removed`,
      Warnings: [...revision.fileWarnings, ...revision.warnings].map(shown),
    }
  }
  const progress =
    cursor !== undefined ? 'applying' : isOpenRollout(rollout) ? 'watching' : 'finished'
  return {
    Current: current,
    Revisions: revisions.map(formatRevision),
    Rollout: {
      Kind: intent,
      State: failure === '' ? progress : 'failed',
      Failure: shown(failure),
      ReturnProblem: shown(returnProblem),
      Warnings: (rollout.warnings ?? []).map(shown),
    },
  }
}
