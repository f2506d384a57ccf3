// Computes the assignments that the leader sends to each node. A node that has just opened its
// session gets its complete assignments, and after that only the changes.

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { NodeId, TaskId } from '../base/id.ts'
import { isLeased } from '../object/lease.ts'
import { withNodeSecretsInSpec } from '../object/node-secrets.ts'
import { isAssigned, isWaitingVersion, type Task } from '../object/task.ts'
import type { Applied } from '../store/change.ts'
import type { View } from '../store/view.ts'
import { withDefaultLogDriver } from './default-log-driver.ts'
import { fileChanges, fileContents, neededFiles } from './files.ts'
import { floatingChanges, offeredAddresses } from './floating.ts'
import { tasksOfLogins, withLogin } from './logins.ts'
import { type MeshChange, noMeshChange } from './mesh.ts'
import { completeMesh, meshChanges, meshOn } from './mesh-changes.ts'
import { noOverlayChange, type OverlayChange } from './overlay.ts'
import type { Assignments } from './protocol.ts'
import type { SiteChange } from './sites.ts'

/**
 * Returns a node's complete assignments, including its overlay networks, its host names and the
 * routing mesh.
 */
export function completeAssignments(
  view: View,
  node: NodeId,
  {
    overlay,
    sites,
    mesh = completeMesh(view),
  }: {
    readonly overlay: OverlayChange
    readonly sites: SiteChange | undefined
    readonly mesh?: MeshChange
  },
): Assignments {
  const tasks = view
    .tasksOfNode(node)
    .filter(isAssigned)
    .map((task) => asSent(view, task))
  const files = fileContents(view, neededFiles(tasks))
  const common = { isComplete: true, tasks, removed: [], files, removedFiles: [] }
  const floating = offeredAddresses(view.cluster(), view.get('node', node))
  return {
    ...common,
    overlay,
    mesh: meshOn(view, mesh, node),
    ...(sites && { sites }),
    ...(floating.length > 0 && { floating }),
  }
}

/**
 * Returns the incremental assignments for each node that has a session. `view` must already include
 * the applied changes. The caller also passes the changes to overlay networks and sites (host
 * names), and these are merged into the result.
 */
export function assignmentChanges(
  view: View,
  applied: readonly Applied[],
  isListening: (node: NodeId) => boolean,
  {
    overlay,
    sites,
    mesh = meshChanges(view, applied),
  }: {
    readonly mesh?: ReadonlyMap<NodeId, MeshChange>
    readonly overlay: ReadonlyMap<NodeId, OverlayChange>
    readonly sites: ReadonlyMap<NodeId, SiteChange>
  },
): ReadonlyMap<NodeId, Assignments> {
  const tasks = new Map<NodeId, Map<TaskId, Task | undefined>>()
  const add = (node: NodeId | undefined, id: TaskId, task: Task | undefined): void => {
    if (node === undefined || !isListening(node)) return
    const list = tasks.get(node) ?? new Map<TaskId, Task | undefined>()
    tasks.set(node, list.set(id, task))
  }
  for (const { before, after } of applied) {
    const was = before?.kind === 'task' ? before : undefined
    const is = after?.kind === 'task' ? after : undefined
    if (was !== undefined && was.nodeId !== is?.nodeId) add(was.nodeId, was.id, undefined)
    if (is !== undefined && isAssigned(is) && mustBeSent(was, is)) add(is.nodeId, is.id, is)
  }
  for (const task of tasksOfLogins(view, applied))
    if (isAssigned(task)) add(task.nodeId, task.id, task)
  const files = fileChanges(view, applied)
  const concerned = [tasks, files, overlay, sites, mesh].flatMap((part) => [...part.keys()])
  const floating = floatingChanges(view, applied)
  const nodes = new Set([...concerned, ...floating.keys()].filter(isListening))
  return new Map(
    [...nodes].map((node) => {
      const list = [...(tasks.get(node) ?? [])]
      return [
        node,
        {
          isComplete: false,
          tasks: list.flatMap(([, task]) => (task === undefined ? [] : [asSent(view, task)])),
          removed: list.filter(([, task]) => task === undefined).map(([id]) => id),
          ...(files.get(node) ?? { files: [], removedFiles: [] }),
          overlay: overlay.get(node) ?? noOverlayChange,
          mesh: mesh.get(node) ?? noMeshChange,
          ...defined({ sites: sites.get(node), floating: floating.get(node) }),
        },
      ]
    }),
  )
}

/** Under autolock, a released agent would not restart a task that has an unknown field. */
function asSent(view: View, { hasPassedTrial: _trial, hasYielded: _room, ...task }: Task): Task {
  return withDefaultLogDriver(view, withLogin(view, withNodeSecretsInSpec(task)))
}

/**
 * Reports whether the node must be sent this change. A change of status alone is not sent, because
 * the node itself reported it.
 */
function mustBeSent(was: Task | undefined, is: Task): boolean {
  return (
    was === undefined ||
    !isAssigned(was) ||
    was.nodeId !== is.nodeId ||
    was.desiredState !== is.desiredState ||
    isWaitingVersion(was) !== isWaitingVersion(is) ||
    !equal(was.linger, is.linger) ||
    isLeased(was) !== isLeased(is) ||
    !equal(was.ports, is.ports) ||
    !equal(was.volumes, is.volumes) ||
    !equal(was.directories, is.directories)
  )
}
