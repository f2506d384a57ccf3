// Tells a node what it must know before it deletes volumes or leaves the cluster. A worker cannot
// find this out, because it knows only its own tasks.

import type { NodeId } from '../../base/id.ts'
import { isActive } from '../../control/slots.ts'
import { volumeUses } from '../../control/volume/volume-uses.ts'
import { slotKey } from '../../object/task.ts'
import { isDirectoryName, serviceOfSlot } from '../../object/volume/volume.ts'
import type { View } from '../../store/view.ts'
import { departureWarnings } from './sole-data.ts'

export interface NodeHoldings {
  readonly owned: readonly OwnedVolume[]
  /** What the node's departure would take from the cluster. */
  readonly warnings: readonly string[]
}

/** A volume of an existing service, which may be stopped, scaled down or waiting for a drained node. */
export interface OwnedVolume {
  readonly name: string
  readonly service: string
  /** True if a task that is meant to run mounts the volume. */
  readonly isNeeded: boolean
}

export function holdingsOf(view: View, nodeId: NodeId): NodeHoldings {
  const node = view.get('node', nodeId)
  return { owned: ownedVolumes(view, nodeId), warnings: node ? departureWarnings(view, node) : [] }
}

export function ownedVolumes(view: View, nodeId: NodeId | undefined): readonly OwnedVolume[] {
  const uses = volumeUses(view, nodeId && [nodeId]).filter((use) => use.nodeId === nodeId)
  const active = uses.filter(({ task }) =>
    view
      .tasksOfService(task.serviceId)
      .some((each) => isActive(each) && slotKey(each) === slotKey(task)),
  )
  return view.all('volume').flatMap(({ name, places }) => {
    if (isDirectoryName(name)) return []
    const userIn = (some: typeof uses): string | undefined =>
      some.find(({ names }) => names.includes(name))?.task.serviceName
    // A rollback needs the volume that a service has stopped mounting.
    const writer = places
      .flatMap((place) => (place.nodeId === nodeId ? place.slots : []))
      .map(serviceOfSlot)
      .find((service) => view.named('service', service) !== undefined)
    const service = userIn(active) ?? userIn(uses) ?? writer
    return service === undefined ? [] : { name, service, isNeeded: userIn(active) !== undefined }
  })
}
