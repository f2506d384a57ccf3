// Writes and reads the trees of a snapshot. As with "restic backup /NAME", the root tree leads to the
// volume through one node for each part of its name, which preserves the volume's own owner and mode.

import { CodedError } from '../../../core/base/error.ts'
import { isNeeded } from '../../../core/object/volume/selected-paths.ts'
import { partsOf } from '../../base/confined-path.ts'
import { bytesOf, showPath } from '../files/tree-entry.ts'
import type { Packs } from './packs.ts'
import type { Snapshot } from './snapshots.ts'
import { encodeTree, parseTree, type TreeNode } from './tree.ts'

/** An entry with its path below the volume, and the rows of its blobs. */
export interface Item {
  readonly entry: TreeNode['entry']
  readonly rows: readonly number[]
}

/** A few trees that repeat each other could otherwise describe an unlimited number of entries. */
const itemsMax = 5_000_000

/** Returns an entry that belongs to root and has no counterpart on disk. */
export function syntheticEntry(
  type: 'file' | 'directory',
  timeMs: number,
  size = 0,
): Item['entry'] {
  const timeNs = BigInt(Math.floor(timeMs)) * 1_000_000n
  return {
    path: '',
    type,
    mode: type === 'file' ? 0o600 : 0o755,
    uid: process.getuid?.() ?? 0,
    gid: process.getgid?.() ?? 0,
    mtimeNs: timeNs,
    ctimeNs: timeNs,
    size,
    target: '',
    device: 0n,
    xattrs: [],
    inode: 0n,
    linkCount: 1,
    linkId: undefined,
  }
}

/** Stores the items below `path`, and returns the root tree's ID. One item has the empty path. */
export async function writeContents(
  packs: Packs,
  path: string,
  items: readonly Item[],
): Promise<string> {
  if (items.length > itemsMax) throw tooManyItems()
  const { index } = packs
  const root = items.find(({ entry }) => entry.path === '')
  if (root === undefined) throw new CodedError('not-found', `${path} was removed during the backup`)
  // Restic cannot restore a socket, and a socket is useless without its process.
  const children = Map.groupBy(
    items.filter((item) => item !== root && item.entry.type !== 'socket').sort(byPath),
    ({ entry }) => entry.path.slice(0, Math.max(0, entry.path.lastIndexOf('/'))),
  )
  const addTree = async (nodes: readonly TreeNode[]): Promise<string> =>
    index.idOf(await packs.add('tree', encodeTree(nodes)))
  const nodeOf = async ({ entry, rows }: Item, name: string): Promise<TreeNode> => {
    const node = { entry: { ...entry, path: name }, content: rows.map((row) => index.idOf(row)) }
    if (entry.type !== 'directory') return node
    const nodes: TreeNode[] = []
    for (const child of children.get(entry.path) ?? []) {
      nodes.push(await nodeOf(child, child.entry.path.slice(child.entry.path.lastIndexOf('/') + 1)))
    }
    return { ...node, subtree: await addTree(nodes) }
  }
  const [name = 'volume', ...parents] = partsOf(bytesOf(path)).reverse()
  let subtree = await addTree([await nodeOf(root, name)])
  for (const parent of parents) {
    const entry = { ...syntheticEntry('directory', 0), path: parent }
    subtree = await addTree([{ entry, content: [], subtree }])
  }
  return subtree
}

/**
 * Returns the items of a snapshot, with each directory before its entries. The volume's own
 * directory has the empty path, and is absent if the snapshot holds a single file or was made with
 * "restic backup .". Throws `damaged-data` if a blob is missing.
 */
export async function readContents(
  packs: Packs,
  snapshot: Snapshot,
  paths?: readonly string[],
): Promise<Item[]> {
  const items: Item[] = []
  for await (const batch of walkContents(packs, snapshot, paths)) {
    for (const item of batch) items.push(item)
  }
  return items.sort(byPath)
}

/**
 * Yields the items of each directory. With `paths`, it reads only the trees that lead to them or lie
 * below them, and throws `not-found` if the snapshot lacks one.
 */
export async function* walkContents(
  packs: Packs,
  snapshot: Snapshot,
  paths?: readonly string[],
): AsyncGenerator<readonly Item[]> {
  const { index } = packs
  const missing = new Set(paths)
  let count = 0
  let directories: { readonly prefix: string; readonly row: number }[] = []
  const visit = ({ entry, content, subtree }: TreeNode, path: string): Item[] => {
    if (!isNeeded(path, paths)) return []
    if (++count > itemsMax) throw tooManyItems()
    missing.delete(path)
    if (subtree !== undefined) {
      directories.push({ prefix: path === '' ? '' : `${path}/`, row: index.rowOf('tree', subtree) })
    }
    return [{ entry: { ...entry, path }, rows: content.map((id) => index.rowOf('data', id)) }]
  }
  const top = await findTop(packs, snapshot)
  if (top === undefined) directories.push({ prefix: '', row: index.rowOf('tree', snapshot.tree) })
  else yield visit(top, top.subtree === undefined ? top.entry.path : '')
  // Reading level by level needs few requests.
  while (directories.length > 0) {
    const level = directories
    directories = []
    let next = 0
    for await (const tree of packs.read(level.map(({ row }) => row))) {
      const prefix = level[next++]?.prefix ?? ''
      yield parseTree(tree).flatMap((node) => visit(node, prefix + node.entry.path))
    }
  }
  const [absent] = missing
  if (absent === undefined) return
  const id = snapshot.id.slice(0, 8)
  const text = `backup ${id} does not contain ${showPath(absent)}; paths start at the volume's root, and "agent volume backups --files VOLUME ${id}" lists them`
  throw new CodedError('not-found', text)
}

/**
 * Finds the node of the snapshot's path. Restic records an absolute path even if it was given a
 * relative one, so the trees may hold only the last parts of that path, or no part of it.
 */
async function findTop(packs: Packs, { paths, tree }: Snapshot): Promise<TreeNode | undefined> {
  if (paths.length !== 1) {
    const problem = `the backup has ${paths.length} paths, but a volume needs exactly one; use "restic restore" instead`
    throw new CodedError('not-supported', problem)
  }
  const parts = partsOf(bytesOf(paths[0] ?? ''))
  const chain: TreeNode[] = []
  for (let id: string | undefined = tree; id !== undefined && chain.length < parts.length; ) {
    const { value } = await packs.read([packs.index.rowOf('tree', id)]).next()
    const nodes: readonly TreeNode[] = value ? parseTree(value) : []
    if (nodes.length !== 1) break
    chain.push(...nodes)
    id = nodes[0]?.subtree
  }
  return chain.findLast((_, last) =>
    parts.slice(-last - 1).every((part, at) => part === chain[at]?.entry.path),
  )
}

function byPath(a: Item, b: Item): number {
  return a.entry.path < b.entry.path ? -1 : 1
}

function tooManyItems(): CodedError {
  return new CodedError('too-large', `a backup can hold at most ${itemsMax} files and directories`)
}
