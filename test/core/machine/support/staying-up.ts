// Checks the availability rules that a service on a small cluster must satisfy at all times:
//
//   1. A serving task is stopped only if a stable task has replaced it in its slot, or, with
//      stop-first, if its successor is prepared. It may also be stopped if the service is scaled
//      down, or if it may not stay on its node and no other node can run it.
//   2. A service with a good version and enough capacity is never down for longer than a start takes.
//   3. In an idle cluster, every update has finished with a message, and every waiting task gives a
//      reason.

import { equal } from '../../../../core/base/equal.ts'
import type { ServiceId, TaskId } from '../../../../core/base/id.ts'
import { hasNodes } from '../../../../core/control/absence.ts'
import { fullUpdate } from '../../../../core/object/defaults.ts'
import type { Node } from '../../../../core/object/node.ts'
import type { Service } from '../../../../core/object/service.ts'
import { isEnded, isWanted, slotKey, type Task } from '../../../../core/object/task.ts'
import { matchesNode, parseConstraints } from '../../../../core/spec/constraint.ts'
import { isServing, running, service } from './one-service.ts'
import type { SmallCluster } from './small-cluster.ts'

/** The number of tasks of the service that fit on one node. */
interface Room {
  readonly perNode: number
}

/**
 * The longest allowed outage. Detecting a lost node takes 3 s, or 15 s if several are lost, and
 * then a task must start.
 */
const gapMsMax = 20_000

export class UptimeRules {
  readonly #cluster: SmallCluster
  readonly #id: ServiceId
  readonly #room: Room
  #before: ReadonlyMap<TaskId, Task> = new Map()
  #stopFirstAtMs = 0
  #wasRollingBack = false
  /** The task that served most recently. */
  #last: Task | undefined
  #servedAtMs: number
  /** The last status of an update that was seen while the replicas did not fit on the nodes. */
  crampedStatus: Service['updateStatus']

  constructor(cluster: SmallCluster, id: ServiceId, room: Room) {
    this.#cluster = cluster
    this.#id = id
    this.#room = room
    this.#servedAtMs = cluster.nowMs
  }

