// Reports data that a service leaves behind because the name of its volume contains the hostname of a
// node that has been renamed. The evidence is a task that still has the former name.

import type { Service } from '../../object/service.ts'
import type { Task } from '../../object/task.ts'
import { claimsOf, describeVolume } from '../../object/volume/volume.ts'
import { volumesOn } from '../../schedule/volumes.ts'
import { restartCommand } from '../../spec/service-advice.ts'
import { commandOnNode } from '../../store/node-commands.ts'
import type { View } from '../../store/view.ts'
import { nameOfNode, placeOn } from '../../store/volume-groups.ts'
import { checkEach, describeService } from '../check.ts'
import { formatChoices } from '../choices.ts'
import type { FoundCondition, StatusContext } from '../condition.ts'

export function findRenameConditions(
  view: View,
  context: StatusContext,
): readonly FoundCondition[] {
  const services = view.all('service').filter(hasHostnameInSource)
  const found = checkEach(services, { context, describe: describeService }, ({ id }) =>
    view.tasksOfService(id).flatMap((task) => abandonedData(view, task)),
  )
  return [...new Map(found.map((each) => [each.id, each])).values()]
}

function hasHostnameInSource({ spec }: Service): boolean {
  return (spec.task.container.mounts ?? []).some(({ source }) => source?.includes('.Hostname'))
}

function abandonedData(view: View, task: Task): readonly FoundCondition[] {
  const node = view.get('node', task.nodeId ?? '')
  if (node === undefined) return []
  const [had, has] = [claimsOf(task), volumesOn(node, task)]
  if (has.every(({ name }) => had.some((each) => each.name === name))) return []
  return had
    .filter(({ name }) => !has.some((each) => each.name === name))
    .filter(({ name }) => placeOn(view, node.id, name)?.isMade)
    .map(({ name }) => ({
      id: `volume:renamed:${node.id}:${name}`,
      kind: 'volume',
      subject: name,
      serviceId: task.serviceId,
      title: `${name} belongs to a former hostname`,
      message: `New tasks of ${task.serviceName} start without the data in ${describeVolume(name)}, because its node was renamed to ${nameOfNode(view, node.id)}.`,
      sinceMs: node.updatedAtMs,
      isUrgent: false,
      follows: [],
      help: formatChoices([
        `To keep using the data, restore the hostname, run "${commandOnNode(view, node, 'agent restart')}", and then run "${restartCommand(task)}".`,
        'If you have copied the data or do not need it, DELETE it with "agent volume rm".',
      ]),
    }))
}
