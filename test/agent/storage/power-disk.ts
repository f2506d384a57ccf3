// A simulated disk that can lose power. For each file it tracks the durable contents and the writes
// since the last sync. A power failure keeps any subset of the unsynced sectors, and a prefix of
// the unsynced directory changes. A real disk guarantees no more than that.
//
// A directory that the code under test creates is lost with all its contents unless its parent was
// synced. The directories in which a test starts always exist and do not have to be created.

import type { Disk, DiskFile } from '../../../agent/storage/disk.ts'
import { below, type Random } from '../../../core/base/random.ts'
import { codeOf } from '../../../core/base/system-faults.ts'

const sectorBytes = 512

interface Write {
  readonly position: number
  readonly bytes: Uint8Array
}
interface File {
  readonly type: 'file'
  durable: Uint8Array
  durableSize: number
  current: Uint8Array
  size: number
  pending: Write[]
}
interface Directory {
  readonly type: 'directory'
  /** True if the code under test created the directory. */
  readonly isMade: boolean
  readonly names: Map<string, Node>
  readonly durable: Map<string, Node>
}
type Node = File | Directory

/** An atomic change to the entries of one or two directories. */
type NameChange = readonly {
  readonly directory: Directory
  readonly name: string
  readonly node: Node | undefined
}[]

export interface PowerDisk extends Disk {
  /** Returns a new disk with the contents that would be found after a power failure. */
  readonly cut: (random: Random) => PowerDisk
  /**
   * Returns a new disk with the contents that would be found after a process crash, which include
   * unsynced writes.
   */
  readonly kill: () => PowerDisk
  /**
   * Called before each sync of a file or directory, when a power failure has the most possible
   * outcomes.
   */
  onSync: (() => Promise<void>) | undefined
  /** Returns the current contents of all files. */
  readonly files: () => ReadonlyMap<string, Uint8Array>
}

/** Creates a disk whose initial files, if any, are durable. */
export function createPowerDisk(start: ReadonlyMap<string, Uint8Array> = new Map()): PowerDisk {
  const root = makeDirectory(false)
  for (const [path, bytes] of start) {
    const parts = partsOf(path)
    const name = parts.pop() ?? ''
    let directory = root
    for (const part of parts) directory = standingDirectory(directory, part)
    const file = makeFile(bytes)
    directory.names.set(name, file)
    directory.durable.set(name, file)
  }
  return diskOf(root, [])
}

