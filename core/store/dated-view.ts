// Shows the cluster state to users. Objects store cluster time (core/object/timeline.ts), and a
// dated view returns copies in which every such time is a time of day. Controllers and commands
// never use a dated view.

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { Credential } from '../object/access/credential.ts'
import type { Cluster } from '../object/cluster.ts'
import type { Node } from '../object/node.ts'
import type { ClusterObject } from '../object/object.ts'
import { nextRunDateMs } from '../object/schedule.ts'
import type { JobStatus, Service } from '../object/service.ts'
import type { Stack } from '../object/stack.ts'
import type { Task } from '../object/task.ts'
import { isPlain, type Timeline, timeOfDay } from '../object/timeline.ts'
import type { NodeResult, Upgrade } from '../object/upgrade.ts'
import { packUpgrade, unpackUpgrade } from '../object/upgrade-state.ts'
import type { BackupStatus, VolumeGroup } from '../object/volume/volume-group.ts'
import type { View } from './view.ts'

type Convert = (atMs: number) => number

/**
 * Returns a function that gives the dated view for a timeline. The function returns the same view
 * until the timeline changes, and `view` itself if no time needs to be converted.
 */
export function datedViews(view: View): (timeline: Timeline) => View {
  let last: { readonly timeline: Timeline; readonly view: View } | undefined
  return (timeline) => {
    if (last === undefined || !equal(last.timeline, timeline)) {
      const convert: Convert = (atMs) => timeOfDay(timeline, atMs)
      last = { timeline, view: isPlain(timeline) ? view : convertedView(view, convert) }
    }
    return last.view
  }
}

function convertedView(view: View, convert: Convert): View {
  const copies = new WeakMap<object, object>()
  const copyOf = <T extends object>(original: T, make: () => T): T => {
    if (!copies.has(original)) copies.set(original, make())
    return copies.get(original) as T
  }
  const one = <T extends ClusterObject>(object: T): T =>
    copyOf(object, () => withTimes(object, convert) as T)
  const maybe = <T extends ClusterObject>(object: T | undefined): T | undefined =>
    object && one(object)
  // Caches are keyed by these tokens, and must not mix converted objects with stored ones.
  const token = (original: object): object => copyOf(original, () => ({}))
  return {
    get: (kind, id) => maybe(view.get(kind, id)),
    all: (kind) => view.all(kind).map(one),
    named: (kind, name) => maybe(view.named(kind, name)),
    tasksOfService: (id) => view.tasksOfService(id).map(one),
    tasksOfNetwork: (id) => view.tasksOfNetwork(id).map(one),
    tasksOfNode: (id) => view.tasksOfNode(id).map(one),
    tasksOfContainer: (id) => view.tasksOfContainer(id).map(one),
    turnOfNode: (id) => view.turnOfNode(id).map((each) => each && token(each)),
    pendingTasks: () => view.pendingTasks().map(one),
    waitingServices: view.waitingServices,
    nodesNamed: (name) => view.nodesNamed(name).map(one),
    secretsNamed: (name) => view.secretsNamed(name).map(one),
    groupsOfNode: (id) => view.groupsOfNode(id).map(one),
    nodesWithoutTap: () => view.nodesWithoutTap().map(one),
    spreadGroups: () => view.spreadGroups().map(one),
    servicesWithHosts: () => view.servicesWithHosts().map(one),
    turnOfHosts: () => view.turnOfHosts().map(token),
    cluster: () => maybe(view.cluster()),
    count: view.count,
  }
}

/**
 * Returns a copy of an object in which `convert` has replaced every cluster time. The validity of
 * certificates and the creation times that nodes report for volumes are not cluster times.
 */
export function withTimes(original: ClusterObject, convert: Convert): ClusterObject {
  const object = converted(original, ['createdAtMs', 'updatedAtMs'], convert)
  if (object.kind === 'upgrade') return upgradeWithTimes(object, convert)
  if (object.kind === 'task') return taskWithTimes(object, convert)
  if (object.kind === 'service') return serviceWithTimes(object, convert)
  if (object.kind === 'node') return nodeWithTimes(object, convert)
  if (object.kind === 'volume-group') return groupWithTimes(object, convert)
  if (object.kind === 'stack') return stackWithTimes(object, convert)
  if (object.kind === 'credential') return credentialWithTimes(object, convert)
  return object.kind === 'cluster' ? clusterWithTimes(object, convert) : object
}

export function taskWithTimes(task: Task, convert: Convert): Task {
  const restarts = task.restarts && {
    ...converted(task.restarts, ['failingSinceMs', 'versionSinceMs'], convert),
    ...defined({ timesMs: task.restarts.timesMs?.map(convert) }),
  }
  return {
    ...converted(task, ['startAtMs'], convert),
    status: converted(task.status, ['atMs', 'runningSinceMs'], convert),
    ...defined({ restarts, linger: task.linger && converted(task.linger, ['sinceMs'], convert) }),
  }
}

