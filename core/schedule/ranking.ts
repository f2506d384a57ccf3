// Ranking: the nodes that may have a task, the best first, with what the choice goes by.
//
//   no trouble with the service of late, then fewest of its tasks, then fewest tasks at all
//
// With placement preferences a spread chooses among them (spread.ts). Tasks that are alike share a ranking.

import { equal } from '../base/equal.ts'
import type { NodeId } from '../base/id.ts'
import { mayRun, type Task } from '../object/task.ts'
import { hasVolumes } from '../object/volume.ts'
import type { Draft } from '../store/draft.ts'
import type { View } from '../store/view.ts'
import { filters } from './filters.ts'
import { forTask, type NodeUsage, tasksOf } from './node-usage.ts'
import { createSpread, type Spread } from './spread.ts'
import { explainVolumes } from './volume-waits.ts'

/** The nodes that may have tasks like this one, the best first. */
export interface Ranking {
  readonly view: View
  readonly task: Task
  readonly candidates: Candidate[]
  /** Which of them is next, if the service has preferences; else the first. */
  readonly spread: Spread | undefined
  readonly troubled: ReadonlySet<NodeId>
  /** Why there is none, once there is none. */
  why: string | undefined
}

interface Candidate {
  readonly usage: NodeUsage
  /** Tasks of the service there. */
  readonly own: number
  /** Too many of them have failed there of late: any other node is better. */
  readonly isTroubled: boolean
}

/** Ranks the nodes for this task, and for all that are alike. `before`: the last ranking over this draft. */
export function rankNodes(
  view: Draft,
  usages: ReadonlyMap<NodeId, NodeUsage>,
  { task, before }: { readonly task: Task; readonly before?: Ranking | undefined },
): Ranking {
  // Tasks that wait are ranked one by one: each would read all the others.
  const isSameVersion =
    before?.task.serviceId === task.serviceId && before.task.specVersion === task.specVersion
  const troubled = isSameVersion ? before.troubled : troubledNodes(view, task)
  const candidates = eligibleNodes(usages, task)
    .map((usage) => forTask(usage, task))
    .filter((usage) => mayHave(view, usage, task))
    .map((usage) => candidateOf(usage, task, troubled))
    .sort(compare)
  const spread = createSpread(task.spec.placement, () =>
    [...usages.values()].map(
      (usage) => [usage.node, tasksOf(forTask(usage, task), task.serviceId)] as const,
    ),
  )
  return { view, task, candidates, spread, troubled, why: undefined }
}

/** True if a node that may have the one may have the other, and no worse. */
export function isAlike(a: Task, b: Task): boolean {
  return (
    a.serviceId === b.serviceId &&
    // One that has its node already, or follows another in its slot, is a case by itself.
    a.nodeId === undefined &&
    b.nodeId === undefined &&
    mayRun(a) &&
    mayRun(b) &&
    // The first may make a volume, and the others follow it.
    !hasVolumes(a.spec) &&
    (a.spec === b.spec || equal(a.spec, b.spec)) &&
    (a.ports === b.ports || equal(a.ports, b.ports))
  )
}

function candidateOf(usage: NodeUsage, task: Task, troubled: ReadonlySet<NodeId>): Candidate {
  const own = tasksOf(usage, task.serviceId)
  return { usage, own, isTroubled: troubled.has(usage.node.id) }
}

/** Failures of a service on one node, in so short a time, that say something about the node. */
const failuresMax = 3
const failuresMs = 5 * 60_000

function troubledNodes(view: Draft, task: Task): ReadonlySet<NodeId> {
  const failures = new Map<NodeId, number>()
  for (const { nodeId, specVersion, status } of view.tasksOfService(task.serviceId)) {
    const hasFailed = status.state === 'failed' || status.state === 'rejected'
    if (!hasFailed || nodeId === undefined || specVersion !== task.specVersion) continue
    if (status.atMs > view.nowMs - failuresMs) failures.set(nodeId, (failures.get(nodeId) ?? 0) + 1)
  }
  const worst = [...failures].filter(([, count]) => count >= failuresMax)
  return new Set(worst.map(([nodeId]) => nodeId))
}

/** True if the node may have the task. */
export function mayHave(view: View, usage: NodeUsage, task: Task): boolean {
  return filters.every((filter) => filter.passes(usage, task, view))
}

/** Takes the best node out of the ranking. */
export function takeBest(ranking: Ranking): NodeUsage | undefined {
  if (ranking.spread === undefined) return ranking.candidates.shift()?.usage
  const candidate = ranking.spread.choose(ranking.candidates)
  if (candidate !== undefined) ranking.candidates.splice(ranking.candidates.indexOf(candidate), 1)
  return candidate?.usage
}

/** Puts a node that has taken a task back to where it belongs now, if it has room for another. */
export function putBack(ranking: Ranking, usage: NodeUsage): void {
  if (!mayHave(ranking.view, usage, ranking.task)) return
  const candidate = candidateOf(usage, ranking.task, ranking.troubled)
  // Binary search: the first one that is worse.
  let [from, to] = [0, ranking.candidates.length]
  while (from < to) {
    const middle = (from + to) >> 1
    const there = ranking.candidates[middle]
    if (there !== undefined && compare(there, candidate) < 0) from = middle + 1
    else to = middle
  }
  ranking.candidates.splice(from, 0, candidate)
}

/** Puts a node that has not taken the task back in front. */
export function putFirst(ranking: Ranking, usage: NodeUsage): void {
  ranking.candidates.unshift(candidateOf(usage, ranking.task, ranking.troubled))
}

function eligibleNodes(usages: ReadonlyMap<NodeId, NodeUsage>, task: Task): readonly NodeUsage[] {
  if (task.nodeId === undefined) return [...usages.values()]
  const own = usages.get(task.nodeId)
  return own === undefined ? [] : [own]
}

/** The sentence that says why no node may have the task. */
export function whyNone(view: View, usages: ReadonlyMap<NodeId, NodeUsage>, task: Task): string {
  let left = eligibleNodes(usages, task).map((usage) => forTask(usage, task))
  const [first] = left
  const forVolumes = first === undefined ? undefined : explainVolumes(view, first.node, task)
  if (forVolumes !== undefined) return forVolumes
  const reasons: { readonly count: number; readonly text: string; readonly advice: string }[] = []
  for (const filter of filters) {
    const passing = left.filter((usage) => filter.passes(usage, task, view))
    if (passing.length === left.length) continue
    const kept = new Set(passing)
    const out = left.filter((usage) => !kept.has(usage))
    left = passing
    reasons.push({
      count: out.length,
      text: filter.explain(out.length),
      advice: filter.advise(out, task, view),
    })
  }
  reasons.sort((a, b) => b.count - a.count)
  const why = reasons.map((reason) => reason.text).join('; ')
  const advice = reasons
    .map((reason) => reason.advice)
    .filter((text) => text !== '')
    .join('; ')
  return `no suitable node${why === '' ? '' : ` (${why})`}${advice === '' ? '' : `: ${advice}`}`
}

/** Fewest tasks of the service first, then fewest tasks at all, then a fixed order. */
function compare(a: Candidate, b: Candidate): number {
  return (
    Number(a.isTroubled) - Number(b.isTroubled) ||
    a.own - b.own ||
    a.usage.tasks.length - b.usage.tasks.length ||
    (a.usage.node.id < b.usage.node.id ? -1 : 1)
  )
}
