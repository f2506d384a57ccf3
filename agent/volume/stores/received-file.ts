// Holds the contents of another node's write until they are complete. Writing them directly to the
// backup directory would let a slow link block that directory for all other nodes.

import { mkdir, open, statfs, unlink } from 'node:fs/promises'
import { CodedError } from '../../../core/base/error.ts'
import { spaceOf } from '../files/free-space.ts'
import { appendInMemory, withMemoryFile } from './file-contents.ts'
import { temporaryNameOf } from './store-files.ts'
import type { StreamReader } from './stream-reader.ts'

/** Only a pack that lists a huge directory is larger. Ordinary packs must not wear out an SD card. */
const memoryBytesMax = 20 * 1024 * 1024

/** Runs `work` with a temporary file that has the next `length` bytes. Throws `disk-full`. */
export async function withReceivedFile(
  reader: StreamReader,
  { length, spoolDirectory }: { readonly length: number; readonly spoolDirectory: string },
  work: (fd: number) => Promise<void>,
): Promise<void> {
  if (length <= memoryBytesMax) {
    return await withMemoryFile(async (fd) => {
      await reader.forward(length, (piece) => appendInMemory(fd, piece))
      await work(fd)
    })
  }
  await mkdir(spoolDirectory, { recursive: true, mode: 0o700 })
  const { freeBytes, reserveBytes } = spaceOf(await statfs(spoolDirectory))
  if (length + reserveBytes > freeBytes) {
    const text = `the node with the backup directory needs ${length + reserveBytes} free bytes in ${spoolDirectory} to receive a large file, but has ${freeBytes}; free space on that disk`
    throw new CodedError('disk-full', text)
  }
  const path = temporaryNameOf(`${spoolDirectory}/pack`)
  const file = await open(path, 'wx+', 0o600)
  try {
    await unlink(path)
    await reader.forward(length, (piece) => file.appendFile(piece))
    await work(file.fd)
  } finally {
    await file.close()
  }
}
