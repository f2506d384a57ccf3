// Images that go: because somebody says so, because nobody has needed them for long, or because the
// disk fills up. What a container uses never goes, and what a person has brought goes by a person's
// word alone: on a node without a registry nobody could bring it back.

import { CodedError } from '../../../core/base/error.ts'
import { formatImage, parseImage } from '../../../core/spec/image.ts'
import { sha256 } from '../../../net/secure/crypto.ts'
import type { ImageIndex, ImageRow, LayerRow } from './image-index.ts'

/** What was done, in the words of the API. */
export type Removed = { readonly untagged: string } | { readonly deleted: string }

/** An image that a task has brought, and that none has used for a week. */
const unusedMsMax = 7 * 24 * 3_600_000
/** A pushed image waits that long for its service, however full the disk is: no node could fetch it again. */
const pushedMsMax = 24 * 3_600_000
/** Layers of a pull that broke off wait that long for the next one. */
const orphanMsMax = 24 * 3_600_000
/** Of the disk: above the first, images go until it is below the second. */
const fullShare = { from: 0.85, to: 0.8 }

/**
 * Takes a name away, and the image with its last one; by an id all names at once. Throws conflict in
 * Docker's words for one that is in use, or has several tags, unless `isForced`: then
 * all names go, and what is in use stays without.
 */
export async function removeImage(
  index: ImageIndex,
  row: ImageRow,
  { reference, isForced }: { readonly reference: string; readonly isForced: boolean },
): Promise<readonly Removed[]> {
  const named = parseImage(reference)
  const name = named === undefined ? '' : formatImage(named)
  const isByName = row.references.includes(name)
  const going = isByName ? goingWith(row, name) : row.references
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
  const untagged = going.map((each) => ({ untagged: each }))
  if (stay.length > 0 || holder !== undefined) {
    row.references = stay
    await index.saveLess()
    return untagged
  }
  const chains = chainIds(row.document.diffIds)
  await index.remove(row.id)
  const unused = new Set(index.unusedLayers().map(({ diffId }) => diffId))
  const layers = chains.filter((_, at) => unused.has(row.document.diffIds[at] ?? '')).reverse()
  return [...untagged, ...[row.id, ...layers].map((deleted) => ({ deleted }))]
}

/** With a repository's last tag its digests go too. */
function goingWith(row: ImageRow, name: string): readonly string[] {
  const repository = repositoryOf(name)
  const others = row.references.filter((each) => each !== name && repositoryOf(each) === repository)
  return others.some((each) => !each.includes('@')) ? [name] : [name, ...others]
}

/** More than one tag, or repository: a tag and its digest are one name. */
function hasSeveralNames(references: readonly string[]): boolean {
  const tags = references.filter((each) => !each.includes('@'))
  return tags.length > 1 || new Set(references.map(repositoryOf)).size > 1
}

/** "host:5000/web:1" and "host:5000/web@sha256:..." -> "host:5000/web" */
export function repositoryOf(reference: string): string {
  return reference.replace(/@.*$/, '').replace(/:[^/:]*$/, '')
}

/** What Docker calls a layer together with all below it. */
function chainIds(diffIds: readonly string[]): readonly string[] {
  let chain = ''
  return diffIds.map((diffId) => {
    const text = Buffer.from(`${chain} ${diffId}`)
    chain = chain === '' ? diffId : `sha256:${Buffer.from(sha256(text)).toString('hex')}`
    return chain
  })
}

export interface DiskSpace {
  readonly totalBytes: number
  readonly freeBytes: number
}

/** Images that go by themselves now, the longest unused first. */
export function imagesToCollect(
  index: ImageIndex,
  { space, nowMs }: { readonly space: DiskSpace; readonly nowMs: number },
): readonly ImageRow[] {
  // Without a name it is a part of a push, or a later push has taken its place.
  const isAwaited = ({ isPushed, references, usedAtMs }: ImageRow): boolean =>
    isPushed === true && references.length > 0 && nowMs - usedAtMs < pushedMsMax
  const free = [...index.images.values()]
    .filter((row) => !row.isKept && !row.isNamed && index.holders(row.id).length === 0)
    .filter((row) => !isAwaited(row))
    .sort((left, right) => left.usedAtMs - right.usedAtMs)
  const { totalBytes, freeBytes } = space
  const used = (totalBytes - freeBytes) / totalBytes
  let toFree = used < fullShare.from ? 0 : (used - fullShare.to) * totalBytes
  return free.filter((row) => {
    if (toFree <= 0) return nowMs - row.usedAtMs > unusedMsMax
    toFree -= index.layersOf(row).reduce((sum, layer) => sum + layer.sizeBytes, 0)
    return true
  })
}

/** Layers that no image has and no pull will come back for; those of images that have just gone. */
export function layersToCollect(
  index: ImageIndex,
  { nowMs, gone }: { readonly nowMs: number; readonly gone: ReadonlySet<string> | 'all' },
): readonly LayerRow[] {
  return index.unusedLayers().filter(({ diffId, usedAtMs }) => {
    return gone === 'all' || gone.has(diffId) || nowMs - usedAtMs > orphanMsMax
  })
}
