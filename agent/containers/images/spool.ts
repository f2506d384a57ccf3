// What comes in a stream and must be read at will (an archive, whose table of contents is its last
// file) is first put on the disk.

import { closeSync, createWriteStream, mkdtempSync, openSync, rmSync, writeSync } from 'node:fs'
import { stat, statfs } from 'node:fs/promises'
import { dirname } from 'node:path'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { CodedError } from '../../../core/base/error.ts'
import { TarReader } from './tar/tar-reader.ts'
import type { FileRange } from './unpack.ts'
import { headBytes, unpackerFor, unpackFailure } from './unpacked.ts'

const lookBytes = 32 * 1024 * 1024
/** What an archive must leave of the disk: the cluster's own log may be there. */
const freeBytesMost = 512 * 1024 * 1024
const freeShareMin = 0.05
/** What helps against a full disk. */
export const makeRoom = 'make room, with agent image prune --all for example'

/**
 * Writes the stream into a new file; with `isPlain` unpacked, if it is compressed. Throws disk-full,
 * damaged-data for a compressed stream that breaks off, or what the source throws.
 */
export async function spool(
  source: AsyncIterable<Uint8Array>,
  path: string,
  { isPlain, signal }: { readonly isPlain: boolean; readonly signal: AbortSignal },
): Promise<FileRange> {
  const bytes = source[Symbol.asyncIterator]()
  const head = await takeHead(bytes)
  const all = prepended(head, bytes)
  const unpacker = isPlain ? await unpackerFor(head) : undefined
  try {
    const file = createWriteStream(path, { flags: 'wx', mode: 0o600 })
    const bounded = (stream: AsyncIterable<Uint8Array>) => withRoom(stream, dirname(path))
    await (unpacker === undefined
      ? pipeline(Readable.from(all), bounded, file, { signal })
      : pipeline(Readable.from(all), unpacker, bounded, file, { signal }))
  } catch (error) {
    if (signal.aborted) throw signal.reason
    throw unpackFailure(error)
  }
  return { path, offset: 0, size: (await stat(path)).size }
}

/** Enough of the stream to know how it is compressed: pipes may give a byte at a time. */
async function takeHead(bytes: AsyncIterator<Uint8Array>): Promise<Uint8Array> {
  let head: Uint8Array = new Uint8Array(0)
  while (head.length < headBytes) {
    const next = await bytes.next()
    if (next.done === true) break
    head = head.length === 0 ? next.value : Buffer.concat([head, next.value])
  }
  return head
}

async function* prepended(
  head: Uint8Array,
  rest: AsyncIterator<Uint8Array>,
): AsyncGenerator<Uint8Array> {
  yield head
  try {
    for (let next = await rest.next(); next.done !== true; next = await rest.next())
      yield next.value
  } finally {
    await rest.return?.()
  }
}

/** The stream, for as long as the disk has room for more than this. */
export async function* withRoom(
  source: AsyncIterable<Uint8Array>,
  directory: string,
): AsyncGenerator<Uint8Array> {
  let lookInBytes = 0
  for await (const bytes of source) {
    lookInBytes -= bytes.length
    if (lookInBytes < 0) {
      lookInBytes = Math.min(lookBytes, await checkRoom(directory, bytes.length))
    }
    yield bytes
  }
}

/** How many bytes images may take beside those about to come. Throws disk-full if not even these. */
export async function checkRoom(directory: string, comingBytes: number): Promise<number> {
  const { bavail, blocks, bsize } = await statfs(directory)
  const free = bavail * bsize
  const least = Math.min(freeBytesMost, Math.floor(blocks * bsize * freeShareMin))
  const spare = free - comingBytes - least
  if (spare >= 0) return spare
  throw noRoom(directory, free, least)
}

export function noRoom(directory: string, freeBytes: number, leastBytes: number): CodedError {
  const text = `no room on the disk of ${directory}: ${freeBytes} bytes free, ${leastBytes} have to remain beside the image`
  return new CodedError('disk-full', `${text}: ${makeRoom}`)
}

/**
 * Puts an archive into a file without a name, for a program that people may end at any moment. Files of it that are not
 * needed take no room: zeros stand in their place. Throws what the source throws, not-supported and damaged-data.
 */
export async function spoolUnnamed(
  source: AsyncIterable<Uint8Array>,
  directory: string,
  isNeeded: (name: string) => boolean,
): Promise<{ readonly archive: FileRange; readonly close: () => void }> {
  const bytes = source[Symbol.asyncIterator]()
  const head = await takeHead(bytes)
  const path = `${mkdtempSync(`${directory}/skep-`)}/archive`
  const fd = openSync(path, 'wx+', 0o600)
  rmSync(dirname(path), { recursive: true })
  let [at, isKept] = [0, true]
  const write = (part: Uint8Array): void => {
    for (let done = 0; done < part.length; ) done += writeSync(fd, part, done, undefined, at + done)
    at += part.length
  }
  const reader = new TarReader({
    entry: ({ path: name }) => {
      isKept = isNeeded(name)
    },
    content: (part) => {
      if (isKept) write(part)
      else at += part.length
    },
    rest: write,
  })
  try {
    const unpacker = await unpackerFor(head)
    const all = Readable.from(prepended(head, bytes))
    all.on('error', (error) => unpacker?.destroy(error))
    for await (const part of unpacker === undefined ? all : all.pipe(unpacker)) reader.push(part)
    reader.finish()
  } catch (error) {
    closeSync(fd)
    throw unpackFailure(error)
  }
  return {
    archive: { path: `/proc/self/fd/${fd}`, offset: 0, size: at },
    close: () => closeSync(fd),
  }
}
