// Keeps a moved tag, such as postgres:latest, from giving a database's files to another major version. Such a
// version refuses the files, or converts them so that no rollback helps. Editing the `image` line is consent,
// and causes only a warning.

import { defined } from '../base/defined.ts'
import { lookUp } from '../base/look-up.ts'
import { withLeftVolumes } from '../control/replica-volumes.ts'
import { isGoodVersion } from '../control/version/last-good.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { Service, ServiceSpec } from '../object/service.ts'
import { imageIdLabel, imageLabel } from '../object/stack.ts'
import type { RevisionService } from '../object/stack-revision.ts'
import { firstVolumeOf, replicaPaths, withImpliedMounts } from '../object/volume/replica-volumes.ts'
import { describeVolume, type LeftService } from '../object/volume/volume.ts'
import { type Database, likelyDatabaseOf, versionInImage } from '../spec/databases.ts'
import { withContainer } from '../spec/same-service.ts'
import { servicesOfStack } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'

type Image = NonNullable<LeftService['image']>
type Pair<T> = Readonly<Record<'old' | 'next', T>>

export interface MovedDatabase {
  readonly database: Database
  readonly source: string
  /** The image that has written the files. */
  readonly old: Image
  /** The spec with that image, unless its service has been removed. */
  readonly before?: ServiceSpec
}

/** Returns undefined unless existing files get another image, and the `image` lines do not show both versions. */
export function findMovedDatabase(
  view: View,
  { spec, imageId }: RevisionService,
  nowMs: number,
): MovedDatabase | undefined {
  if (likelyDatabaseOf(spec) === undefined) return undefined
  // A deploy key must learn nothing about another stack's images.
  const stack = spec.labels[namespaceLabel] ?? ''
  const services =
    stack === '' ? [view.named('service', spec.name) ?? []].flat() : servicesOfStack(view, stack)
  const own = services.find((each) => each.spec.name === spec.name)?.spec
  const database = likelyDatabaseOf(
    own ? withImpliedMounts(spec, replicaPaths(spec.name, own.task)) : withLeftVolumes(view, spec),
  )
  if (database === undefined) return undefined
  for (const source of database.sources) {
    // The service may have been renamed.
    const writers = services.filter((each) => likelyDatabaseOf(each.spec)?.sources.includes(source))
    const writer = writers.find((each) => each.spec === own) ?? writers[0]
    const { left } = view.get('volume', firstVolumeOf(source)) ?? {}
    const recorded = left?.stack === stack ? left.image : undefined
    const before =
      writer && (provenSpecOf(view, writer, nowMs) ?? (recorded ? undefined : writer.spec))
    const old = writer && before ? imageOfSpec(writer, before) : recorded
    if (old === undefined || !isFixed(old)) continue
    if (hasFixedVersion(likelyDatabaseOf(withContainer(spec, { image: old.line })))) continue
    const isSame =
      old.name === spec.task.container.image &&
      (old.id === undefined || old.id === (imageId ?? old.id))
    if (!isSame) return { database, source, old, ...defined({ before }) }
  }
  return undefined
}

/** A tag such as postgres:17 or mysql:8.4 never leaves its version. */
function hasFixedVersion(database: Database | undefined): boolean {
  return (
    database?.version !== undefined && (!database.isConverting || database.version.includes('.'))
  )
}

/** A name without a digest or an ID cannot bring the old image back. */
function isFixed({ name, id }: Image): boolean {
  return id !== undefined || name.includes('@')
}

/**
 * Returns the versions of two images, unless both use the same format for their files. The variables of the
 * images count first, and then the tags. A tag without a version gets no benefit of the doubt.
 */
export function findMajorChange(
  databases: Pair<Database>,
  env: Pair<readonly string[]>,
): Pair<string | undefined> | undefined {
  const [old, next] = [
    versionInImage(databases.old, env.old),
    versionInImage(databases.next, env.next),
  ]
  if (old !== undefined && next !== undefined) return old === next ? undefined : { old, next }
  const { version } = databases.next
  return version !== undefined && version === databases.old.version ? undefined : { old, next }
}

/**
 * Returns the service with its old image if the same `image` line has come to mean another major version.
 * `isNamed` says that a user has asked for the image in a command, which is consent too.
 */
export function keepMajorVersion(
  wanted: RevisionService,
  { database, source, old, before }: MovedDatabase,
  env: Pair<readonly string[]>,
  isNamed = false,
): { readonly service: RevisionService; readonly warnings: readonly string[] } {
  const change = findMajorChange({ old: database, next: database }, env)
  if (change === undefined) return { service: wanted, warnings: [] }
  const { old: from, next: to } = change
  const isKnown = from !== undefined && to !== undefined
  const { title, isConverting } = database
  const effect = isConverting ? 'may irreversibly convert' : 'cannot open'
  const place = describeVolume(firstVolumeOf(source))
  if (isNamed || old.line !== wanted.spec.labels[imageLabel]) {
    const text = `Service ${wanted.spec.name} changes from ${title} ${from} to ${to}, which ${effect} the database in ${place}.`
    return { service: wanted, warnings: isKnown ? [text] : [] }
  }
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
  const cause = isKnown
    ? `${title} ${from}, because ${old.line} is now version ${to}, which`
    : `its image, because ${old.line} has changed, and its versions could not be compared. Another major version`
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
      `Service ${spec.name} keeps ${cause} ${effect} the database in ${place}. To get the updates of the present version, write ${tagged(from)} in the file. To upgrade, ${upgrade}.`,
    ],
  }
}

/** Returns the last spec that has worked. A version that has failed may never have opened the files. */
export function provenSpecOf(view: View, service: Service, nowMs: number): ServiceSpec | undefined {
  return isGoodVersion(view, service, nowMs) ? service.spec : service.healthySpec
}

export function imageOfSpec({ imageIds }: Service, { labels, task }: ServiceSpec): Image {
  const { image: name } = task.container
  return { line: labels[imageLabel] ?? name, name, ...defined({ id: lookUp(imageIds, name) }) }
}
