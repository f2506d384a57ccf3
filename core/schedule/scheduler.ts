// Assigns pending tasks to nodes, or records why no node is suitable.
//
// Equivalent tasks share one ranking of the eligible nodes (ranking.ts). Without this sharing, the
// nodes would be filtered again for each task, and in a cluster of a thousand nodes that filtering
// would be most of the work. The best node receives a task and is reinserted at its new rank. A
// node that cannot accept one of these tasks cannot accept the next task either, so that node is
// not checked again.

import { createAddressBook } from '../allocate/addresses.ts'
import { subnetWaits } from '../allocate/networks.ts'
import type { NodeId, ServiceId } from '../base/id.ts'
import { withSocketOn } from '../object/docker-socket.ts'
import { networkOwnerOf } from '../object/host-access.ts'
import type { Node } from '../object/node.ts'
import { withNodeEnv } from '../object/node-env.ts'
import { nodeSecretLabel } from '../object/node-secrets.ts'
import { withHealthOn } from '../object/prior-health.ts'
import { isWanted, type Task } from '../object/task.ts'
import { parseRestartDelay } from '../object/task-failure.ts'
import { staysWithData, type Volume } from '../object/volume/volume.ts'
import type { VolumeGroup } from '../object/volume/volume-group.ts'
import type { Draft } from '../store/draft.ts'
import { claim } from './generic-resources.ts'
import { guestsOf } from './guests.ts'
import { hasPathTemplates, usesHostPaths } from './host-paths.ts'
import { lanWait } from './lan.ts'
import { withNodeSecrets } from './node-secrets.ts'
import { forTask, type NodeUsage, tasksOf, usageOf, withTask } from './node-usage.ts'
import { explainObstacles } from './obstacle.ts'
import {
  explainUnschedulable,
  isAlike,
  isEligible,
  putBack,
  putFirst,
  type Ranking,
  rankNodes,
  takeBest,
} from './ranking.ts'
import { obstaclesOn } from './requirements.ts'
import { formatUnplaced } from './unplaced.ts'
import { claimVolumes, watchPlaces } from './volumes.ts'
import { writerWaits } from './writer-waits.ts'

/**
 * Schedules the pending tasks of the draft, oldest first. A task that is bound to a node is
 * considered only for that node. `wake` requests another call at a later time. `onlyId` restricts the
 * call to one service.
 */
