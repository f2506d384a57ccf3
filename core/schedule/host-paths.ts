// Finds the paths that a task needs on its node, and compares them with the node's report. These
// paths are the sources of bind mounts, the devices, and the sources of local volumes.
//
//   leader (core/machine/path-feed.ts) --paths--> node (agent/node/path-watch.ts)
//   scheduler <--node.description.paths-- what the node found at each path

import { CodedError } from '../base/error.ts'
import { asId, type TaskId } from '../base/id.ts'
import { supports } from '../object/agent-capability.ts'
import { dockerPathAt, dockerSocketLabel } from '../object/docker-socket.ts'
import { devicesLabel, hostAccessOf } from '../object/host-access.ts'
import type { Node, PathKind, PathReport } from '../object/node.ts'
import type { Mount } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import { isSourceOf } from '../object/volume/reservation.ts'
import { expandMounts } from '../template/expand.ts'
import { isLocalDriver } from './features.ts'
import type { Obstacle } from './obstacle.ts'

export interface HostPath {
  readonly path: string
  readonly use: 'bind source' | 'volume source' | 'device'
  /** True if the task also starts without the path. Nodes that have the path are only preferred. */
  readonly isOptional: boolean
}

/** Reports whether the task needs any path on its node. */
export function usesHostPaths({ spec, serviceLabels }: Task): boolean {
  return (
    (serviceLabels[devicesLabel] ?? '') !== '' ||
    (spec.container.mounts ?? []).some((mount) => pathOfMount(mount) !== undefined)
  )
}

/** Reports whether the task's paths may depend on its slot or on its node. */
export function hasPathTemplates({ spec }: Task): boolean {
  return (spec.container.mounts ?? []).some((mount) => pathOfMount(mount)?.path.includes('{{'))
}

/**
 * Returns the paths that the task would need on the node. A path that contains the task's ID is
 * left out, because the operator cannot create such a path in advance.
 */
export function hostPathsOf(task: Task, node: Node): readonly HostPath[] {
  if (!usesHostPaths(task)) return []
  const { hostname = '', platform = { architecture: '', os: '' } } = node.description ?? {}
  const expand = (id: TaskId): readonly Mount[] =>
    expandMounts({ ...task, id, nodeId: node.id }, { hostname, platform })
  try {
    const isTemplate = hasPathTemplates(task)
    const mounts = isTemplate ? expand(task.id) : (task.spec.container.mounts ?? [])
    const paths = mounts.map(pathOfMount)
    const others = isTemplate ? expand(asId<TaskId>('another')).map(pathOfMount) : paths
    const { devices, isPrivileged } = hostAccessOf(task.serviceLabels)
    const all: readonly HostPath[] = [
      ...paths.flatMap((each, at) => (each && each.path === others[at]?.path ? [each] : [])),
      // A privileged container gets the devices that exist, and starts without the others.
      ...devices.map(({ path }): HostPath => ({ path, use: 'device', isOptional: isPrivileged })),
    ]
    return all.filter((each) => each.path.startsWith('/') && !isSupplied(each, task, node))
  } catch (error) {
    // The node will reject the task with the same error.
    if (error instanceof CodedError) return []
    throw error
  }
}

/** Reports whether the node mounts a path of its own in place of this one. */
function isSupplied({ path, use }: HostPath, task: Task, node: Node): boolean {
  if (!task.hasClusterSocket || use !== 'bind source') return false
  const kind = supports(node, 'cluster-socket') ? dockerPathAt(path) : undefined
  return kind === 'socket' || (kind === 'volumes' && node.description?.runtime === 'embedded')
}

function pathOfMount({ type, source = '', bind, volume }: Mount): HostPath | undefined {
  if (type === 'bind') {
    return { path: source, use: 'bind source', isOptional: bind?.createMountpoint === true }
  }
  if (volume?.driver === undefined || !isLocalDriver(volume.driver.name)) return undefined
  const { device = '', o: options = '' } = volume.driver.options
  const isPath = /(^|,)r?bind(,|$)/.test(options) || device.startsWith('/dev/')
  return isPath ? { path: device, use: 'volume source', isOptional: false } : undefined
}

/** Returns the task's paths that the node lacks, or is not known to have. */
export function pathObstacles(task: Task, node: Node): readonly Obstacle[] {
  return hostPathsOf(task, node).flatMap(({ path, use, isOptional }): readonly Obstacle[] => {
    const kind = kindAt(node.description?.paths, path)
    const isDevice = use === 'device'
    const lacking = (isCertain: boolean, reason: string): Obstacle => ({
      type: 'path',
      isCertain: isCertain && !isOptional,
      requirement: `${use} ${path}`,
      key: isDevice ? 'devices' : 'volumes',
      reason,
      remedy: isDevice ? 'connect the device or correct its path' : remedyFor(path, task),
    })
    if (kind === undefined) {
      const remedy = 'check the agent on that node'
      return [{ ...lacking(false, 'not checked yet'), type: 'unanswered', remedy }]
    }
    if (kind === 'unchecked') return [lacking(false, 'cannot be checked')]
    if (kind === 'missing') return [lacking(true, 'does not exist')]
    if (task.hasClusterSocket && dockerPathAt(path) === 'socket')
      return [lacking(false, "the agent is too old to serve the cluster's API there")]
    return isDevice && kind === 'file' ? [lacking(true, 'not a device')] : []
  })
}

function remedyFor(path: string, { hasClusterSocket }: Task): string {
  const kind = dockerPathAt(path)
  if (kind === undefined) return 'create or correct the path'
  if (hasClusterSocket)
    return kind === 'socket' ? 'upgrade the agent' : 'upgrade the agent, or correct the path'
  const own = kind === 'socket' ? "the agent's socket" : 'the volumes of the built-in runtime'
  return `install Docker, or set the label ${dockerSocketLabel}=cluster to mount ${own} there`
}

const indexes = new WeakMap<PathReport, ReadonlyMap<string, PathKind>>()

/** Returns what a node has found at the path, or undefined if its answer is still to come. */
export function kindAt(report: PathReport | undefined, path: string): PathKind | undefined {
  if (report === undefined) return 'unchecked'
  const index = indexes.get(report) ?? new Map(report.found.map((each) => [each.path, each.kind]))
  indexes.set(report, index)
  return index.get(path) ?? (report.isPartial === true ? 'unchecked' : undefined)
}

/** Returns a path that the task would lack on the node after a move of these volumes and directories. */
export function findUnmovedPath(
  task: Task,
  node: Node,
  names: readonly string[],
): string | undefined {
  return hostPathsOf(task, node)
    .filter(({ path, isOptional }) => !isOptional && !names.some((each) => isSourceOf(path, each)))
    .find(({ path }) => (kindAt(node.description?.paths, path) ?? 'missing') === 'missing')?.path
}
