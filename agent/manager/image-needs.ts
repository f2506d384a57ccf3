// Determines which images a node needs. This is apart from image-permits.ts, which workers load too,
// because it depends on the scheduler.

import type { NodeId } from '../../core/base/id.ts'
import { groupPolicyOf } from '../../core/control/volume/group-policy.ts'
import { volumeUses } from '../../core/control/volume/volume-uses.ts'
import { isEnded, isWanted, type Task } from '../../core/object/task.ts'
import { type ImageReference, parseImage } from '../../core/spec/image.ts'
import type { View } from '../../core/store/view.ts'

/** Reports whether a task that the node runs, or would run after a move or failover, uses the image. */
export function needsImage(view: View, nodeId: NodeId, asked: ImageReference): boolean {
  const own = view
    .tasksOfNode(nodeId)
    .filter((task) => isWanted(task) || !isEnded(task.status.state))
  if (own.some((task) => isMadeOf(task, asked))) return true
  const groups = view
    .all('volume-group')
    .filter(({ copies }) => copies.some((copy) => copy.nodeId === nodeId))
  const uses = groups.length === 0 ? [] : volumeUses(view)
  return groups.some((group) =>
    groupPolicyOf(view, group, uses).uses.some(({ task }) => isMadeOf(task, asked)),
  )
}

export function isMadeOf({ spec, imageId }: Task, asked: ImageReference): boolean {
  const image = parseImage(spec.container.image)
  if (image?.domain !== asked.domain || image.path !== asked.path) return false
  const { tag = 'latest', digest } = asked
  // A requested digest can also be the task's image ID. That ID was resolved from the image name
  // when the service was created.
  if (digest !== undefined) return digest === image.digest || digest === imageId
  return tag === (image.tag ?? 'latest')
}
