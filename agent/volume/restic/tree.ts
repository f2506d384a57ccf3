// Converts between the entries of a directory and a tree, which is a JSON blob that lists them.

import { isUtf8 } from 'node:buffer'
import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { formatTime, parseTime } from '../../../core/base/time.ts'
import type { Xattr } from '../../../net/linux/file-metadata.ts'
import { count, invalid, list, readFields, text } from '../../../net/wire/check.ts'
import { bytesOf, type EntryType, entryTypes, type ScannedEntry } from '../files/tree-entry.ts'
import { base64 } from './keys.ts'
import { parsing, plainBytesMax, readId } from './repository.ts'

export interface TreeNode {
  /** In a tree, the path is only the entry's name. */
  readonly entry: Omit<ScannedEntry, 'stamp'>
  /** The IDs of a file's blobs. */
  readonly content: readonly string[]
  /** The ID of a directory's tree. */
  readonly subtree?: string
}

/** Restic's name for each type, and the type's bits in Go's fs.FileMode. */
const types: Readonly<Record<EntryType, { readonly name: string; readonly bits: number }>> = {
  file: { name: 'file', bits: 0 },
  directory: { name: 'dir', bits: 2 ** 31 },
  symlink: { name: 'symlink', bits: 2 ** 27 },
  block: { name: 'dev', bits: 2 ** 26 },
  character: { name: 'chardev', bits: 2 ** 26 + 2 ** 21 },
  fifo: { name: 'fifo', bits: 2 ** 25 },
  socket: { name: 'socket', bits: 2 ** 24 },
}
/** The setuid, setgid and sticky bits in st_mode and in fs.FileMode. */
const specialBits = [
  [0o4000, 1 << 23],
  [0o2000, 1 << 22],
  [0o1000, 1 << 20],
] as const
const escapes: Readonly<Record<string, number>> = { a: 7, b: 8, t: 9, n: 10, v: 11, f: 12, r: 13 }
const nsPerSecond = 1_000_000_000n
const itemsMax = 1 << 24

const uint32 = count(0, 2 ** 32 - 1)
const shortText = text(16_384)
const readIds = list(readId, itemsMax)
const readXattrs = list((item): Xattr => {
  const { name, value } = readFields(item, 'attribute')
  return [bytesOf(shortText(name, 'name')), base64(value ?? '', 'value')]
}, 4096)

/** The nodes must be sorted by name. Throws `too-large`. */
export function encodeTree(nodes: readonly TreeNode[]): Buffer {
  const parts = nodes.map((node, at) => Buffer.from(`${at === 0 ? '' : ','}${encodeNode(node)}`))
  const tree = Buffer.concat([Buffer.from('{"nodes":['), ...parts, Buffer.from(']}\n')])
  if (tree.length <= plainBytesMax) return tree
  throw new CodedError(
    'too-large',
    `the list of a directory with ${nodes.length} entries has ${tree.length} bytes, but the limit is ${plainBytesMax}; divide the directory into subdirectories`,
  )
}

/** Throws `damaged-data`, also for a name that could lead out of the directory. */
export function parseTree(tree: Buffer): readonly TreeNode[] {
  return parsing('a tree', () => {
    // JSON.parse would round these 64-bit numbers.
    const json = tree.toString().replace(/"(inode|device|device_id)":(\d+)/g, '"$1":"$2"')
    const nodes = list(parseNode, itemsMax)(
      readFields(JSON.parse(json), 'tree')['nodes'] ?? [],
      'nodes',
    )
    if (new Set(nodes.map(({ entry }) => entry.path)).size === nodes.length) return nodes
    throw invalid('nodes', 'has two entries with the same name')
  })
}

