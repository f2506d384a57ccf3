// Warns about the consequences of a service's volumes and pinned directories when the service is
// created or updated.

import { namespaceLabel } from '../../object/name-scope.ts'
import type { ServiceSpec } from '../../object/service.ts'
import { copiesLabel } from '../../object/volume/storage-labels.ts'
import {
  describeVolume,
  hasPins,
  isDirectoryName,
  isNodeVolume,
  isSoleWriter,
  pinLabel,
  sharedVolumesLabel,
} from '../../object/volume/volume.ts'
import { writesDatabase } from '../../spec/databases.ts'
import { owningStack } from '../../spec/service-advice.ts'
import { isInUse } from '../../store/level.ts'
import { replicaSharingOf } from '../../store/replica-sharing.ts'
import type { View } from '../../store/view.ts'

export function volumeWarnings(view: View, spec: ServiceSpec): readonly string[] {
  const { name, labels, task, update } = spec
  const owner = { spec: task, serviceLabels: labels }
  const warnings = [...replicaWarnings(view, spec)]
  const hasCopies = view.all('volume-group').some(({ wanted }) => wanted?.serviceName === name)
  if (hasCopies && !labels[copiesLabel] && labels[namespaceLabel]) {
    warnings.push(
      `Service ${name} no longer has the label ${copiesLabel}, but its volumes keep their copies. To delete the copies, set the label to 1.`,
    )
  }
  for (const { source } of (task.container.mounts ?? []).filter(isNodeVolume)) {
    if (source?.length !== 1) continue
    warnings.push(
      `The tasks of service ${name} cannot start, because the name of volume ${source} is too short. Use at least two characters.`,
    )
  }
  if (update?.order === 'start-first' && isSoleWriter(owner)) {
    const remedy = writesDatabase(spec)
      ? 'A database needs that order, so remove start-first.'
      : `Set the label ${sharedVolumesLabel}=true to let both tasks write at the same time.`
    warnings.push(
      `Service ${name} writes to volumes, so start-first is ignored and each task stops before its replacement starts. ${remedy}`,
    )
  }
  if (labels[pinLabel] === 'true' && !hasPins(owner)) {
    warnings.push(
      `The label ${pinLabel}=true has no effect, because service ${name} has no bind mounts other than system paths. To pin a system path, set the label to its path in the container.`,
    )
  }
  return warnings
}

/** Warns if the replicas share a volume, which can corrupt it and keeps them on the volume's node. */
function replicaWarnings(view: View, spec: ServiceSpec): readonly string[] {
  const { name, mode } = spec
  if (mode.type !== 'replicated' || mode.replicas < 2) return []
  const { common, contested } = replicaSharingOf(view, spec)
  const warnings = []
  if (contested !== undefined) {
    // If each node has its own volume, fewer replicas would take some of the data out of service.
    const count = Math.min(mode.replicas, view.get('volume', contested)?.places.length || Infinity)
    const [flag, more] =
      count < mode.replicas
        ? [` --replicas ${count}`, ` and deploy.replicas to ${count}`]
        : ['', '']
    const [command, edit] =
      common === undefined
        ? [
            `update --replicas-max-per-node 1${flag} ${name}`,
            `placement.max_replicas_per_node to 1${more}`,
          ]
        : [`scale ${name}=1`, 'replicas to 1']
    const remedy =
      owningStack(spec) === undefined
        ? `Run "agent service ${command}"`
        : `Set deploy.${edit} in the Compose file`
    warnings.push(
      `Replicas of service ${name} on the same node all write to ${describeVolume(contested)}, and two writers can corrupt a database. ${remedy}, or set the label ${sharedVolumesLabel}=true if the program can share its files.`,
    )
  }
  if (common !== undefined) {
    // The nodes report their volumes only once the first service needs one.
    const isKnown = isDirectoryName(common) || isInUse(view, 'volume-tracking')
    const doubt = isKnown ? '' : ', unless several nodes already have that volume'
    warnings.push(
      `All ${mode.replicas} replicas of service ${name} will run on one node, because they share ${describeVolume(common)}${doubt}. They all stop if that node fails. To spread them, give each replica its own data with the source ${common}-{{.Task.Slot}}, or use a network file system.`,
    )
  }
  return warnings
}
