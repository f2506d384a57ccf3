// Compares everything that a task requires of a node's runtime, labels and file system with that node.

import type { Node } from '../object/node.ts'
import { nodeSecretLabel } from '../object/node-secrets.ts'
import type { Task } from '../object/task.ts'
import { featureObstacles, usesFeatures } from './features.ts'
import { hardwareObstacles, hardwarePathsOf } from './hardware.ts'
import { hostPathsOf, pathObstacles, usesHostPaths } from './host-paths.ts'
import { labelObstacles } from './node-labels.ts'
import type { Obstacle } from './obstacle.ts'

const none: readonly Obstacle[] = []

/** Reports whether the task has a requirement that some nodes may not meet. */
export function hasRequirements(task: Task): boolean {
  return usesFeatures(task) || hasAskedPaths(task) || Boolean(task.serviceLabels[nodeSecretLabel])
}

/** Reports whether nodes must be asked about any path before they can be given the task. */
export function hasAskedPaths(task: Task): boolean {
  return usesHostPaths(task) || hardwarePathsOf(task).length > 0
}

/** Returns the paths that the node is asked about on behalf of the task. */
export function askedPathsOf(task: Task, node: Node): readonly string[] {
  return [...hostPathsOf(task, node).map(({ path }) => path), ...hardwarePathsOf(task)]
}

/** Returns the task's requirements that the node does not meet, or is not known to meet. */
export function obstaclesOn(node: Node, task: Task): readonly Obstacle[] {
  if (node.description === undefined || !hasRequirements(task)) return none
  return [
    ...featureObstacles(task, node.description),
    ...labelObstacles(task.serviceLabels, node),
    ...pathObstacles(task, node),
    ...hardwareObstacles(task, node.description),
  ]
}

/** Returns the obstacles that would certainly make the task fail on the node. */
export function certainObstaclesOn(node: Node, task: Task): readonly Obstacle[] {
  return obstaclesOn(node, task).filter(({ isCertain }) => isCertain)
}
