// Holds the contents of another node's write until they are complete. Writing them directly to the
// backup directory would let a slow link block that directory for all other nodes.

import { type FileHandle, mkdir, open, statfs, unlink } from 'node:fs/promises'
import { CodedError } from '../../../core/base/error.ts'
import { createSha256 } from '../../../net/secure/crypto.ts'
import { spaceOf } from '../files/free-space.ts'
import { appendInMemory, withMemoryFile } from './file-contents.ts'
import { temporaryNameOf } from './store-files.ts'
import type { StreamReader } from './stream-reader.ts'

export interface ReceivedFile {
  readonly fd: number
  readonly length: number
  /** The SHA-256 digest of the contents, in hexadecimal. */
  readonly digest: string
}

interface Options {
  readonly length: number
  readonly spoolDirectory: string
}

/** Only a pack that lists a huge directory is larger. Ordinary packs must not wear out an SD card. */
const memoryBytesMax = 20 * 1024 * 1024
/** The limit for all files in memory. A fleet's boxes usually have the same schedule. */
const totalBytesMax = 64 * 1024 * 1024
const held = { memory: 0, disk: 0 }

/** Runs `work` with a temporary file that has the next `length` bytes. Throws `disk-full`. */
export async function withReceivedFile(
  reader: StreamReader,
  options: Options,
  work: (file: ReceivedFile) => Promise<void>,
): Promise<void> {
  const { length } = options
  const hash = createSha256()
  const receive = async (fd: number, append: (piece: Uint8Array) => Promise<void> | void) => {
    await reader.forward(length, (piece) => {
      hash.update(piece)
      return append(piece)
    })
    await work({ fd, length, digest: hash.digest().toHex() })
  }
  const place = length <= Math.min(memoryBytesMax, totalBytesMax - held.memory) ? 'memory' : 'disk'
  held[place] += length
  try {
    await (place === 'memory'
      ? withMemoryFile((fd) => receive(fd, (piece) => appendInMemory(fd, piece)))
      : withSpoolFile(options, (file) => receive(file.fd, (piece) => file.appendFile(piece))))
  } finally {
    held[place] -= length
  }
}

async function withSpoolFile(
  { spoolDirectory }: Options,
  work: (file: FileHandle) => Promise<void>,
): Promise<void> {
  await mkdir(spoolDirectory, { recursive: true, mode: 0o700 })
  const { freeBytes, reserveBytes } = spaceOf(await statfs(spoolDirectory))
  if (held.disk + reserveBytes > freeBytes) {
    const text = `the node that serves the backup target needs ${held.disk + reserveBytes} free bytes in ${spoolDirectory} to receive files, but has ${freeBytes}; free space on that disk`
    throw new CodedError('disk-full', text)
  }
  const path = temporaryNameOf(`${spoolDirectory}/pack`)
  const file = await open(path, 'wx+', 0o600)
  try {
    await unlink(path)
    await work(file)
  } finally {
    await file.close()
  }
}
