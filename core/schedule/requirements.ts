// Compares everything that a task requires of a node's runtime and file system with that node.

import type { Node } from '../object/node.ts'
import type { Task } from '../object/task.ts'
import { featureObstacles, usesFeatures } from './features.ts'
import { pathObstacles, usesHostPaths } from './host-paths.ts'
import type { Obstacle } from './obstacle.ts'

const none: readonly Obstacle[] = []

/** Reports whether the task has a requirement that some nodes may not meet. */
export function hasRequirements(task: Task): boolean {
  return usesFeatures(task) || usesHostPaths(task)
}

/** Returns the task's requirements that the node does not meet, or is not known to meet. */
export function obstaclesOn(node: Node, task: Task): readonly Obstacle[] {
  if (node.description === undefined || !hasRequirements(task)) return none
  return [...featureObstacles(task, node.description), ...pathObstacles(task, node)]
}

/** Returns the obstacles that would certainly make the task fail on the node. */
export function certainObstaclesOn(node: Node, task: Task): readonly Obstacle[] {
  return obstaclesOn(node, task).filter(({ isCertain }) => isCertain)
}