function encodeNode({ entry, content, subtree }: TreeNode): string {
  const { type, mode, xattrs } = entry
  const special = specialBits.reduce((sum, [unix, go]) => sum + (mode & unix ? go : 0), 0)
  const target = Buffer.from(entry.target, 'latin1')
  const mtime = formatTimeNs(entry.mtimeNs)
  const json = JSON.stringify({
    name: quote(entry.path),
    type: types[type].name,
    mode: types[type].bits + special + (mode & 0o777),
    mtime,
    atime: mtime,
    ctime: formatTimeNs(entry.ctimeNs),
    uid: entry.uid,
    gid: entry.gid,
    size: entry.size || undefined,
    links: type === 'directory' ? undefined : entry.linkCount,
    linktarget: target.toString() || undefined,
    linktarget_raw: isUtf8(target) ? undefined : target.toString('base64'),
    extended_attributes: xattrs.map(([name, value]) => ({
      name: Buffer.from(name, 'latin1').toString(),
      value: Buffer.from(value).toString('base64'),
    })),
    content: type === 'file' ? content : null,
    subtree,
  })
  // The number of the file system changes at a reboot, so it is stored only for hard links.
  const deviceId = entry.linkId?.split(' ')[0] ?? 0
  return `${json.slice(0, -1)},"inode":${entry.inode},"device_id":${deviceId},"device":${entry.device}}`
}

function parseNode(value: unknown): TreeNode {
  const fields = readFields(value, 'node')
  const textOf = (key: string): string => shortText(fields[key] ?? '', key)
  const path = unquote(textOf('name'))
  if (/^\.{0,2}$|\//.test(path) || path.includes('\0')) throw invalid('name', 'is not a file name')
  const type = entryTypes.find((each) => types[each].name === fields['type'])
  if (type === undefined) throw invalid('type', 'is not a type of file')
  const mode = uint32(fields['mode'] ?? 0, 'mode')
  const inode = BigInt(textOf('inode'))
  const linkCount = uint32(fields['links'] ?? 1, 'links')
  const rawTarget = Buffer.from(textOf('linktarget_raw'), 'base64').toString('latin1')
  const entry = {
    path,
    type,
    mode: specialBits.reduce((sum, [unix, go]) => sum + (mode & go ? unix : 0), mode & 0o777),
    uid: uint32(fields['uid'] ?? 0, 'uid'),
    gid: uint32(fields['gid'] ?? 0, 'gid'),
    mtimeNs: parseTimeNs(textOf('mtime')),
    ctimeNs: parseTimeNs(textOf('ctime')),
    size: type === 'file' ? count()(fields['size'] ?? 0, 'size') : 0,
    target: rawTarget || bytesOf(textOf('linktarget')),
    device: BigInt(textOf('device')),
    xattrs: readXattrs(fields['extended_attributes'] ?? [], 'extended_attributes'),
    inode,
    linkCount,
    linkId: type !== 'directory' && linkCount > 1 ? `${textOf('device_id')} ${inode}` : undefined,
  }
  const content = type === 'file' ? readIds(fields['content'] ?? [], 'content') : []
  const subtree = type === 'directory' ? readId(fields['subtree'], 'subtree') : undefined
  return { entry, content, ...defined({ subtree }) }
}

/** Restic stores a name as the inside of a Go string literal. */
function quote(name: string): string {
  return name.replace(
    /[^ -~]|["\\]/g,
    (byte) => `\\x${Buffer.from(byte, 'latin1').toString('hex')}`,
  )
}

function unquote(name: string): string {
  return bytesOf(name).replace(/\\(x\w{2}|u\w{4}|U\w{8}|.)/g, (_, code: string) => {
    if (code.length === 1) return String.fromCharCode(escapes[code] ?? code.charCodeAt(0))
    const character = String.fromCodePoint(Number(`0x${code.slice(1)}`))
    return code.startsWith('x') ? character : bytesOf(character)
  })
}

function formatTimeNs(ns: bigint): string {
  const fraction = ((ns % nsPerSecond) + nsPerSecond) % nsPerSecond
  const seconds = formatTime(Number((ns - fraction) / 1_000_000n)).slice(0, 19)
  return `${seconds}.${String(fraction).padStart(9, '0')}Z`
}

/** A missing or invalid time becomes 1970, because a time must not make a backup unusable. */
function parseTimeNs(time: string): bigint {
  const belowMs = /\.\d{3}(\d{1,6})/.exec(time)?.[1] ?? ''
  return BigInt(parseTime(time) ?? 0) * 1_000_000n + BigInt(belowMs.padEnd(6, '0'))
}
