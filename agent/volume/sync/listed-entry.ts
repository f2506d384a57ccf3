// Stores a scanned entry as compact text, until a pass reads its content.

import type { ScannedEntry } from '../../base/tree-entry.ts'
import { packMetadata, unpackMetadata } from '../files/packed-metadata.ts'
import type { IndexEntry } from './index-file.ts'

type Scanned = Omit<ScannedEntry, 'inode' | 'ctimeNs' | 'linkId'>

type Stored = [
  path: string,
  size: number,
  mtimeNs: string,
  stamp: string | null,
  metadata: string,
  known: IndexEntry | null,
]

export interface ListedEntry extends Scanned {
  /** The entry that the copy has at this path. */
  readonly known: IndexEntry | undefined
}

export function encodeEntry(entry: Scanned, known?: IndexEntry): string {
  const { path, size, mtimeNs, stamp = null } = entry
  const stored: Stored = [path, size, `${mtimeNs}`, stamp, packMetadata(entry), known ?? null]
  return JSON.stringify(stored)
}

export function decodeEntry(text: string): ListedEntry {
  const [path, size, mtimeNs, stamp, metadata, known]: Stored = JSON.parse(text)
  return Object.assign(unpackMetadata(metadata), {
    path,
    size,
    mtimeNs: BigInt(mtimeNs),
    stamp: stamp ?? undefined,
    known: known ?? undefined,
  })
}
