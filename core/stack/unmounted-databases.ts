// Warns if a change, including a rollback, separates a database from its files.

import type { Service, ServiceSpec } from '../object/service.ts'
import {
  impliedMounts,
  isReplicaMount,
  keepsImageVolumes,
  slotSuffix,
} from '../object/volume/replica-volumes.ts'
import { cleanPath, enclosingMount } from '../object/volume/task-storage.ts'
import { describeVolume } from '../object/volume/volume.ts'
import { databaseOf, likelyDatabaseOf, unsavedDatabaseOf } from '../spec/databases.ts'
import type { View } from '../store/view.ts'

export function unmountWarnings(view: View, before: Service, spec: ServiceSpec): readonly string[] {
  return [
    ...otherVolumeWarnings(view, before.spec, spec),
    ...otherDirectoryWarnings(before, spec),
    ...lateMountWarnings(before.spec, spec),
  ]
}

/** A change to a volume that already exists is taken as a deliberate choice of its data. */
function otherVolumeWarnings(
  view: View,
  before: ServiceSpec,
  spec: ServiceSpec,
): readonly string[] {
  const [source] = likelyDatabaseOf(before)?.sources ?? []
  const old = before.task.container.mounts?.find((each) => each.source === source)
  const sources = likelyDatabaseOf(spec)?.sources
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
      ? `mount a volume that you declare with "name: ${name}"`
      : 'restore the earlier mount'
  return [
    `Service ${spec.name} no longer mounts ${describeVolume(name)}, so it starts with an EMPTY DATABASE${unless}. The existing data is not deleted. To use it, ${remedy}.`,
  ]
}

/** A new mount point, subpath or PGDATA makes the server look in another directory of the same volume. */
function otherDirectoryWarnings(before: Service, spec: ServiceSpec): readonly string[] {
  const [from, to, earlier] = [before.spec, spec, before.previousSpec].map(
    (each) => each && placeOfFiles(each),
  )
  // A change of the version has its own warning, and a return to the earlier directory is the remedy.
  if (from === undefined || from.source !== to?.source || from.version !== to.version) return []
  if (to.path === from.path || (to.source === earlier?.source && to.path === earlier.path))
    return []
  return [
    `Service ${spec.name} looks for its files in another directory of ${describeVolume(to.source)}, so it starts with an EMPTY DATABASE unless you have moved them. The existing data is not deleted. To use it, restore the earlier mount and settings.`,
  ]
}

/** The change that gives a database a volume also replaces the container that has its files. */
function lateMountWarnings(before: ServiceSpec, spec: ServiceSpec): readonly string[] {
  const lost = databaseOf(before) && unsavedDatabaseOf(before)
  if (lost === undefined || unsavedDatabaseOf(spec) !== undefined) return []
  return [
    `Service ${spec.name} starts WITHOUT THE DATA that its old container has in ${lost.filesPath}. Dump the database before this change, and load the dump afterwards.`,
  ]
}

interface Place {
  readonly source: string
  /** The directory of the database, starting at the root of the volume. */
  readonly path: string
  readonly version: string | undefined
}

function placeOfFiles(spec: ServiceSpec): Place | undefined {
  const database = likelyDatabaseOf(spec)
  const mount = database && enclosingMount(spec.task.container.mounts ?? [], database.filesPath)
  if (database === undefined || !mount?.source || !database.sources.includes(mount.source))
    return undefined
  const below = database.filesPath.slice(cleanPath(mount.target).length)
  const path = cleanPath(`/${mount.volume?.subpath ?? ''}/${below}`)
  return { source: mount.source, path, version: database.version }
}

/** A name with a template stands for the volumes of all replicas. */
function isKnown(view: View, source: string | undefined): boolean {
  if (source === undefined) return false
  const [prefix = '', template] = source.split('{{')
  return template === undefined
    ? view.get('volume', source) !== undefined
    : view.all('volume').some(({ name }) => name.startsWith(prefix))
}
