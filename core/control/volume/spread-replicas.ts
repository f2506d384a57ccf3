// Docker Swarm gives each node of a replicated service its own volume of the same name. When such a
// service comes to Skep, no task has used these volumes yet, and the scheduler would ask the user to
// choose one. If every one of them can get a replica, nothing has to be chosen.

import type { Service } from '../../object/service.ts'
import { isWanted } from '../../object/task.ts'
import { hasVolumes } from '../../object/volume/volume.ts'
import { findAmbiguous, putPlace, slotOf, volumesOn } from '../../schedule/volumes.ts'
import { canSpread } from '../../store/replica-sharing.ts'
import { placeOn } from '../../store/volume-groups.ts'
import type { ControlPass } from '../controller.ts'

/**
 * This controller assigns one slot to each of those volumes, and the scheduler then follows them. Further replicas
 * get no volume here, because only the scheduler knows which of these nodes can take another task.
 */
export function spreadReplicas({ draft }: ControlPass, { id, spec, swarmHold }: Service): void {
  // While Swarm runs the service, its volumes are not Skep's, and more of them may appear.
  if (spec.mode.type !== 'replicated' || swarmHold !== undefined || !hasVolumes(spec.task)) return
  const waiting = draft.tasksOfService(id).filter((task) => isWanted(task) && !task.nodeId)
  const tasks = [...new Map(waiting.map((task) => [task.slot, task])).values()]
  const [first, second] = tasks.sort((a, b) => a.slot - b.slot)
  const anyNode = second && draft.all('node')[0]
  const found = first && anyNode && findAmbiguous(draft, anyNode, first)
  if (found === undefined || tasks.length < found.nodeIds.length) return
  const nodes = found.nodeIds.flatMap((nodeId) => draft.get('node', nodeId) ?? [])
  const claims = nodes.flatMap((node, at) => {
    const task = tasks[at]
    return task === undefined
      ? []
      : volumesOn(node, task)
          .filter(({ name }) => placeOn(draft, node.id, name)?.isUnclaimed)
          .map(({ name, isReadOnly }) => {
            const slot = isReadOnly ? undefined : slotOf(task)
            return { name, nodeId: node.id, slot, isMade: true }
          })
  })
  if (
    claims.every(({ name }) => canSpread(spec, draft.all('service'), { name, count: nodes.length }))
  )
    for (const claim of claims) putPlace(draft, claim)
}
