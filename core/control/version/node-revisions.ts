// Finds the revision that each node of a stack runs, or ran when it was last seen. A task does not record
// its revision, because it outlives the revisions that leave its service unchanged. The tasks are
// therefore compared with the content of the stored revisions.

import type { Node } from '../../object/node.ts'
import { scheduleLabel } from '../../object/schedule.ts'
import { isGlobal, type Service } from '../../object/service.ts'
import type { RevisionService } from '../../object/stack-revision.ts'
import { isUp, type Task } from '../../object/task.ts'
import { contentOf, historyOf, servicesOfStack } from '../../store/stack-history.ts'
import type { View } from '../../store/view.ts'
import { nodesOfAny } from '../absence.ts'
import { hasCompleted, slotsOf } from '../slots.ts'
import { isDirty, isTaskOf } from '../task-change.ts'
import { hasLeftRevision, isFleet } from './node-states.ts'
import { isFrozenOn, isOutsidePilot, targetOn } from './node-version.ts'

/** The history keeps this many revisions for the nodes that run them. */
const revisionsInUseMax = 10

/** What one node runs of one service. */
interface Evidence {
  readonly hasRun: boolean
  readonly isBehind: boolean
  readonly isJob: boolean
  /** The revisions that describe this. */
  readonly numbers: readonly number[]
}

export interface NodeRevision {
  readonly number: number
  /** True if the node also runs a service that this revision does not describe. */
  readonly isMixed: boolean
}

/**
 * Leaves out a node that has run nothing, or whose revision is no longer stored. A node with parts of
 * two revisions gets the revision of the services that are behind.
 */
export function nodeRevisionsOf(view: View, stack: string): ReadonlyMap<Node, NodeRevision> {
  const history = historyOf(view, stack)
  const found = new Map<Node, NodeRevision>()
  if (history === undefined) return found
  const services = servicesOfStack(view, stack).filter(({ spec }) => isGlobal(spec.mode))
  const contents = new Map(
    history.revisions.map((each) => [each.number, contentOf(view, each).services]),
  )
  const all = services
    .filter(({ spec }) => !spec.labels[scheduleLabel])
    .flatMap((service) => evidenceOfService(view, service, contents))
  for (const [node, own] of Map.groupBy(all, (each) => each.node)) {
    if (services.some((service) => isFrozenOn(service, node.id))) continue
    const isHeld = services.some((service) => isOutsidePilot(view, service, node.id))
    const offered = isHeld ? history.pilot?.base : history.current
    // A service may have rolled itself back before the pilot began.
    const hasLeftBase = ({ numbers }: Evidence): boolean =>
      isHeld && numbers.length > 0 && !numbers.includes(offered ?? 0)
    const judged = own.map((each) => ({ ...each, isBehind: each.isBehind || hasLeftBase(each) }))
    const number = judged.some(({ isBehind }) => isBehind) ? closestRevision(judged) : offered
    if (number === undefined || !own.some(({ hasRun }) => hasRun)) continue
    const isOther = ({ isJob, numbers }: Evidence): boolean =>
      !isJob && numbers.length > 0 && !numbers.includes(number)
    found.set(node, { number, isMixed: own.some(isOther) })
  }
  return found
}

/** Returns the revisions that the most nodes of a fleet run, or undefined for another stack. */
export function revisionsInUse(view: View, stack: string): readonly number[] | undefined {
  if (!isFleet(servicesOfStack(view, stack))) return undefined
  return [...Map.groupBy(nodeRevisionsOf(view, stack).values(), ({ number }) => number)]
    .sort(([a, aNodes], [b, bNodes]) => bNodes.length - aNodes.length || b - a)
    .slice(0, revisionsInUseMax)
    .map(([number]) => number)
}

function closestRevision(own: readonly Evidence[]): number | undefined {
  const countOf = (number: number): number =>
    own.filter(({ numbers }) => numbers.includes(number)).length
  const behind = own.filter(({ isBehind }) => isBehind)
  // A migration may be ahead of the services that the node still runs.
  const served = behind.filter(({ isJob, numbers }) => !isJob && numbers.length > 0)
  return (served.length > 0 ? served : behind)
    .flatMap(({ numbers }) => numbers)
    .sort((a, b) => countOf(b) - countOf(a) || b - a)[0]
}

function evidenceOfService(
  view: View,
  service: Service,
  contents: ReadonlyMap<number, readonly RevisionService[]>,
): readonly (Evidence & { readonly node: Node })[] {
  const slots = new Map(
    slotsOf(view.tasksOfService(service.id)).map(({ tasks }) => [tasks[0]?.nodeId, tasks]),
  )
  const hasLeft = hasLeftRevision(view, service)
  const bySpecVersion = new Map<number | undefined, readonly number[]>()
  const match = (task: Task | undefined): readonly number[] =>
    [...contents].flatMap(([number, services]) => {
      const stored = services.find(({ spec }) => spec.name === service.spec.name)
      return (stored && task ? isTaskOf(view, stored, task) : !stored && !task) ? number : []
    })
  return nodesOfAny(view, [service.spec]).map((node) => {
    const tasks = slots.get(node.id) ?? []
    const task = service.job
      ? tasks.findLast(hasCompleted)
      : (tasks.find(isUp) ?? tasks.findLast(hasRun))
    const numbers = bySpecVersion.get(task?.specVersion) ?? match(task)
    bySpecVersion.set(task?.specVersion, numbers)
    const isBehind = task
      ? hasLeft || isDirty(targetOn(view, service, node.id), task)
      : numbers.length > 0
    return { node, numbers, isBehind, isJob: service.job !== undefined, hasRun: task !== undefined }
  })
}

function hasRun({ status }: Task): boolean {
  return status.runningSinceMs !== undefined || ['failed', 'complete'].includes(status.state)
}
