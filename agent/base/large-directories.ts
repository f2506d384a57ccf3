// Lists and removes directories that a container has filled, in a fixed amount of memory. `readdir`
// holds all names, and a recursive `rm` queues every entry in the thread pool, which Raft needs.

import { lstat, opendir, rmdir, unlink } from 'node:fs/promises'
import { ignoreAbsent } from './async-files.ts'

const batchEntries = 256
/** On a busy machine, a trip through the thread pool takes far longer than one removal. */
const unlinksMax = 32

export interface DirectoryEntry {
  /** Names are bytes, because they need not be valid UTF-8. */
  readonly name: Buffer
  readonly path: Buffer
  readonly isDirectory: boolean
}

export async function* listDirectory(directory: string | Buffer): AsyncGenerator<DirectoryEntry> {
  // Node accepts this encoding, but its type declarations omit it.
  const options = { encoding: 'buffer' as BufferEncoding, bufferSize: batchEntries }
  for await (const entry of await opendir(directory, options)) {
    const name = Buffer.from(entry.name)
    yield { name, path: pathIn(directory, name), isDirectory: entry.isDirectory() }
  }
}

/**
 * Yields entries that the caller moves or removes. Some file systems skip entries while others
 * disappear, so a directory is listed again unless it fitted into one batch.
 */
export async function* drainDirectory(directory: string | Buffer): AsyncGenerator<DirectoryEntry> {
  for (let count = batchEntries; count >= batchEntries; ) {
    count = 0
    for await (const entry of listDirectory(directory)) {
      count++
      yield entry
    }
  }
}

/** Removes a path with everything below it, if it exists. Symbolic links are not followed. */
export async function removeAll(path: string): Promise<void> {
  const stats = await lstat(path).catch(ignoreAbsent)
  if (stats !== undefined) await remove(path, stats.isDirectory()).catch(ignoreAbsent)
}

export async function removeContents(directory: string | Buffer): Promise<void> {
  const files: Buffer[] = []
  const unlinkAll = (): Promise<unknown> =>
    Promise.all(files.splice(0).map((path) => unlink(path).catch(ignoreAbsent)))
  for await (const { path, isDirectory } of drainDirectory(directory)) {
    if (isDirectory) await remove(path, true).catch(ignoreAbsent)
    else if (files.push(path) === unlinksMax) await unlinkAll()
  }
  await unlinkAll()
}

export function pathIn(directory: string | Buffer, name: Buffer): Buffer {
  return Buffer.concat([Buffer.from(directory), Buffer.from('/'), name])
}

async function remove(path: string | Buffer, isDirectory: boolean): Promise<void> {
  if (!isDirectory) return await unlink(path)
  await removeContents(path)
  await rmdir(path)
}
