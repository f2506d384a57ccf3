// Machine conditions: what nodes say of themselves in their descriptions: a full disk, a port that they cannot listen
// on, and the faults that the doctor's rules find. The word of a node that is down is old, and left out.

import { type Node, nodeName, troubleKeyOf } from '../object/node.ts'
import type { View } from '../store/view.ts'
import type { Found } from './condition.ts'
import { commandOn } from './node-conditions.ts'
import { formatBytes } from './wording.ts'

export function findMachineConditions(view: View): readonly Found[] {
  return view
    .all('node')
    .filter(({ status }) => status.state !== 'down')
    .flatMap((node) => [...diskFull(node), ...deafPorts(view, node), ...faults(node)])
}

/** What all conditions of a node's own word share. */
function common(node: Node, key: string) {
  return {
    id: `${key}:${node.id}`,
    subject: nodeName(node),
    nodeId: node.id,
    follows: [],
    // An older leader notes no times.
    sinceMs: node.troublesSinceMs?.[key] ?? node.updatedAtMs,
  }
}

function diskFull(node: Node): readonly Found[] {
  const disk = node.description?.fullDisk
  if (disk === undefined) return []
  const name = nodeName(node)
  return [
    {
      ...common(node, troubleKeyOf.disk()),
      kind: 'disk',
      isUrgent: false,
      title: `${name} has a disk that is nearly full`,
      message: `${name} has a disk ${disk.percent} % full, ${formatBytes(disk.freeBytes)} are left`,
      ...commandOn(node, 'image prune --all'),
    },
  ]
}

/** The other nodes serve the port, if there are any. */
function deafPorts(view: View, node: Node): readonly Found[] {
  return (node.description?.deafPorts ?? []).flatMap((port) => {
    const service = view.named('service', port.service)
    // A node that knows only itself may have no task of it.
    if (service === undefined && view.cluster() !== undefined) return []
    const title = `${nodeName(node)} does not serve port ${port.port}/${port.protocol} of ${port.service}`
    return {
      ...common(node, troubleKeyOf.port(port)),
      kind: 'port',
      ...(service === undefined ? {} : { serviceId: service.id }),
      title,
      message: `${title}: ${port.reason}`,
      isUrgent: view.cluster() !== undefined && view.count('node') === 1,
    }
  })
}

/** A remedy is the node's word: it is told, and not offered as a line to run. */
function faults(node: Node): readonly Found[] {
  const name = nodeName(node)
  const found = (node.description?.findings ?? []).filter(({ level }) => level === 'fault')
  return found.map((finding) => ({
    ...common(node, troubleKeyOf.finding(finding)),
    kind: 'machine',
    isUrgent: false,
    title: `${name} has a fault`,
    message: `${name}: ${finding.text}`,
    ...(finding.remedy === '' ? {} : { help: `On ${name}: ${finding.remedy}` }),
  }))
}
