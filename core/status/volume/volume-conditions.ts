// Finds tasks that may have been separated from their data before the cluster tracked volumes (see
// core/control/volume/volume-adoption.ts). The condition ends when the user removes one of the copies or
// chooses a node with a placement constraint.

import { type Node, nodeName } from '../../object/node.ts'
import { isGlobal } from '../../object/service.ts'
import type { Volume, VolumePlace } from '../../object/volume/volume.ts'
import { serviceOfSlot } from '../../object/volume/volume.ts'
import { matchesNode, parseConstraints } from '../../spec/constraint.ts'
import { changeAdvice } from '../../spec/service-advice.ts'
import type { View } from '../../store/view.ts'
import { checkEach } from '../check.ts'
import { formatChoices } from '../choices.ts'
import type { FoundCondition, StatusContext } from '../condition.ts'

export function findVolumeConditions(
  view: View,
  context: StatusContext,
): readonly FoundCondition[] {
  const describe = ({ name }: Volume): string => `volume ${name}`
  return checkEach(view.all('volume'), { context, describe }, (volume) => {
    const found = volume.places
      .filter(({ isAdopted }) => isAdopted === true)
      .flatMap((place) => place.slots.flatMap((slot) => otherCopy(view, volume, { place, slot })))
    return found.slice(0, 1)
  })
}

function otherCopy(
  view: View,
  volume: Volume,
  { place, slot }: { readonly place: VolumePlace; readonly slot: string },
): readonly FoundCondition[] {
  const service = view.named('service', serviceOfSlot(slot))
  const used = view.get('node', place.nodeId)
  // A global service has a separate volume on each node by design.
  if (service === undefined || used === undefined || isGlobal(service.spec.mode)) return []
  const constraints = parseConstraints(service.spec.task.placement?.constraints ?? [])
  const other = volume.places
    .flatMap(({ nodeId, isUnclaimed }) => (isUnclaimed ? (view.get('node', nodeId) ?? []) : []))
    .find((node) => matchesNode(constraints, node))
  if (other === undefined) return []
  const [here, there] = [nodeName(used), nodeName(other)]
  const choose = ({ id }: Node): string =>
    changeAdvice(service.spec, {
      flags: `--constraint-add node.id==${id}`,
      edit: `add node.id==${id} to deploy.placement.constraints`,
    })
  return [
    {
      id: `volume:${volume.name}`,
      kind: 'volume',
      subject: volume.name,
      serviceId: service.id,
      title: `${slot} may be using the wrong copy of volume ${volume.name}`,
      message: `${volume.name} exists on both ${here} and ${there}, and ${slot} uses the copy on ${here}. An older version of Skep may have moved the task away from its data on ${there}.`,
      sinceMs: volume.createdAtMs,
      isUrgent: false,
      follows: [],
      help: formatChoices([
        `If ${here} has the data that you need, ${choose(used)}. Both copies are kept.`,
        `If ${there} has that data, ${choose(other)}. Both copies are kept.`,
      ]),
    },
  ]
}
