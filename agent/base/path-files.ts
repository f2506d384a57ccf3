// The operations of path-operations.ts on the files below a user's directory. Each takes that
// directory and a full path, and throws `failed-precondition` if the directory does not exist.

import { appendFile, read } from 'node:fs'
import {
  lstat,
  mkdir,
  open,
  opendir,
  readdir,
  rename,
  stat,
  unlink,
  writeFile,
} from 'node:fs/promises'
import { dirname } from 'node:path'
import { promisify } from 'node:util'
import { CodedError } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { ignoreAbsent } from './async-files.ts'
import type { SharedFile } from './shared-file.ts'

export interface DirectoryEntry {
  readonly name: string
  readonly isDirectory: boolean
  readonly sizeBytes: number
  readonly modifiedMs: number
}

const bufferBytes = 1024 * 1024
/** All contents pass through this buffer. A process runs one operation at a time. */
let buffer: Buffer | undefined

/** Copies a file or a part of it into `target`, and returns the number of bytes. Throws `too-large`. */
export async function readBelow(
  root: string,
  path: string,
  target: SharedFile,
  part: { readonly offset?: number; readonly sizeBytes?: number; readonly bytesMax: number },
): Promise<number> {
  await checkRoot(root)
  const file = await open(path)
  try {
    const { offset = 0, sizeBytes = (await file.stat()).size, bytesMax } = part
    if (sizeBytes > bytesMax) {
      throw new CodedError('too-large', `${path} is larger than the limit of ${bytesMax} bytes`)
    }
    buffer ??= Buffer.allocUnsafeSlow(bufferBytes)
    for (let at = 0; at < sizeBytes; ) {
      const wanted = Math.min(bufferBytes, sizeBytes - at)
      const { bytesRead } = await file.read(buffer, 0, wanted, offset + at)
      if (bytesRead === 0) return at
      await promisify(appendFile)(target.fd, buffer.subarray(0, bytesRead))
      at += bytesRead
    }
    return sizeBytes
  } finally {
    await file.close()
  }
}

/** Writes a file atomically and durably, and creates its parents below the existing directory `base`. */
export async function writeBelow(
  root: string,
  path: string,
  source: SharedFile,
  {
    sizeBytes,
    temporary,
    base,
  }: { readonly sizeBytes: number; readonly temporary: string; readonly base: string },
): Promise<void> {
  await checkRoot(root)
  await checkRoot(base)
  const directory = dirname(path)
  const created = await mkdir(directory, { recursive: true, mode: 0o700 })
  try {
    await writeFile(temporary, readPieces(source, sizeBytes), {
      flag: 'wx',
      mode: 0o600,
      flush: true,
    })
    await rename(temporary, path)
  } catch (error) {
    await unlink(temporary).catch(() => undefined)
    throw error
  }
  const top = created === undefined ? directory : dirname(created)
  for (let at = directory; at.length >= top.length; at = dirname(at)) await syncDirectory(at)
}

async function* readPieces({ fd }: SharedFile, sizeBytes: number): AsyncGenerator<Buffer, void> {
  buffer ??= Buffer.allocUnsafeSlow(bufferBytes)
  for (let at = 0; at < sizeBytes; ) {
    const wanted = Math.min(bufferBytes, sizeBytes - at)
    const { bytesRead: count } = await promisify(read)(fd, buffer, 0, wanted, at)
    if (count === 0) {
      throw new CodedError('internal', `a temporary file has fewer than ${sizeBytes} bytes`)
    }
    yield buffer.subarray(0, count)
    at += count
  }
}

/** Renames a file durably, and creates the parents of its new name. */
export async function moveBelow(root: string, from: string, to: string): Promise<void> {
  await checkRoot(root)
  await lstat(from)
  await mkdir(dirname(to), { recursive: true, mode: 0o700 })
  await rename(from, to)
  for (const path of [to, from]) await syncDirectory(dirname(path))
}

/** Removes a file durably, if it exists. */
export async function removeBelow(root: string, path: string): Promise<void> {
  await checkRoot(root)
  await unlink(path).then(() => syncDirectory(dirname(path)), ignoreAbsent)
}

/** Lists the regular files and subdirectories of a directory. A missing directory is empty. */
export async function listBelow(root: string, path: string): Promise<DirectoryEntry[]> {
  await checkRoot(root)
  const entries: DirectoryEntry[] = []
  for (const name of (await readdir(path).catch(ignoreAbsent)) ?? []) {
    const stats = await lstat(`${path}/${name}`).catch(ignoreAbsent)
    if (!stats?.isFile() && !stats?.isDirectory()) continue
    const { size: sizeBytes, mtimeMs: modifiedMs } = stats
    entries.push({ name, isDirectory: stats.isDirectory(), sizeBytes, modifiedMs })
  }
  return entries
}

/** Reports whether a directory has no entry other than `ignored`. */
export async function isEmptyDirectory(path: string, ignored?: string): Promise<boolean> {
  for await (const { name } of await opendir(path, { bufferSize: 2 })) {
    if (name !== ignored) return false
  }
  return true
}

export async function hasMoreEntries(path: string, countMax: number): Promise<boolean> {
  let count = 0
  for await (const _ of await opendir(path, { bufferSize: 256 })) if (++count > countMax) break
  return count > countMax
}

/** Lists a directory and those below it, or returns undefined if there are more than `countMax`. */
export async function listDirectories(
  root: string,
  countMax: number,
): Promise<string[] | undefined> {
  const paths = [root]
  for (const path of paths) {
    for await (const entry of await opendir(path, { bufferSize: 256 })) {
      if (entry.isDirectory()) paths.push(`${path}/${entry.name}`)
      if (paths.length > countMax) return undefined
    }
  }
  return paths
}

/** Flushes those of the regular files that are on the file system of `directory`. */
export async function syncFilesOn(directory: string, paths: readonly string[]): Promise<void> {
  const { dev } = await stat(directory)
  for (const path of paths) {
    const found = await stat(path).catch(() => undefined)
    if (found?.isFile() !== true || found.dev !== dev) continue
    const file = await open(path, 'r').catch(() => undefined)
    await file?.datasync().finally(() => file.close())
  }
}

async function checkRoot(root: string): Promise<void> {
  if ((await stat(root).catch(() => undefined))?.isDirectory()) return
  const text = `the directory ${root} does not exist`
  throw new CodedError('failed-precondition', text)
}

export async function syncDirectory(path: string): Promise<void> {
  const directory = await open(path)
  try {
    await directory.sync()
  } catch (error) {
    // Some network file systems cannot sync a directory.
    if (!['EINVAL', 'ENOTSUP'].includes(codeOf(error))) throw error
  } finally {
    await directory.close()
  }
}
