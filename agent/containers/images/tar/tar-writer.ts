// Writes tar headers in the ustar format, with the GNU extension for long names, and pax records for
// extended attributes.

import { splitDeviceNumber } from '../../../../core/base/device-number.ts'
import type { Xattr } from '../../../../net/linux/file-metadata.ts'
import { paddingOf, type TarType, xattrPrefix } from './tar-reader.ts'

export interface TarHead {
  readonly type: TarType
  /** Each character represents one byte (latin1), as in tar-reader.ts. */
  readonly path: string
  readonly size?: number
  readonly mode?: number
  readonly uid?: number
  readonly gid?: number
  /** The modification time in seconds since 1970. */
  readonly mtime?: number
  readonly target?: string
  /** The number of a device (st_rdev). */
  readonly device?: bigint
  readonly xattrs?: readonly Xattr[]
}

const blockBytes = 512
const nameBytes = 100
const letters: Readonly<Record<TarType, string>> = {
  file: '0',
  'hard-link': '1',
  symlink: '2',
  character: '3',
  block: '4',
  directory: '5',
  fifo: '6',
}

/** Two empty blocks end an archive. */
export const tarEnd = Buffer.alloc(2 * blockBytes)

/** Returns the header of a member. The caller writes the content and padding after it. */
export function tarHeader(head: TarHead): Buffer {
  const { path, target = '' } = head
  return Buffer.concat([
    ...extension('x', Buffer.concat((head.xattrs ?? []).map(paxRecord))),
    ...longName('L', path),
    ...longName('K', target),
    headerBlock(letters[head.type], head),
  ])
}

/** Returns a complete archive member for a file that is in memory. */
export function tarFile(path: string, content: Uint8Array): Buffer {
  const header = tarHeader({ type: 'file', path, size: content.length })
  return Buffer.concat([header, content, Buffer.alloc(paddingOf(content.length))])
}

function longName(typeFlag: string, name: string): readonly Buffer[] {
  return name.length <= nameBytes ? [] : extension(typeFlag, Buffer.from(`${name}\0`, 'latin1'))
}

/** Returns the member that extends the next header, or nothing if it would be empty. */
function extension(typeFlag: string, bytes: Buffer): readonly Buffer[] {
  if (bytes.length === 0) return []
  const header = headerBlock(typeFlag, { path: '././@LongLink', size: bytes.length })
  return [header, bytes, Buffer.alloc(paddingOf(bytes.length))]
}

/** Returns "LENGTH KEY=VALUE\n", where LENGTH counts its own digits too. */
function paxRecord([name, value]: Xattr): Buffer {
  const rest = ` ${xattrPrefix}${name}=${Buffer.from(value).toString('latin1')}\n`
  const digits = String(rest.length + String(rest.length).length).length
  return Buffer.from(`${rest.length + digits}${rest}`, 'latin1')
}

function headerBlock(typeFlag: string, head: Omit<TarHead, 'type'>): Buffer {
  const { path, size = 0, mode = 0o644, uid = 0, gid = 0, mtime = 0, target = '' } = head
  const block = Buffer.alloc(blockBytes)
  block.write(path.slice(0, nameBytes), 0, 'latin1')
  writeNumber(block, mode, { at: 100, length: 8 })
  writeNumber(block, uid, { at: 108, length: 8 })
  writeNumber(block, gid, { at: 116, length: 8 })
  writeNumber(block, size, { at: 124, length: 12 })
  writeNumber(block, Math.max(0, Math.floor(mtime)), { at: 136, length: 12 })
  block.fill(' ', 148, 156)
  block.write(typeFlag, 156, 'latin1')
  block.write(target.slice(0, nameBytes), 157, 'latin1')
  block.write('ustar\x0000', 257, 'latin1')
  if (typeFlag === letters.character || typeFlag === letters.block) {
    const { major, minor } = splitDeviceNumber(Number(head.device ?? 0n))
    writeNumber(block, major, { at: 329, length: 8 })
    writeNumber(block, minor, { at: 337, length: 8 })
  }
  let sum = 0
  for (const byte of block) sum += byte
  block.write(`${sum.toString(8).padStart(6, '0')}\0 `, 148, 'latin1')
  return block
}

/**
 * Writes a number in octal. If the octal digits do not fit into the field, the number is written in
 * base 256 with the first bit set.
 */
function writeNumber(
  block: Buffer,
  value: number,
  { at, length }: { readonly at: number; readonly length: number },
): void {
  if (value < 8 ** (length - 1)) {
    block.write(`${value.toString(8).padStart(length - 1, '0')}\0`, at, 'latin1')
    return
  }
  block.writeUIntBE(value, at + length - 6, 6)
  block[at] = 0x80
}
