// Passes a blob that is too large for memory through a temporary file. Restic's format lists a
// directory in a single blob, which has over 300 MB for a million entries. The file holds the blob
// as its pack does, compressed and encrypted.

import { statfsSync } from 'node:fs'
import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { formatBytes } from '../../../core/status/wording.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { compressParts, decompressParts } from '../../../net/native/zstd.ts'
import { temporaryBytesMax } from '../files/free-space.ts'
import { scratchDirectory } from '../files/scratch.ts'
import { TemporaryFile } from '../files/temporary-file.ts'
import { type BlobPosition, ignoreDamage } from './blob-index.ts'
import { createIdHash, decryptParts, encryptParts } from './keys.ts'
import type { Lock } from './lock.ts'
import { type BlobType, blobBytesMax, encodeHeader, type IndexedBlob } from './pack-header.ts'
import { fileName } from './repository.ts'

const requestBytes = 2 * 1024 * 1024

/** The file throws `disk-full` instead of using the disk's reserve. */
export function openBlobFile(): TemporaryFile {
  const directory = scratchDirectory()
  const bytesMax = temporaryBytesMax(statfsSync(directory))
  return new TemporaryFile(directory, (totalBytes) => {
    if (totalBytes <= bytesMax) return
    const text = `the list of a large directory needs more than the ${formatBytes(bytesMax)} that are available in ${directory}; free space on that disk`
    throw new CodedError('disk-full', text)
  })
}

/** Fills the file with a pack that holds only this blob. Throws `too-large`. */
export async function buildPack(
  lock: Lock,
  file: TemporaryFile,
  type: BlobType,
  parts: Iterable<Buffer>,
): Promise<{ readonly packId: string; readonly blob: IndexedBlob }> {
  const { key, version } = lock.repository
  const [blobHash, packHash] = [createIdHash(), createIdHash()]
  let plainBytes = 0
  function* measured(): Generator<Buffer> {
    for (const part of parts) {
      plainBytes += part.length
      if (plainBytes > blobBytesMax) throw tooLarge()
      blobHash.update(part)
      yield part
    }
  }
  const isCompressed = version !== 1
  for (const part of encryptParts(key, isCompressed ? compressParts(measured()) : measured())) {
    file.append(part)
    packHash.update(part)
    noteBuffer(part.length)
    await lock.renew()
  }
  const blob = {
    id: blobHash.digest('hex'),
    type,
    offset: 0,
    length: file.length,
    ...defined({ uncompressed_length: isCompressed ? plainBytes : undefined }),
  }
  const header = encodeHeader(key, [blob])
  file.append(header)
  return { packId: packHash.update(header).digest('hex'), blob }
}

/**
 * Downloads a blob into the file, and checks its MAC and then its ID. Returns its contents in parts,
 * or undefined if the blob is damaged.
 */
export async function fetchBlob(
  lock: Lock,
  file: TemporaryFile,
  { id, packId, offset, sizeBytes, plainBytes, isCompressed }: BlobPosition & { id: string },
): Promise<Iterable<Buffer> | undefined> {
  const { store, key } = lock.repository
  for (let at = 0; at < sizeBytes; at += requestBytes) {
    await lock.renew()
    const range = { offset: offset + at, sizeBytes: Math.min(requestBytes, sizeBytes - at) }
    const bytes = await store.read(fileName('data', packId), range).catch(ignoreDamage)
    if (bytes?.length !== range.sizeBytes) return undefined
    file.append(bytes)
    noteBuffer(bytes.length)
  }
  const decrypted = decryptParts(key, file)
  if (decrypted === undefined) return undefined
  const open = (): Iterable<Buffer> => (isCompressed ? decompressParts(decrypted) : decrypted)
  const hash = createIdHash()
  let leftBytes = plainBytes
  try {
    for (const part of open()) {
      leftBytes -= part.length
      if (leftBytes < 0) return undefined
      hash.update(part)
      noteBuffer(part.length)
    }
  } catch (error) {
    if (hasCode(error, 'damaged-data')) return undefined
    throw error
  }
  return leftBytes === 0 && hash.digest('hex') === id ? open() : undefined
}

function tooLarge(): CodedError {
  const text = `the list of a directory has more than the ${blobBytesMax} bytes that restic's format allows; divide the directory into subdirectories`
  return new CodedError('too-large', text)
}
