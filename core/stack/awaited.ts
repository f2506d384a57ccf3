// Decides which services a rollout awaits. A revision becomes good when none is left (watch.ts).
//
// Both kinds of mistake hurt. If a broken service is not awaited, a broken revision becomes the target of
// later rollbacks. If a service is awaited needlessly, its unrelated crash undoes a sound deployment.

import { equal } from '../base/equal.ts'
import { isTaskChange } from '../control/task-change.ts'
import { isUnfinished } from '../control/update-settings.ts'
import type { Service } from '../object/service.ts'
import {
  type Intent,
  isBackward,
  type Rollout,
  revisionOf,
  type StackHistory,
} from '../object/stack-revision.ts'
import type { Draft } from '../store/draft.ts'
import type { View } from '../store/view.ts'
import type { Past } from './history.ts'

/** Returns the services that a new rollout awaits even if it leaves them unchanged. */
export function inheritedAwaited(
  view: View,
  past: Past,
  {
    stack,
    target,
    intent,
  }: { readonly stack: string; readonly target: number; readonly intent: Intent },
): Rollout['awaited'] {
  // The replaced rollout may still await a service. Its spec needs no new proof in two cases: the
  // replaced revision has been good before, or the stack goes back to a revision that has.
  const isProved =
    past.current === past.good ||
    (isBackward(intent) && revisionOf(past, target)?.verdict === 'good')
  const unproven = isProved ? {} : past.rollout?.awaited
  // A commit that ended without success has left services changed. If a leader without revisions
  // deployed it, only the source knows them. The next commit's success clears that list, so it awaits them.
  const leftovers = intent === 'commit' ? view.get('stack', stack)?.source?.leftovers : {}
  const services = Object.keys({ ...unproven, ...leftovers }).flatMap(
    (id) => view.get('service', id) ?? [],
  )
  return Object.fromEntries(services.map(({ id, specVersion }) => [id, specVersion]))
}

/** The services of a stack around one batch of steps. */
export interface BatchEffect {
  readonly before: readonly Service[]
  readonly after: readonly Service[]
  /** The names of the services that the revision leaves running although its files do not list them. */
  readonly unlisted: ReadonlySet<string>
}

/** Returns the services that the rollout awaits after a batch that the draft has just applied. */
export function awaitedAfterBatch(
  draft: Draft,
  history: StackHistory,
  { before, after, unlisted }: BatchEffect,
): Rollout['awaited'] {
  const { intent, awaited } = history.rollout
  const earlier = new Map(before.map((each) => [each.id, each]))
  // The files are not to blame for a service that they do not list. However, a rollback also restores
  // unlisted services, and one of those may be the reason why the revision is not good.
  const isOnTrial = isBackward(intent) && revisionOf(history, history.current)?.verdict !== 'good'
  const entries = after.flatMap((service): readonly [string, number][] => {
    const { id, spec, specVersion } = service
    const isWritten = specVersion === draft.index
    const version = awaited[id]
    // The version follows only the rollout's own writes, so that the watch notices any other change.
    if (version !== undefined) return [[id, isWritten ? specVersion : version]]
    const isJudged = !unlisted.has(spec.name) || (isOnTrial && isWritten)
    return isJudged && needsProof(service, earlier.get(id)) ? [[id, specVersion]] : []
  })
  return Object.fromEntries(entries)
}

/** Reports whether the service gets tasks that have not yet been seen to work. */
function needsProof(service: Service, before: Service | undefined): boolean {
  // With --now or after a restore, the boxes that were waiting get the version.
  if (before === undefined || service.hold?.isUrgent || before.hold?.isRestored) return true
  // An update that is under way or has paused has not shown that its spec works, whatever its origin.
  if (isUnfinished(before.updateStatus)) return true
  // Most services of a large stack are untouched, and comparing their specs would slow down each batch.
  if (before.specVersion === service.specVersion) return false
  // Further nodes get the version, or try it again.
  if (!equal(before.pilot, service.pilot) || !equal(before.fallbacks, service.fallbacks))
    return true
  // Other changes, such as those of labels, leave the tasks as they are.
  const isRunAgain = before.job?.iteration !== service.job?.iteration
  return (
    isRunAgain ||
    isTaskChange(before.spec, service.spec) ||
    !equal(before.spec.mode, service.spec.mode)
  )
}
