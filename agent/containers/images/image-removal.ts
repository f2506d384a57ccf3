// Removes images on request, and selects images for automatic removal when they have been unused
// for a long time or the disk is filling up. An image that a container uses is never removed. An
// image that a user pulled or loaded is removed only on request, because a node without a registry
// could not get it back.

import { CodedError } from '../../../core/base/error.ts'
import { formatImage, parseImage } from '../../../core/spec/image.ts'
import { sha256 } from '../../../net/secure/crypto.ts'
import type { DiskSpace } from '../disk-reclaimer.ts'
import type { ImageIndex, ImageRow, LayerRow } from './image-index.ts'

/** One step of a removal, as Docker's API reports it. */
export type Removed = { readonly untagged: string } | { readonly deleted: string }

/** An image that was pulled for a task is removed after it has been unused for this long. */
const unusedMsMax = 7 * 24 * 3_600_000
/**
 * How long a pushed image is kept before any service uses it. The image is kept even on a full
 * disk, because no node could fetch the image again after its removal.
 */
const pushedMsMax = 24 * 3_600_000
/** How long the layers of an interrupted pull are kept for another attempt. */
const orphanMsMax = 24 * 3_600_000
/**
 * The thresholds for the used fraction of the disk. When usage reaches `from`, images are removed
 * until usage falls below `to`.
 */
const fullShare = { from: 0.85, to: 0.8 }
/**
 * The fraction of the disk that cached images may take. They do not expire, because the delta for the next
 * release needs them, however late it comes.
 */
const cacheShareMax = 0.25

/**
 * Removes one of an image's names, and removes the image if that was its last name. If the image is
 * given by ID, all its names are removed. Throws `conflict` with Docker's message if the image is
 * in use or has several tags. If `isForced` is true, the names are removed anyway. In that case, an
 * image that is in use is kept without a name.
 */
export async function removeImage(
  index: ImageIndex,
  row: ImageRow,
  {
    reference,
    isForced,
    fleetOf,
  }: {
    readonly reference: string
    readonly isForced: boolean
    readonly fleetOf?: (imageId: string) => string | undefined
  },
): Promise<readonly Removed[]> {
  const named = parseImage(reference)
  const name = named === undefined ? '' : formatImage(named)
  const isByName = row.references.includes(name)
  const going = isByName ? namesRemovedWith(row, name) : row.references
  const stay = row.references.filter((each) => !going.includes(each))
  const [holder] = index.holders(row.id)
  const short = row.id.slice(7, 19)
  if (!isForced && !isByName && hasSeveralNames(going)) {
    throw new CodedError(
      'conflict',
      `conflict: unable to delete ${short} (must be forced) - image is referenced in multiple repositories`,
    )
  }
  if (!isForced && stay.length === 0 && holder !== undefined) {
    const what = isByName ? `remove repository reference "${reference}"` : `delete ${short}`
    throw new CodedError(
      'conflict',
      `conflict: unable to ${what} (must force) - container ${holder.slice(0, 12)} is using its referenced image ${short}`,
    )
  }
  // A manager runs no container of a fleet, but the boxes fetch their builds from it.
  const fleet = isForced || stay.length > 0 ? undefined : fleetOf?.(row.id)
  if (fleet !== undefined) {
    throw new CodedError(
      'conflict',
      `conflict: unable to delete ${short} (must be forced) - stack ${fleet} deploys this image, and its offline, held or new nodes may find no other copy: deploy another image first, or use --force`,
    )
  }
  const untagged = going.map((each) => ({ untagged: each }))
  if (stay.length > 0 || holder !== undefined) {
    row.references = stay
    await index.saveAfterRemoval()
    return untagged
  }
  const chains = chainIds(row.document.diffIds)
  await index.remove(row.id)
  const unused = new Set(index.unusedLayers().map(({ diffId }) => diffId))
  const layers = chains.filter((_, at) => unused.has(row.document.diffIds[at] ?? '')).reverse()
  return [...untagged, ...[row.id, ...layers].map((deleted) => ({ deleted }))]
}