function diskOf(root: Directory, pending: readonly NameChange[]): PowerDisk {
  let changes = pending
  const change = (...entries: NameChange): void => {
    apply(entries, ({ names }) => names)
    changes = [...changes, entries]
  }
  /**
   * Returns a directory. Directories outside those that the code under test created appear on
   * demand.
   */
  const directoryAt = (path: string): Directory => {
    let directory = root
    for (const part of partsOf(path)) {
      const next = directory.names.get(part)
      if (next?.type === 'directory') directory = next
      else if (next === undefined && !directory.isMade)
        directory = standingDirectory(directory, part)
      else throw fault(next === undefined ? 'ENOENT' : 'ENOTDIR', path)
    }
    return directory
  }
  const placeOf = (
    path: string,
  ): { directory: Directory; name: string; node: Node | undefined } => {
    const name = partsOf(path).at(-1) ?? ''
    const directory = directoryAt(parentOf(path))
    return { directory, name, node: directory.names.get(name) }
  }
  const remove = (path: string): void => {
    const { directory, name, node } = placeOf(path)
    if (node === undefined) return
    if (node.type === 'directory')
      for (const each of [...node.names.keys()]) remove(`${path}/${each}`)
    change({ directory, name, node: undefined })
  }
  const listNow = (path: string): readonly string[] => {
    try {
      return [...directoryAt(path).names.keys()].sort()
    } catch (error) {
      if (codeOf(error) === 'ENOENT') return []
      throw error
    }
  }
  const disk: PowerDisk = {
    onSync: undefined,
    open: async (path, mode) => {
      const { directory, name, node } = placeOf(path)
      if (node?.type === 'directory') throw fault('EISDIR', path)
      if (node !== undefined) return openFile(path, node, () => disk.onSync?.())
      if (mode !== 'create') throw fault('ENOENT', path)
      const file = makeFile(new Uint8Array(0))
      change({ directory, name, node: file })
      return openFile(path, file, () => disk.onSync?.())
    },
    list: async (path) => listNow(path),
    listNow,
    readNow: (path) => {
      const { node } = placeOf(path)
      if (node?.type !== 'file') throw fault(node === undefined ? 'ENOENT' : 'EISDIR', path)
      return node.current.slice(0, node.size)
    },
    makeDirectory: async (path) => {
      let directory = root
      for (const name of partsOf(path)) {
        const next = directory.names.get(name)
        if (next?.type === 'file') throw fault('EEXIST', path)
        const node = next ?? makeDirectory(true)
        if (next === undefined) {
          change({ directory, name, node })
          // The parent existed from the start, so this is the test's own directory and is durable
          // immediately.
          if (!directory.isMade) directory.durable.set(name, node)
        }
        directory = node
      }
    },
    rename: async (from, to) => {
      const source = placeOf(from)
      if (source.node === undefined) throw fault('ENOENT', from)
      const target = placeOf(to)
      change(
        { directory: source.directory, name: source.name, node: undefined },
        { directory: target.directory, name: target.name, node: source.node },
      )
    },
    remove: async (path) => remove(path),
    syncDirectory: async (path) => {
      await disk.onSync?.()
      const synced = settledBy(changes, directoryAt(path))
      for (const each of synced) apply(each, ({ durable }) => durable)
      changes = changes.filter((each) => !synced.has(each))
    },
    cut: (random) => {
      const found = new Map<Directory, Map<string, Node>>()
      const namesIn = (directory: Directory): Map<string, Node> => {
        const names = found.get(directory) ?? new Map(directory.durable)
        found.set(directory, names)
        return names
      }
      const kept = below(random, changes.length + 1)
      for (const each of changes.slice(0, kept)) apply(each, namesIn)
      const luck = below(random, 4)
      const survivor = (node: Node): Node =>
        node.type === 'file'
          ? makeFile(survivingBytes(node, { random, luck }))
          : makeDirectory(node.isMade, mapValues(namesIn(node), survivor))
      return diskOf(survivor(root) as Directory, [])
    },
    kill: () => {
      const copies = new Map<Node, Node>()
      const copy = (node: Node): Node => {
        const known = copies.get(node)
        if (known !== undefined) return known
        const { type } = node
        const made: Node =
          type === 'directory'
            ? { type, isMade: node.isMade, names: new Map(), durable: new Map() }
            : { ...node, durable: node.durable.slice(), current: node.current.slice() }
        copies.set(node, made)
        if (node.type === 'directory' && made.type === 'directory') {
          for (const [name, each] of node.names) made.names.set(name, copy(each))
          for (const [name, each] of node.durable) made.durable.set(name, copy(each))
        } else if (made.type === 'file') made.pending = [...made.pending]
        return made
      }
      const copyChange = (entries: NameChange): NameChange =>
        entries.map(({ directory, name, node }) => ({
          directory: copy(directory) as Directory,
          name,
          node: node && copy(node),
        }))
      return diskOf(copy(root) as Directory, changes.map(copyChange))
    },
    files: () => new Map(filesIn(root, '')),
  }
  return disk
}

/**
 * Returns the changes that syncing a directory makes durable: its own, and earlier changes in the
 * directories that those involve.
 */
function settledBy(changes: readonly NameChange[], directory: Directory): ReadonlySet<NameChange> {
  const settled = new Set<NameChange>()
  const directories = new Set([directory])
  for (const change of changes.toReversed()) {
    if (!change.some((entry) => directories.has(entry.directory))) continue
    settled.add(change)
    for (const entry of change) directories.add(entry.directory)
  }
  return new Set(changes.filter((change) => settled.has(change)))
}

function apply(entries: NameChange, namesIn: (directory: Directory) => Map<string, Node>): void {
  for (const { directory, name, node } of entries) {
    if (node === undefined) namesIn(directory).delete(name)
    else namesIn(directory).set(name, node)
  }
}

