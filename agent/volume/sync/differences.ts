// Compares the entries of a volume with the index of a copy, without reading any file.

import { CodedError } from '../../../core/base/error.ts'
import { sha256 } from '../../../net/secure/crypto.ts'
import type { ScannedEntry } from '../files/tree-entry.ts'
import { scanTree, stampOf } from '../files/tree-reader.ts'
import type { IndexEntry } from './copy-index.ts'

/** An entry with all its names in the volume. */
export interface Inode {
  readonly first: ScannedEntry
  readonly others: readonly ScannedEntry[]
  /** Identifies the set of names. It is empty for an entry with one name. */
  readonly links: string
}

export interface Differences {
  /** All directories of the volume, by path. */
  readonly directories: ReadonlyMap<string, ScannedEntry>
  /** The entries that are new or may have changed. */
  readonly changed: readonly Inode[]
  readonly removed: readonly string[]
}

/** Throws `not-found` if the root has been deleted. */
export function findDifferences(root: string, index: ReadonlyMap<string, IndexEntry>): Differences {
  const seen = new Set<string>()
  const directories = new Map<string, ScannedEntry>()
  const linked = new Map<string, { first: ScannedEntry; others: ScannedEntry[] }>()
  const inodes: Inode[] = []
  const entries = scanTree(root, (path, stats) => {
    // Renaming a directory changes the names of a linked file without changing its stamp.
    const isUnchanged = stats.nlink === 1n && index.get(path)?.stamp === stampOf(stats)
    if (isUnchanged) seen.add(path)
    return isUnchanged
  })
  for (const entry of entries) {
    seen.add(entry.path)
    if (entry.type === 'directory') directories.set(entry.path, entry)
    if (entry.linkId === undefined) inodes.push({ first: entry, others: [], links: '' })
    else if (linked.has(entry.linkId)) linked.get(entry.linkId)?.others.push(entry)
    else linked.set(entry.linkId, { first: entry, others: [] })
  }
  if (!directories.get('')?.linkCount) throw new CodedError('not-found', `${root} has been deleted`)
  for (const { first, others } of linked.values()) {
    const names = Buffer.from([first, ...others].map(({ path }) => path).join('\0'))
    const links = others.length === 0 ? '' : Buffer.from(sha256(names)).toString('base64')
    inodes.push({ first, others, links })
  }
  const hasChanged = ({ first, others, links }: Inode): boolean =>
    [first, ...others].some(({ path, stamp }) => {
      const known = index.get(path)
      return stamp === undefined || known?.stamp !== stamp || known.links !== links
    })
  const removed = [...index.keys()].filter((path) => !seen.has(path))
  return { directories, changed: inodes.filter(hasChanged), removed }
}
