// Records what a stack runs before a deployment replaces it, if no revision describes that. A rollback
// thus also restores manual changes, and stacks that Docker's CLI or an earlier release has deployed.

import { defined } from '../base/defined.ts'
import { knownDependencies } from '../object/dependency.ts'
import {
  type ProposedRevision,
  type RevisionService,
  revisionOf,
  type StackContent,
} from '../object/stack-revision.ts'
import type { StackSource } from '../object/stack-source.ts'
import { isSameService } from '../spec/same-service.ts'
import { contentOf, historyOf } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'
import { declarations, type EarlierFiles, recorded } from './deployment.ts'
import { secretsOfLabels } from './files.ts'
import { hasOtherImage } from './plan.ts'
import type { RunningService, StackState } from './state.ts'
import { judgeService } from './verdict.ts'

interface RunningRevision {
  readonly revision: Omit<ProposedRevision, 'number' | 'parts'>
  readonly content: StackContent
}

export function runningRevision(
  view: View,
  state: StackState,
  { earlier, nowMs }: { readonly earlier: EarlierFiles; readonly nowMs: number },
): RunningRevision | undefined {
  const history = historyOf(view, state.stack)
  const running = [...state.services.values()]
  const servicesOf = (number: number | undefined): ReadonlyMap<string, RevisionService> => {
    const { services } = contentOf(view, revisionOf(history, number) ?? { parts: [] })
    return new Map(services.map((each) => [each.spec.name, each]))
  }
  const isIn = (services: ReadonlyMap<string, RevisionService>, each: RunningService): boolean => {
    const stored = services.get(each.spec.name)
    return (
      stored !== undefined && isSameService(stored.spec, each.spec) && !hasOtherImage(stored, each)
    )
  }
  const [current, good] = [servicesOf(history?.current), servicesOf(history?.good)]
  // A service that has rolled itself back is a known result of its failed revision.
  const isKnown = (each: RunningService): boolean =>
    isIn(current, each) || (each.updateState?.startsWith('rollback_') === true && isIn(good, each))
  if (running.length === 0 || (running.length === current.size && running.every(isKnown)))
    return undefined
  const verdicts = running
    .filter((each) => !isIn(good, each))
    .flatMap(({ id }) => view.get('service', id) ?? [])
    .map((each) => judgeService(view, each, nowMs))
  const failure =
    history === undefined
      ? unfinishedCommit(view.get('stack', state.stack)?.source)
      : verdicts.find((each) => each.type === 'failed')?.reason
  const isGood = verdicts.every(({ type }) => type === 'good')
  const declaredOf = declarations(earlier)
  return {
    revision: {
      origin: { type: 'running' },
      summary: history === undefined ? '' : 'changes outside a deployment',
      fileWarnings: [],
      warnings: [],
      verdict: failure !== undefined ? 'failed' : isGood ? 'good' : 'unproven',
      ...defined({ failure }),
    },
    content: {
      services: inStartOrder(state).map((each) => recorded(each, declaredOf)),
      networks: state.networks.map(({ spec }) => spec),
      files: secretsOfLabels(state, running),
    },
  }
}

/** A leader of an earlier release may have stopped in the middle of a commit. */
function unfinishedCommit(source: StackSource | undefined): string | undefined {
  const changed = [...Object.keys(source?.leftovers ?? {}), ...(source?.deployment?.changed ?? [])]
  return changed.length === 0 ? undefined : 'the deployment of a commit had not finished'
}

/** The search is iterative, because a chain of dependencies may have thousands of services. */
function inStartOrder({ services }: StackState): readonly RunningService[] {
  const [opened, ordered] = [new Set<RunningService>(), new Set<RunningService>()]
  const pending = [...services.values()].reverse()
  for (let next = pending.pop(); next !== undefined; next = pending.pop()) {
    if (opened.has(next)) ordered.add(next)
    else {
      opened.add(next)
      const dependencies = knownDependencies(next.spec.labels)
      pending.push(next, ...dependencies.flatMap(({ service }) => services.get(service) ?? []))
    }
  }
  return [...ordered]
}
