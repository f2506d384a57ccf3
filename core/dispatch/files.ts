// Computes which secrets and configs each node needs. A node receives each file once, when one of
// its tasks references the file. The node is told to discard the file when the last such task has
// stopped.
//
//   node's tasks before -> IDs --.
//                                 difference -> files, removedFiles
//   node's tasks now ----> IDs --'
//
// No state is kept between calls. A node's previous files are derived from the previous state of
// its tasks.

import { equal } from '../base/equal.ts'
import type { NodeId, TaskId } from '../base/id.ts'
import { withNodeSecretsInSpec } from '../object/node-secrets.ts'
import type { ClusterObject } from '../object/object.ts'
import { type Config, offlineLabel, offlineSecretsLabel, type Secret } from '../object/secret.ts'
import type { ServiceSpec } from '../object/service.ts'
import { isAssigned, isEnded, type Task } from '../object/task.ts'
import type { Applied } from '../store/change.ts'
import type { View } from '../store/view.ts'
import type { Assignments, FileContent, FileId } from './protocol.ts'
import { redactOrders } from './redact-storage.ts'
import { isRedactedPart, redactTask } from './redact-task.ts'
import { redactSites } from './sites.ts'

/** Returns the secrets and configs that a spec references, with display names. */
export function fileReferences(
  spec: ServiceSpec['task'],
): readonly { readonly id: FileId; readonly name: string; readonly isSecret: boolean }[] {
  const { secrets = [], configs = [] } = spec.container
  return [
    ...secrets.map(({ secretId: id, secretName: name }) => ({
      id,
      name: isRedactedPart(id) ? name : `secret ${name}`,
      isSecret: true,
    })),
    ...configs.map(({ configId: id, configName: name }) => ({
      id,
      name: `config ${name}`,
      isSecret: false,
    })),
  ]
}

/**
 * Returns the IDs of the secrets and configs that are needed by tasks that are starting or running.
 */
export function neededFiles(tasks: Iterable<Task>): ReadonlySet<FileId> {
  const needed = new Set<FileId>()
  for (const task of tasks) {
    if (!needsFiles(task)) continue
    for (const { id } of fileReferences(withNodeSecretsInSpec(task).spec)) needed.add(id)
  }
  return needed
}

/**
 * If the object is a task that needs secrets or configs, returns the task's node and the IDs of
 * those files.
 */
function needOf(
  object: ClusterObject | undefined,
): { readonly node: NodeId; readonly ids: readonly FileId[] } | undefined {
  if (object?.kind !== 'task' || object.nodeId === undefined || !needsFiles(object))
    return undefined
  const ids = fileReferences(withNodeSecretsInSpec(object).spec).map(({ id }) => id)
  return ids.length === 0 ? undefined : { node: object.nodeId, ids }
}

/**
 * Reports whether the task needs its secrets and configs. A task needs them from the time it is
 * assigned until its container exits.
 */
function needsFiles(task: Task): boolean {
  return isAssigned(task) && !isEnded(task.status.state)
}

/** Returns the contents of these secrets and configs. Any that no longer exist are skipped. */
export function fileContents(view: View, ids: Iterable<FileId>): readonly FileContent[] {
  return [...ids].flatMap((id) => {
    const object = view.get('secret', id) ?? view.get('config', id)
    if (object === undefined) return []
    const { data, templating } = object.spec
    return [
      {
        id,
        data,
        isOffline: isOffline(view, object),
        ...(templating === undefined ? {} : { isTemplate: true }),
      },
    ]
  })
}

/**
 * Returns the assignments without confidential data, for a manager that is locked by autolock. Such
 * a manager authenticates with a key that is stored unencrypted on its disk. Anyone who steals the
 * disk could use that key to receive the manager's assignments.
 */
export function assignmentsWhenLocked(assignments: Assignments): Assignments {
  const { tasks, sites, storage } = assignments
  return {
    ...assignments,
    tasks: tasks.map(redactTask),
    files: [],
    ...(sites && { sites: redactSites(sites) }),
    ...(storage && { storage: redactOrders(storage) }),
  }
}

/**
 * Reports whether a node may store this file on disk. For a secret, the cluster's settings or the
 * secret's label can forbid storing it.
 */
export function isOffline(view: View, object: Secret | Config): boolean {
  if (object.kind === 'config') return true
  const isForbidden = view.cluster()?.spec.labels[offlineSecretsLabel] === 'false'
  return !isForbidden && object.spec.labels[offlineLabel] !== 'false'
}

/** Reports whether these changes affect which secrets nodes may store on disk. */
export function changesOffline(applied: readonly Applied[]): boolean {
  const rule = (object: ClusterObject | undefined): string | undefined => {
    if (object?.kind === 'cluster') return object.spec.labels[offlineSecretsLabel]
    return object?.kind === 'secret' ? object.spec.labels[offlineLabel] : undefined
  }
  return applied.some(
    ({ before, after }) =>
      before !== undefined && after !== undefined && rule(before) !== rule(after),
  )
}

/**
 * Returns the secrets and configs that each node now needs or no longer needs. `view` must already
 * include the applied changes.
 */
export function fileChanges(
  view: View,
  applied: readonly Applied[],
): ReadonlyMap<NodeId, Pick<Assignments, 'files' | 'removedFiles'>> {
  const first = firstStates(applied)
  const nodes = new Set<NodeId>()
  for (const { before, after } of applied) {
    const [was, is] = [needOf(before), needOf(after)]
    // Most changes only advance a task's state and do not affect which secrets and configs the task
    // needs.
    if (equal(was, is)) continue
    for (const need of [was, is]) if (need !== undefined) nodes.add(need.node)
  }
  const changes = new Map<NodeId, Pick<Assignments, 'files' | 'removedFiles'>>()
  for (const node of nodes) {
    const now = view.tasksOfNode(node)
    const kept = now.filter((task) => !first.has(task.id))
    const changed = [...first.values()].filter((task) => task?.nodeId === node)
    const had = neededFiles([...kept, ...changed.filter((task) => task !== undefined)])
    const needed = neededFiles(now)
    const files = fileContents(view, without(needed, had))
    const removedFiles = without(had, needed)
    if (files.length > 0 || removedFiles.length > 0) changes.set(node, { files, removedFiles })
  }
  return changes
}

function without(ids: ReadonlySet<FileId>, others: ReadonlySet<FileId>): readonly FileId[] {
  return [...ids].filter((id) => !others.has(id))
}

/**
 * Returns the changed tasks as they were before these changes. The value is undefined for a new
 * task.
 */
function firstStates(applied: readonly Applied[]): ReadonlyMap<TaskId, Task | undefined> {
  const first = new Map<TaskId, Task | undefined>()
  for (const { before, after } of applied) {
    const task = after ?? before
    if (task?.kind !== 'task' || first.has(task.id)) continue
    first.set(task.id, before?.kind === 'task' ? before : undefined)
  }
  return first
}