export function scheduleTasks(
  draft: Draft,
  wake: (service: ServiceId, atMs: number) => void = () => {},
  onlyId?: ServiceId,
): void {
  const waiting = draft
    .pendingTasks()
    .filter((task) => isWanted(task) && task.isHeldBack !== true)
    .filter(({ serviceId }) => onlyId === undefined || serviceId === onlyId)
  if (waiting.length === 0) return
  const book = createAddressBook(draft)
  const usages = new Map<NodeId, NodeUsage>(
    draft.all('node').map((node) => [node.id, usageOf(draft, node)]),
  )
  const nodes = internInputs([...usages.values()])
  // A scheduling decision must be repeated when its inputs change. If any pending task uses
  // volumes, the volume locations are added to the inputs, because the nodes' resource usage does
  // not include them.
  const withVolumes = waiting.some(staysWithData)
    ? internInputs([...draft.all('volume'), ...draft.all('volume-group'), ...nodes])
    : nodes
  const worldFor = (task: Task): SchedulingInputs => (staysWithData(task) ? withVolumes : nodes)
  // The reason why a guest waits also depends on its owner's service, which is not among the inputs.
  // Neither are the secrets.
  // With a node that lacks a TAP device, a task depends on all other users of its networks.
  const mayBeSplit = draft.nodesWithoutTap().length > 0
  const isOpen = (task: Task): boolean =>
    unschedulable.get(task) !== worldFor(task) ||
    isGuest(task) ||
    Boolean(task.serviceLabels[nodeSecretLabel]) ||
    (mayBeSplit && task.spec.networks.length > 0)
  const [writerWait, subnetWait] = [writerWaits(draft), subnetWaits(draft)]
  let limitPlaces: (() => void) | undefined
  let isAsBefore = true
  let ranking: Ranking | undefined
  for (const task of waiting.filter(isOpen).sort(byAge)) {
    const wait = writerWait(task) ?? subnetWait(task) ?? lanWait(draft, task)
    if (wait !== undefined) {
      explain(draft, task, wait)
      continue
    }
    if (ranking === undefined || ranking.isForOneTask || !isAlike(ranking.task, task))
      ranking = rankNodes(draft, usages, { task, before: ranking })
    const untilMs = answersDueMs(draft, ranking, task)
    if (untilMs > draft.nowMs) {
      wake(task.serviceId, untilMs)
      continue
    }
    const chosen = takeBest(ranking)
    if (chosen === undefined) {
      ranking.why ??= explainUnanswered(ranking) ?? explainUnschedulable(draft, usages, task)
      const explained = explain(draft, task, ranking.why)
      if (explained !== task) wakeOwner(draft, task, wake)
      if (isAsBefore) unschedulable.set(explained, worldFor(task))
      continue
    }
    isAsBefore = false
    const networks = book.attach({ ...task, nodeId: chosen.node.id })
    if (typeof networks === 'string') {
      explain(draft, task, networks)
      putFirst(ranking, chosen)
      continue
    }
    const reserved = task.spec.resources?.reservations?.generic ?? []
    const claimed = claim(chosen.genericFree, reserved) ?? []
    if (staysWithData(task)) limitPlaces ??= watchPlaces(draft)
    const volumes = claimVolumes(draft, task, chosen.node)
    const own = withNodeSecrets(draft, chosen.node, withNodeEnv(chosen.node, task))
    // The reason why the task had no node is outdated now, but its restart delay still applies.
    const { error = '', ...status } = task.status
    const placed = draft.put<Task>({
      ...withHealthOn(chosen.node, withSocketOn(chosen.node, own)),
      nodeId: chosen.node.id,
      networks,
      ...volumes,
      ...(claimed.length === 0 ? {} : { genericResources: claimed }),
      status: {
        ...(parseRestartDelay(error) ? task.status : status),
        state: 'assigned',
        atMs: draft.nowMs,
        message: 'scheduler assigned task to node',
      },
    })
    const usage = withTask(usages.get(chosen.node.id) as NodeUsage, placed)
    usages.set(chosen.node.id, usage)
    ranking.spread?.add(chosen.node)
    putBack(ranking, usage)
  }
  limitPlaces?.()
}

/** How long a task waits for the nodes that have not reported on its paths. */
const answerMsMax = 3_000

/**
 * Returns the time until which the task waits for path reports. Without the wait, the first node to
 * answer would get all replicas. If a node is known to be suitable, the wait is counted from the
 * oldest task with this spec, so that a node that never answers cannot delay every restart.
 */
function answersDueMs(draft: Draft, { unanswered, candidates }: Ranking, task: Task): number {
  if (unanswered.length === 0) return -Infinity
  const others = candidates.length === 0 ? [] : draft.tasksOfService(task.serviceId)
  const sinceMs = others
    .filter(({ specVersion }) => specVersion === task.specVersion)
    .reduce((first, { createdAtMs }) => Math.min(first, createdAtMs), task.createdAtMs)
  return sinceMs + answerMsMax
}

function explainUnanswered({ view, unanswered, task, guestServices }: Ranking): string | undefined {
  if (unanswered.length === 0) return undefined
  const tasks = [task, ...guestsOf(view, task, guestServices)]
  const nodes = unanswered.map(({ node }) => ({
    node,
    obstacles: tasks
      .flatMap((each) => obstaclesOn(node, each))
      .filter(({ type }) => type === 'unanswered'),
  }))
  return formatUnplaced({ type: 'unchecked', advice: explainObstacles(nodes) })
}

/**
 * The inputs of a scheduling decision: the volumes, if they are relevant, followed by the usage of
 * each node.
 */
type SchedulingInputs = readonly (NodeUsage | Volume | VolumeGroup)[]

/**
 * Remembers the unschedulable tasks and the inputs with which they were tried. These tasks are
 * skipped until an input changes, because retrying thousands of pending tasks would be slow.
 */
const unschedulable = new WeakMap<Task, SchedulingInputs>()
const worlds = new WeakMap<SchedulingInputs[number], SchedulingInputs>()

