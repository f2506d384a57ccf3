// Warns if a change, including a rollback, separates a database from its files.

import type { ServiceSpec } from '../object/service.ts'
import {
  impliedMounts,
  isReplicaMount,
  keepsImageVolumes,
  slotSuffix,
} from '../object/volume/replica-volumes.ts'
import { describeVolume } from '../object/volume/volume.ts'
import { databaseOf } from '../spec/databases.ts'
import type { View } from '../store/view.ts'

/** A change to a volume that already exists is taken as a deliberate choice of its data. */
export function unmountWarnings(
  view: View,
  before: ServiceSpec,
  spec: ServiceSpec,
): readonly string[] {
  const [source] = databaseOf(before)?.sources ?? []
  const old = before.task.container.mounts?.find((each) => each.source === source)
  const sources = databaseOf(spec)?.sources
  if (source === undefined || old === undefined || sources === undefined) return []
  if (spec.task.container.mounts?.some((each) => each.source === source)) return []
  const [next] = sources
  const [implied] = keepsImageVolumes(spec) ? impliedMounts(spec.name, spec.task, [old.target]) : []
  if (isKnown(view, next ?? implied?.source)) return []
  const isOnlyReplica = before.mode.type === 'replicated' && before.mode.replicas === 1
  const name = isOnlyReplica ? source.replace(slotSuffix, '.1') : source
  const unless = next === undefined ? '' : ` unless ${describeVolume(next)} has its files`
  const remedy =
    next !== undefined && isOnlyReplica && isReplicaMount(before.name, old)
      ? `declare the volume with "name: ${name}"`
      : 'restore the earlier mount'
  return [
    `Service ${spec.name} no longer mounts ${describeVolume(name)}, so it starts with an EMPTY DATABASE${unless}. The existing data is not deleted. To use it, ${remedy}.`,
  ]
}

/** A name with a template stands for the volumes of all replicas. */
function isKnown(view: View, source: string | undefined): boolean {
  if (source === undefined) return false
  const [prefix = '', template] = source.split('{{')
  return template === undefined
    ? view.get('volume', source) !== undefined
    : view.all('volume').some(({ name }) => name.startsWith(prefix))
}