  /** Returns a description of a rule that was violated since the last call, if any. */
  look(): string | undefined {
    const { view, nowMs } = this.#cluster
    const tasks = view.tasksOfService(this.#id)
    const now = service(this.#cluster, this.#id)
    if (!fitsAllReplicas(this.#cluster, now.spec, this.#room)) this.crampedStatus = now.updateStatus
    const ended = tasks.filter((task) => {
      const before = this.#before.get(task.id)
      const hasRun = task.status.state === 'running' || task.status.state === 'shutdown'
      return before !== undefined && isServing(before) && !isWanted(task) && hasRun
    })
    if (orderOf(now) === 'stop-first') this.#stopFirstAtMs = nowMs
    // A replacement that began under stop-first also finishes under stop-first.
    const order = nowMs - this.#stopFirstAtMs < 10_000 ? 'stop-first' : 'start-first'
    const servedBefore = [...this.#before.values()].filter(isServing).length
    const before = this.#before
    // The task that was meant to keep serving may have exited at the same moment.
    const lost = tasks.filter(({ id }) => !ended.some((task) => task.id === id))
    const served = lost.flatMap(({ id }) => before.get(id) ?? []).filter(isServing)
    for (const task of ended) {
      const isLeftTo = (mate: Task): boolean =>
        slotKey(mate) === slotKey(task) && this.#isBetter(now, mate, task)
      if (served.some(isLeftTo) || this.#mayEnd(now, task, order)) continue
      return `${nameOf(task)} was serving and was asked to stop (${order})\n${describe(tasks)}`
    }
    this.#wasRollingBack = now.updateStatus?.state === 'rollback_started'
    this.#before = new Map(tasks.map((task) => [task.id, task]))
    if (servedBefore > 1 && servedBefore === ended.length && !tasks.some(isServing)) {
      const isAsked = this.#isDraining() || !this.#hasRoom(now)
      if (order === 'start-first' && !isAsked)
        return `all serving tasks were asked to stop at once\n${describe(tasks)}`
    }
    this.#last = tasks.findLast(isServing) ?? this.#last
    if (tasks.some(isServing) || !this.#isOwed(now)) this.#servedAtMs = nowMs
    // The restart delay of a task that keeps failing does not count as an outage.
    if (tasks.some((task) => isWanted(task) && (task.startAtMs ?? 0) > nowMs))
      this.#servedAtMs = nowMs
    if (nowMs - this.#servedAtMs <= gapMsMax) return undefined
    return `no task has served for ${gapMsMax} ms\n${describe(tasks)}`
  }

  /**
   * Reports whether a task should be serving, because the newest version can run or because a task
   * of a working version has died.
   */
  #isOwed(now: Service): boolean {
    if (isFit(now.spec.task) && this.#hasRoom(now)) return true
    const last = this.#cluster.view.tasksOfService(this.#id).find(({ id }) => id === this.#last?.id)
    if (last?.status.state !== 'failed' || !isFit(last.spec)) return false
    return roomOf(this.#cluster, { ...now.spec, task: last.spec }, this.#room) > 0
  }

  /** Resets the outage timer, because the scenario's latest event may require a new start. */
  disturbed(): void {
    this.#servedAtMs = this.#cluster.nowMs
  }

  #mayEnd(now: Service, task: Task, order: string): boolean {
    const tasks = this.#cluster.view.tasksOfService(this.#id)
    const mates = tasks.filter((each) => each !== task && slotKey(each) === slotKey(task))
    if (mates.some((mate) => isServing(mate) && this.#isBetter(now, mate, task))) return true
    const { mode } = now.spec
    if (task.desiredState === 'remove' && mode.type === 'replicated') {
      const slots = new Set(tasks.filter((each) => each.desiredState !== 'remove').map(slotKey))
      return slots.size === mode.replicas
    }
    const isPrepared = mates.some(
      (mate) => isWanted(mate) && ['ready', 'starting', 'running'].includes(mate.status.state),
    )
    if (isPrepared && (order === 'stop-first' || this.#room.perNode < Infinity)) return true
    const node = this.#cluster.view.all('node').find(({ id }) => id === task.nodeId)
    if (node === undefined || canRunOn(node, mode.type === 'global' ? now.spec.task : task.spec))
      return false
    const tries = mates.filter((mate) => mate.createdAtMs > task.createdAtMs)
    const placed = tasks.filter(
      ({ status, ...each }) =>
        isWanted(each) && status.state !== 'pending' && !isEnded(status.state),
    )
    const own = { ...now.spec, task: task.spec }
    const isFull = roomOf(this.#cluster, own, this.#room) <= placed.length
    return mode.type === 'global' || tries.length >= 3 || isFull
  }

  #isBetter(now: Service, mate: Task, task: Task): boolean {
    // A rollback can stop its last old task and complete in the same step.
    const hasJustEnded = this.#wasRollingBack && now.updateStatus?.state === 'rollback_completed'
    const configs = [configOf(now), ...(hasJustEnded ? [now.spec.rollback] : [])]
    const monitorMs = Math.min(...configs.map((config) => fullUpdate(config).monitorNs)) / 1e6
    const hasProved = (each: Task): boolean => this.#cluster.nowMs - sinceMsOf(each) >= monitorMs
    if (sinceMsOf(mate) <= sinceMsOf(task) || hasProved(mate)) return true
    // The tasks that showed this version to be stable may have been asked to stop at the same
    // moment.
    const serving = [...running(this.#cluster, this.#id), ...this.#before.values()]
    return serving.some(
      (each) =>
        isServing(each) &&
        each.slot !== mate.slot &&
        each.specVersion === mate.specVersion &&
        hasProved(each),
    )
  }

  #isDraining(): boolean {
    return this.#cluster.view.all('node').some(({ spec }) => spec.availability === 'drain')
  }

  #hasRoom(now: Service): boolean {
    return roomOf(this.#cluster, now.spec, this.#room) > 0
  }
}

/** Returns a violation in a service that has been undisturbed for a long time, if any. */
export function faultAtRest(
  cluster: SmallCluster,
  id: ServiceId,
  room: Room,
  crampedStatus: Service['updateStatus'],
): string | undefined {
  const now = service(cluster, id)
  const status = now.updateStatus
  const tasks = cluster.view.tasksOfService(id)
  const ends = ['completed', 'paused', 'rollback_completed', 'rollback_paused']
  // The update of a global service stays open until one of its nodes is available to test it.
  const isNodeless = hasNodes(cluster.view, now) && roomOf(cluster, now.spec, room) === 0
  const mayRest =
    ends.includes(status?.state ?? '') || isNodeless || isWaitingForDownNode(cluster, tasks)
  if (status !== undefined && (!mayRest || !status.message))
    return `the update is ${status.state}: ${status.message}\n${describe(tasks)}`
  for (const task of tasks) {
    const { state, atMs, error = '' } = task.status
    if (!isWanted(task) || isEnded(state) || state === 'running') continue
    if (
      state === 'pending'
        ? error.includes(';') || error.includes('(')
        : cluster.nowMs - atMs < 70_000
    )
      continue
    if ((task.startAtMs ?? 0) > cluster.nowMs) continue
    return `${nameOf(task)} is waiting without a reason: ${error}\n${describe(tasks)}`
  }
  const wanted = now.spec.mode.type === 'replicated' ? now.spec.mode.replicas : 0
  const places = roomOf(cluster, now.spec, room)
  // An update that has ended for lack of room does not resume when the service is scaled down.
  if (
    fitsAllReplicas(cluster, now.spec, room) &&
    !equal(status, crampedStatus) &&
    /task \w+ could not be scheduled/.test(status?.message ?? '')
  )
    return `there is enough capacity, but ${status?.message}\n${describe(tasks)}`
  if (!isFit(now.spec.task) || /paused/.test(status?.state ?? '')) return undefined
  const expected = wanted === 0 ? places : Math.min(wanted, places)
  const found = running(cluster, id).length
  return found >= expected ? undefined : `${found} of ${expected} run\n${describe(tasks)}`
}

/**
 * Reports whether a pending task could run on a node that is down. An update waits for such a node
 * instead of failing, and the scenario checks later that the update can still complete.
 */
function isWaitingForDownNode(cluster: SmallCluster, tasks: readonly Task[]): boolean {
  const pending = tasks.filter((task) => isWanted(task) && task.status.state === 'pending')
  return cluster.view.all('node').some((node) => {
    const returned: Node = { ...node, status: { ...node.status, state: 'ready' } }
    return node.status.state === 'down' && pending.some(({ spec }) => canRunOn(returned, spec))
  })
}

function sinceMsOf({ status }: Task): number {
  return status.runningSinceMs ?? status.atMs
}

function configOf({ updateStatus, spec }: Service): Service['spec']['update'] {
  return /^rollback_(started|paused)$/.test(updateStatus?.state ?? '') ? spec.rollback : spec.update
}

function orderOf(now: Service): string {
  return fullUpdate(configOf(now)).order
}

/** Reports whether a version keeps running once it has started. */
function isFit({ container }: Task['spec']): boolean {
  return /^(good|slow:2000|well:2000)/.test(container.image)
}

/** Returns the number of tasks that fit on the available nodes. */
function roomOf(cluster: SmallCluster, spec: Service['spec'], { perNode }: Room): number {
  const nodes = cluster.view.all('node').filter((node) => canRunOn(node, spec.task))
  return nodes.length * (spec.mode.type === 'global' ? 1 : perNode) || 0
}

function fitsAllReplicas(cluster: SmallCluster, spec: Service['spec'], room: Room): boolean {
  const wanted = spec.mode.type === 'replicated' ? spec.mode.replicas : 0
  return roomOf(cluster, spec, room) >= Math.max(wanted, 1)
}

function canRunOn({ spec, status, ...node }: Node, task: Task['spec']): boolean {
  const constraints = parseConstraints(task.placement?.constraints ?? [])
  const isThere = status.state === 'ready' && spec.availability === 'active'
  return isThere && matchesNode(constraints, { spec, status, ...node })
}

function nameOf({ slot, nodeId, spec }: Task): string {
  return `${spec.container.image} in slot ${slot} on ${nodeId}`
}

function describe(tasks: readonly Task[]): string {
  return tasks
    .map(
      (task) =>
        `    ${nameOf(task)} v${task.specVersion}: ${task.status.state} since ${task.status.atMs}, to be ${task.desiredState} ${task.status.error ?? ''}`,
    )
    .join('\n')
}
