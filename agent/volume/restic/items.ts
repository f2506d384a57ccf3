// The form in which a job keeps the entries of a snapshot in its scratch. A pause reads the item of
// every unchanged file, so the fields that a pass does not compare are packed into one text.

import { CodedError } from '../../../core/base/error.ts'
import type { ScannedEntry } from '../../base/tree-entry.ts'
import { packedType, packMetadata, unpackMetadata } from '../files/packed-metadata.ts'
import type { ScratchList } from '../files/scratch-list.ts'

export type Entry = Omit<ScannedEntry, 'stamp'>

/** The blobs of all files, one file after another. A blob is never changed or removed. */
export type Blobs = ScratchList<FileBlob>

/** Small blobs and those of a stored snapshot have no tag, and are compared by ID. */
export type FileBlob = readonly [row: number, plainBytes?: number, tag?: string]

/** The part of `Blobs` that belongs to one file. */
export interface Span {
  readonly start: number
  readonly end: number
}

export interface Item extends Span {
  /** The path below the volume. */
  readonly path: string
  /** The inode, size and times, as `stampOf` joins them. */
  readonly stamp: string
  /** True if the file might change and keep its stamp. */
  readonly isRacy?: true | undefined
  readonly linkId?: string | undefined
  readonly rest: string
}

export const noBlobs: Span = { start: 0, end: 0 }

/** A few trees that repeat each other could otherwise describe an unlimited number of entries. */
const itemsMax = 10_000_000

export function itemOf(entry: Entry, { start, end }: Span, isRacy = false): Item {
  const { path, linkId } = entry
  return {
    path,
    stamp: `${entry.inode} ${entry.size} ${entry.mtimeNs} ${entry.ctimeNs}`,
    isRacy: isRacy || undefined,
    linkId,
    rest: packMetadata(entry),
    start,
    end,
  }
}

export function entryOf({ path, stamp, linkId, rest }: Item): Entry {
  const [inode = '', size, mtimeNs = '', ctimeNs = ''] = stamp.split(' ')
  return Object.assign(unpackMetadata(rest), {
    path,
    mtimeNs: BigInt(mtimeNs),
    ctimeNs: BigInt(ctimeNs),
    size: Number(size),
    inode: BigInt(inode),
    linkId,
  })
}

export function typeOf({ rest }: Item): Entry['type'] {
  return packedType(rest)
}

export function inodeOf({ stamp }: Item): bigint {
  return BigInt(stamp.slice(0, stamp.indexOf(' ')))
}

export function sizeOf({ stamp }: Item): number {
  return Number.parseInt(stamp.slice(stamp.indexOf(' ')), 10)
}

/** Throws `too-large`. */
export function checkItemCount(count: number): void {
  if (count <= itemsMax) return
  const text = `a backup can hold at most ${itemsMax} files and directories; divide the data among several volumes`
  throw new CodedError('too-large', text)
}