function makeFile(bytes: Uint8Array): File {
  const size = bytes.length
  const [durable, current] = [bytes.slice(), bytes.slice()]
  return { type: 'file', durable, durableSize: size, current, size, pending: [] }
}

function makeDirectory(isMade: boolean, names: ReadonlyMap<string, Node> = new Map()): Directory {
  return { type: 'directory', isMade, names: new Map(names), durable: new Map(names) }
}

function standingDirectory(parent: Directory, name: string): Directory {
  const found = parent.names.get(name)
  if (found?.type === 'directory') return found
  const made = makeDirectory(false)
  parent.names.set(name, made)
  parent.durable.set(name, made)
  return made
}

function* filesIn(directory: Directory, path: string): Generator<[string, Uint8Array]> {
  for (const [name, node] of directory.names) {
    if (node.type === 'directory') yield* filesIn(node, `${path}/${name}`)
    else yield [`${path}/${name}`, node.current.subarray(0, node.size)]
  }
}

function mapValues<K, V>(map: ReadonlyMap<K, V>, change: (value: V) => V): Map<K, V> {
  return new Map([...map].map(([key, value]) => [key, change(value)]))
}

function fault(code: string, path: string): Error {
  return Object.assign(new Error(`${code}: ${path}`), { code })
}

function openFile(path: string, content: File, onSync: () => Promise<void> | undefined): DiskFile {
  const writeNow = (position: number, bytes: Uint8Array): void => {
    const copy = bytes.slice()
    content.current = withWrite(content.current, { position, bytes: copy })
    content.size = Math.max(content.size, position + bytes.length)
    content.pending.push({ position, bytes: copy })
  }
  return {
    path,
    sizeBytes: async () => content.size,
    read: async (position, count) =>
      content.current.slice(position, Math.min(content.size, position + count)),
    write: async (position, bytes) => writeNow(position, bytes),
    resize: async (size) => {
      content.current = content.current.slice(0, size)
      content.size = Math.min(content.size, size)
    },
    sync: async () => {
      await onSync()
      for (const write of content.pending) content.durable = withWrite(content.durable, write)
      content.durable = content.durable.slice(0, content.size)
      content.durableSize = content.size
      content.pending = []
    },
    close: async () => {},
  }
}

function withWrite(bytes: Uint8Array, { position, bytes: added }: Write): Uint8Array {
  const end = position + added.length
  let target = bytes
  if (end > bytes.length) {
    target = new Uint8Array(end)
    target.set(bytes)
  }
  target.set(added, position)
  return target
}

/**
 * Returns a file's contents after a power failure. `luck` selects the unsynced sectors that
 * survive: 0 for none, 1 for all, 2 for a prefix and 3 for a random subset.
 */
function survivingBytes(
  content: File,
  { random, luck }: { readonly random: Random; readonly luck: number },
): Uint8Array {
  const sectors = content.pending.flatMap(cutInSectors)
  const prefix = below(random, sectors.length + 1)
  const kept = sectors.filter((_, at) => {
    return luck === 1 || (luck === 2 && at < prefix) || (luck === 3 && below(random, 2) > 0)
  })
  const ends = kept.map(({ position, bytes }) => position + bytes.length)
  const bytes = new Uint8Array(Math.max(content.durableSize, ...ends))
  bytes.set(content.durable.subarray(0, content.durableSize))
  for (const sector of kept) bytes.set(sector.bytes, sector.position)
  return bytes
}

function cutInSectors({ position, bytes }: Write): Write[] {
  // A large write is assumed to be preallocation and is split coarsely, because a thousand zero
  // sectors test no more than a few.
  const step = bytes.length > 64 * 1024 ? 64 * sectorBytes : sectorBytes
  const parts: Write[] = []
  let at = 0
  while (at < bytes.length) {
    const end = Math.min(bytes.length, at + step - ((position + at) % step))
    parts.push({ position: position + at, bytes: bytes.subarray(at, end) })
    at = end
  }
  return parts
}

function partsOf(path: string): string[] {
  return path.split('/').filter((part) => part !== '')
}

function parentOf(path: string): string {
  return path.slice(0, path.lastIndexOf('/'))
}