/**
 * Returns the array from the previous call if none of its elements has changed. Callers can then
 * compare scheduling inputs with `===`.
 */
function internInputs(parts: SchedulingInputs): SchedulingInputs {
  const [first] = parts
  const last = first === undefined ? undefined : worlds.get(first)
  if (last?.length === parts.length && parts.every((part, at) => part === last[at])) return last
  if (first !== undefined) worlds.set(first, parts)
  return parts
}

/**
 * Returns a task that should move to balance its service, or undefined if the service is balanced.
 * A task should move if its node has at least two more of the service's tasks than the best
 * eligible node.
 */
export function findMisplaced(
  draft: Draft,
  {
    tasks,
    mayTake,
  }: { readonly tasks: readonly Task[]; readonly mayTake: (node: Node) => boolean },
): Task | undefined {
  const [first] = tasks
  // Tasks with volumes are never moved.
  if (first === undefined || staysWithData(first)) return undefined
  const usages = new Map<NodeId, NodeUsage>(
    draft.all('node').map((node) => [node.id, usageOf(draft, node)]),
  )
  // One ranking cannot stand for tasks whose paths may differ.
  if (hasPathTemplates(first)) return undefined
  const { nodeId: _here, restarts: _own, ...anywhere } = first
  const ranking = rankNodes(draft, usages, { task: anywhere })
  const best = takeBest({
    ...ranking,
    candidates: ranking.candidates.filter(({ usage }) => mayTake(usage.node)),
  })
  if (best === undefined) return undefined
  const leadOf = ({ nodeId, serviceId }: Task): number => {
    const here = nodeId === undefined ? undefined : usages.get(nodeId)
    if (here === undefined) return 0
    const lead = ranking.spread?.lead(here.node, best.node)
    return lead ?? tasksOf(here, serviceId) - tasksOf(best, serviceId)
  }
  const [worst] = tasks
    .map((task) => ({ task, lead: leadOf(task) }))
    .sort((a, b) => b.lead - a.lead || b.task.slot - a.task.slot)
  return worst === undefined || worst.lead < 2 ? undefined : worst.task
}

/**
 * Reports whether the node would accept the task only after the task's predecessors in its slot have
 * exited.
 */
export function fitsAfterPredecessor(draft: Draft, nodeId: NodeId, task: Task): boolean {
  const node = draft.get('node', nodeId)
  if (node === undefined) return false
  const usage = usageOf(draft, node)
  // Such a task has only been waiting for a path report, so its predecessor is not in its way.
  if (usesHostPaths(task) && isEligible(draft, forTask(usage, task), task)) return false
  return isEligible(draft, forTask(usage, { ...task, desiredState: 'ready' }), task)
}

/** Lets the owner of a guest's network move to a node that suits the guest (guests.ts). */
function wakeOwner(draft: Draft, guest: Task, wake: (id: ServiceId, atMs: number) => void): void {
  const name = networkOwnerOf(guest.serviceLabels)
  const owner = name === undefined ? undefined : draft.named('service', name)
  if (owner !== undefined) wake(owner.id, draft.nowMs)
}

function isGuest({ serviceLabels }: Task): boolean {
  return networkOwnerOf(serviceLabels) !== undefined
}

/**
 * Orders tasks by age, oldest first, and groups tasks of equal age by service. Guests come last,
 * because they follow the tasks whose networks they join.
 */
function byAge(a: Task, b: Task): number {
  if (isGuest(a) !== isGuest(b)) return isGuest(a) ? 1 : -1
  // A node that returns gets back what it ran, before a new version can take that room.
  if (!a.restarts !== !b.restarts) return a.restarts ? -1 : 1
  if (a.createdAtMs !== b.createdAtMs) return a.createdAtMs - b.createdAtMs
  if (a.serviceId !== b.serviceId) return a.serviceId < b.serviceId ? -1 : 1
  return a.slot - b.slot || (a.id < b.id ? -1 : 1)
}

function explain(draft: Draft, task: Task, why: string): Task {
  if (task.status.state === 'pending' && task.status.error === why) return task
  return draft.put<Task>({
    ...task,
    status: { ...task.status, state: 'pending', message: 'pending task scheduling', error: why },
  })
}