function serviceWithTimes(service: Service, convert: Convert): Service {
  const updateStatus =
    service.updateStatus &&
    converted(service.updateStatus, ['startedAtMs', 'completedAtMs'], convert)
  const job = service.job && jobWithTimes(service.job, convert)
  const { rollback, failedCheck } = service.imageUpdates ?? {}
  const imageUpdates = service.imageUpdates && {
    ...service.imageUpdates,
    ...(rollback && { rollback: converted(rollback, ['atMs'], convert) }),
    ...(failedCheck && { failedCheck: converted(failedCheck, ['sinceMs'], convert) }),
  }
  return {
    ...converted(service, ['releasedAtMs'], convert),
    ...defined({ updateStatus, job, imageUpdates }),
  }
}

function jobWithTimes(job: JobStatus, convert: Convert): JobStatus {
  const { clockOffsetMs: _offset, ...rest } = converted(job, ['lastExecutionMs'], convert)
  return { ...rest, ...defined({ nextRunMs: nextRunDateMs(job) }) }
}

function upgradeWithTimes(upgrade: Upgrade, convert: Convert): Upgrade {
  const state = unpackUpgrade(upgrade)
  const { failures, blocked, turns } = state
  const results = Object.entries(upgrade.results).map(([id, result]): [string, NodeResult] => [
    id,
    result.type === 'postponed' ? { ...result, retryAtMs: convert(result.retryAtMs) } : result,
  ])
  return packUpgrade({
    ...state,
    results: Object.fromEntries(results),
    failures: failures.map((failure) => converted(failure, ['sinceMs'], convert)),
    ...(blocked && { blocked: { ...blocked, sinceMs: convert(blocked.sinceMs) } }),
    turns: turns.map((turn) => converted(turn, ['startedAtMs', 'deadlineMs'], convert)),
  })
}

function nodeWithTimes(node: Node, convert: Convert): Node {
  const since = node.troublesSinceMs
  return {
    ...node,
    status: converted(node.status, ['downAtMs'], convert),
    ...defined({
      troublesSinceMs: since && converted(since, Object.keys(since), convert),
      replacement: node.replacement && converted(node.replacement, ['startedAtMs'], convert),
      dropouts: node.dropouts && converted(node.dropouts, ['endedAtMs'], convert),
    }),
  }
}

function groupWithTimes(group: VolumeGroup, convert: Convert): VolumeGroup {
  const { move, lastMove } = group
  const dated = ({ backup, verify, ...status }: BackupStatus): BackupStatus => ({
    ...converted(status, ['sinceMs'], convert),
    ...(backup && { backup: converted(backup, ['succeededAtMs'], convert) }),
    ...(verify && { verify: converted(verify, ['succeededAtMs'], convert) }),
  })
  return {
    ...converted(group, ['failoverSinceMs'], convert),
    copies: group.copies.map((copy) => ({
      ...converted(copy, ['cutAtMs', 'finalAtMs', 'drainedAtMs'], convert),
      ...defined({ cuts: copy.cuts?.map((cut) => converted(cut, ['cutAtMs'], convert)) }),
    })),
    ...(move && { move: converted(move, ['startedAtMs'], convert) }),
    ...(lastMove && { lastMove: converted(lastMove, ['atMs'], convert) }),
    backups: group.backups.map(dated),
    ...defined({ endedBackups: group.endedBackups?.map(dated) }),
  }
}

function credentialWithTimes(credential: Credential, convert: Convert): Credential {
  if (credential.type === 'key') return converted(credential, ['expiresAtMs'], convert)
  const rejected = credential.rejected && converted(credential.rejected, ['atMs'], convert)
  return { ...converted(credential, ['expiresAtMs'], convert), ...defined({ rejected }) }
}

function stackWithTimes({ source, ...stack }: Stack, convert: Convert): Stack {
  if (stack.history !== undefined) {
    const revisions = stack.history.revisions.map((each) => converted(each, ['atMs'], convert))
    const rollout = converted(stack.history.rollout, ['sinceMs', 'startedAtMs'], convert)
    return { ...stack, history: { ...stack.history, revisions, rollout } }
  }
  if (source === undefined) return stack
  const deployment = source.deployment && converted(source.deployment, ['sinceMs'], convert)
  const unreachable = source.unreachable && converted(source.unreachable, ['sinceMs'], convert)
  const failures = source.failures.map((failure) => converted(failure, ['atMs'], convert))
  return { ...stack, source: { ...source, failures, ...defined({ deployment, unreachable }) } }
}

function clusterWithTimes(cluster: Cluster, convert: Convert): Cluster {
  const told = cluster.told && {
    ...cluster.told,
    targets: cluster.told.targets.map((target) => ({
      ...target,
      ...defined({
        fault: target.fault && converted(target.fault, ['sinceMs'], convert),
        dropped: target.dropped && converted(target.dropped, ['atMs'], convert),
      }),
    })),
  }
  const stateBackup =
    cluster.stateBackup && converted(cluster.stateBackup, ['sinceMs', 'succeededAtMs'], convert)
  const removedNodes = cluster.removedNodes?.map((each) => converted(each, ['lostAtMs'], convert))
  return {
    ...converted(cluster, ['lastBackupMs'], convert),
    ...defined({ told, stateBackup, removedNodes }),
  }
}

function converted<T extends object>(object: T, keys: readonly (keyof T)[], convert: Convert): T {
  const copy = { ...object }
  for (const key of keys) {
    const value = object[key]
    if (typeof value === 'number') copy[key] = convert(value) as T[keyof T]
  }
  return copy
}