/**
 * Returns the names to remove together with `name`. Removing the last tag of a repository also
 * removes its digest references.
 */
function namesRemovedWith(row: ImageRow, name: string): readonly string[] {
  const repository = repositoryOf(name)
  const others = row.references.filter((each) => each !== name && repositoryOf(each) === repository)
  return others.some((each) => !each.includes('@')) ? [name] : [name, ...others]
}

/**
 * Reports whether the references include more than one tag or repository. A tag and its digest
 * count as one name.
 */
function hasSeveralNames(references: readonly string[]): boolean {
  const tags = references.filter((each) => !each.includes('@'))
  return tags.length > 1 || new Set(references.map(repositoryOf)).size > 1
}

/**
 * Strips the tag or digest from a reference. For example, "host:5000/web:1" becomes
 * "host:5000/web".
 */
export function repositoryOf(reference: string): string {
  return reference.replace(/@.*$/, '').replace(/:[^/:]*$/, '')
}

/** Computes Docker's chain IDs. A chain ID identifies a layer together with all layers below it. */
function chainIds(diffIds: readonly string[]): readonly string[] {
  let chain = ''
  return diffIds.map((diffId) => {
    const text = Buffer.from(`${chain} ${diffId}`)
    chain = chain === '' ? diffId : `sha256:${Buffer.from(sha256(text)).toString('hex')}`
    return chain
  })
}

/** Returns the images that may be removed automatically, least recently used first. */
export function removableImages(index: ImageIndex, nowMs: number): readonly ImageRow[] {
  // A pushed image without a name is not protected from removal. Such an image is either an
  // intermediate part of a push, or has been replaced by a later push.
  const isAwaited = ({ isPushed, references, usedAtMs }: ImageRow): boolean =>
    isPushed === true && references.length > 0 && nowMs - usedAtMs < pushedMsMax
  return [...index.images.values()]
    .filter((row) => !row.isKept && !row.isNamed && index.holders(row.id).length === 0)
    .filter((row) => !isAwaited(row))
    .sort((left, right) => left.usedAtMs - right.usedAtMs)
}

/** Returns the images that the hourly collection removes, least recently used first. */
export function imagesToCollect(
  index: ImageIndex,
  { space, nowMs }: { readonly space: DiskSpace; readonly nowMs: number },
): readonly ImageRow[] {
  const { totalBytes, freeBytes } = space
  const used = (totalBytes - freeBytes) / totalBytes
  let toFree = used < fullShare.from ? 0 : (used - fullShare.to) * totalBytes
  const removable = removableImages(index, nowMs)
  const cachedLayers = new Set<LayerRow>()
  const cached = removable.toReversed().filter((row) => {
    if (row.isCached !== true) return false
    for (const layer of index.layersOf(row)) cachedLayers.add(layer)
    const sizeBytes = [...cachedLayers].reduce((sum, layer) => sum + layer.sizeBytes, 0)
    return sizeBytes <= totalBytes * cacheShareMax
  })
  return removable.filter((row) => {
    if (toFree <= 0)
      return row.isCached ? !cached.includes(row) : nowMs - row.usedAtMs > unusedMsMax
    toFree -= index.layersOf(row).reduce((sum, layer) => sum + layer.sizeBytes, 0)
    return true
  })
}

/**
 * Returns the unused layers to remove. They include the layers of the images that were just
 * removed. They also include layers from interrupted pulls, if those layers are too old to keep for
 * another attempt.
 */
export function layersToCollect(
  index: ImageIndex,
  { nowMs, gone }: { readonly nowMs: number; readonly gone: ReadonlySet<string> | 'all' },
): readonly LayerRow[] {
  return index.unusedLayers().filter(({ diffId, usedAtMs }) => {
    return gone === 'all' || gone.has(diffId) || nowMs - usedAtMs > orphanMsMax
  })
}
