// The child process that agent/stack-source/git/deploy-revision.ts starts. It reads its job from standard
// input, downloads the revision, runs the step, and reports the result.

import { writeFileSync } from 'node:fs'
import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import { systemClock } from '../../base/clock.ts'
import { Channel } from '../../stack-source/git/channel.ts'
import type {
  RevisionJob,
  RevisionResult,
  SourceContext,
} from '../../stack-source/git/contracts.ts'
import { type Entry, fetchCommit } from '../../stack-source/git/fetch-commit.ts'
import { runStep } from './steps.ts'

type Job = RevisionJob & Pick<SourceContext, 'settings'>

/** Never returns, because the daemon ends the process after it has read the result. */
export async function runChild(): Promise<never> {
  const channel = new Channel(process.stdout)
  for await (const job of channel.read(process.stdin)) {
    // The job needs no validation, because the daemon runs the same executable.
    runJob(job as Job, channel)
      .catch((error: unknown): RevisionResult => {
        const reason = reasonOf(error)
        // Any other error is a bug, which the revision would meet at every repetition.
        if (error instanceof CodedError) return { type: 'interrupted', reason }
        return { type: 'failed', reason }
      })
      .then((value) => channel.send({ type: 'value', value }))
  }
  // The input ends early only if the daemon has died.
  process.exit(1)
}

async function runJob(job: Job, channel: Channel): Promise<RevisionResult> {
  // The child inherits the daemon's protection from the OOM killer, but must die before a container.
  writeFileSync('/proc/self/oom_score_adj', '1000')
  const failure = Promise.withResolvers<unknown>()
  const context = {
    settings: job.settings,
    clock: systemClock,
    signal: new AbortController().signal,
    // The step never continues, because it might ignore the file or blame the commit.
    onFailure: (error: unknown) => new Promise<never>(() => failure.resolve(error)),
  }
  let root: Entry
  try {
    root = await fetchCommit(job.source, job.revision, job.auth, context)
  } catch (error) {
    return failedDownload(error)
  }
  const step = runStep(job, root, async () => channel.open())
  return await Promise.race([step, failure.promise.then(failedDownload)])
}

function failedDownload(error: unknown): RevisionResult {
  if (!(error instanceof CodedError)) throw error
  const { message: reason, detail } = error
  if (hasCode(error, 'too-large')) return { type: 'refused', reason, missingGrants: [] }
  return { type: detail['isGone'] === true ? 'gone' : 'unreachable', reason }
}
