// Keeps a moved tag, such as postgres:latest, from giving a database's files to another major version. Such a
// version refuses the files, or converts them so that no rollback helps. Editing the `image` line is consent.

import { defined } from '../base/defined.ts'
import { lookUp } from '../base/look-up.ts'
import { imageLabel } from '../compose/stack-json.ts'
import { withLeftVolumes } from '../control/replica-volumes.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { ServiceSpec } from '../object/service.ts'
import { imageIdLabel } from '../object/stack.ts'
import type { RevisionService } from '../object/stack-revision.ts'
import { firstVolumeOf, replicaPaths, withImpliedMounts } from '../object/volume/replica-volumes.ts'
import { describeVolume, type LeftService } from '../object/volume/volume.ts'
import { type Database, likelyDatabaseOf, versionInImage } from '../spec/databases.ts'
import { withContainer } from '../spec/same-service.ts'
import type { View } from '../store/view.ts'

type Image = NonNullable<LeftService['image']>

export interface MovedDatabase {
  readonly database: Database
  readonly source: string
  /** The image that has written the files. */
  readonly old: Image
  /** The running spec, unless the service has been removed. */
  readonly before?: ServiceSpec
}

/** Returns undefined unless the service gets another image for existing files, although its line is unchanged. */
export function findMovedDatabase(
  view: View,
  { spec, imageId }: RevisionService,
): MovedDatabase | undefined {
  const service = view.named('service', spec.name)
  const stack = spec.labels[namespaceLabel]
  // A deploy key must learn nothing about another stack's images.
  if (service !== undefined && service.spec.labels[namespaceLabel] !== stack) return undefined
  const before = service?.spec
  if (likelyDatabaseOf(spec) === undefined) return undefined
  const database = likelyDatabaseOf(
    before
      ? withImpliedMounts(spec, replicaPaths(spec.name, before.task))
      : withLeftVolumes(view, spec),
  )
  if (database === undefined) return undefined
  // A tag such as postgres:17 or mysql:8.4 never leaves its version.
  if (database.version !== undefined && (!database.isConverting || database.version.includes('.')))
    return undefined
  const name = before?.task.container.image ?? ''
  const running = before && {
    line: before.labels[imageLabel] ?? '',
    name,
    ...defined({ id: lookUp(service?.imageIds, name) }),
  }
  const imageOf = (source: string): Image | undefined => {
    if (before !== undefined)
      return likelyDatabaseOf(before)?.sources.includes(source) ? running : undefined
    const { left } = view.get('volume', firstVolumeOf(source)) ?? {}
    return left?.stack === stack ? left?.image : undefined
  }
  const source = database.sources.find(imageOf) ?? ''
  const old = imageOf(source)
  if (old === undefined || old.line !== spec.labels[imageLabel]) return undefined
  const isSame =
    old.name === spec.task.container.image &&
    (old.id === undefined || old.id === (imageId ?? old.id))
  return isSame || !isFixed(old) ? undefined : { database, source, old, ...defined({ before }) }
}

/** A name without a digest or an ID cannot bring the old image back. */
function isFixed({ name, id }: Image): boolean {
  return id !== undefined || name.includes('@')
}

/**
 * Returns the service with its old image, unless the variables of both images show the same version. A tag
 * without a version gets no benefit of the doubt.
 */
export function keepMajorVersion(
  wanted: RevisionService,
  { database, source, old, before }: MovedDatabase,
  env: { readonly old: readonly string[]; readonly next: readonly string[] },
): { readonly service: RevisionService; readonly warnings: readonly string[] } {
  const [from, to] = [versionInImage(database, env.old), versionInImage(database, env.next)]
  const isKnown = from !== undefined && to !== undefined
  if (isKnown ? from === to : database.version !== undefined)
    return { service: wanted, warnings: [] }
  const { imageId: _id, imageOrigin: _origin, spec, ...rest } = wanted
  const { labels } = spec.task.container
  const id = labels?.[imageIdLabel] && (before?.task.container.labels?.[imageIdLabel] ?? old.id)
  const kept = withContainer(spec, {
    image: old.name,
    ...(id && { labels: { ...labels, [imageIdLabel]: id } }),
  })
  // The platforms belong to the digest, and other platforms would replace the tasks.
  const { platforms: _platforms, ...others } = spec.task.placement ?? {}
  const placement = { ...others, ...defined({ platforms: before?.task.placement?.platforms }) }
  const tagged = (version: string | undefined): string =>
    `${old.line.replace(/:[^/]*$/, '')}:${version ?? 'VERSION'}`
  const { title, isConverting } = database
  const cause = isKnown
    ? `${title} ${from}, because ${old.line} is now version ${to}, which`
    : `its image, because ${old.line} has changed, and its versions could not be compared. Another major version`
  const effect = isConverting ? 'may irreversibly convert' : 'cannot open'
  const upgrade = isConverting
    ? `make a backup, and then write ${tagged(to)}`
    : `dump the database, write ${tagged(to)} with a new volume, and load the dump`
  return {
    service: {
      ...rest,
      spec: { ...kept, task: { ...kept.task, placement } },
      ...defined({ imageId: old.id }),
    },
    warnings: [
      `Service ${spec.name} keeps ${cause} ${effect} the database in ${describeVolume(firstVolumeOf(source))}. To get the updates of the present version, write ${tagged(from)} in the file. To upgrade, ${upgrade}.`,
    ],
  }
}
