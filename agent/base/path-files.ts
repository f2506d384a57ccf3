// The operations of path-operations.ts on the files below a user's directory. Each takes that
// directory and a full path, and throws `failed-precondition` if the directory does not exist.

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
import { CodedError } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { noteBuffer } from '../../net/native/gc-pressure.ts'
import { ignoreAbsent } from './async-files.ts'

export interface DirectoryEntry {
  readonly name: string
  readonly isDirectory: boolean
  readonly sizeBytes: number
  readonly modifiedMs: number
}

/** Reads a file or a part of it. Throws `too-large`. */
export async function readBelow(
  root: string,
  path: string,
  part: { readonly offset?: number; readonly sizeBytes?: number; readonly bytesMax: number },
): Promise<Uint8Array> {
  await checkRoot(root)
  const file = await open(path)
  try {
    const { offset = 0, sizeBytes = (await file.stat()).size, bytesMax } = part
    if (sizeBytes > bytesMax) {
      throw new CodedError('too-large', `${path} is larger than the limit of ${bytesMax} bytes`)
    }
    noteBuffer(3 * sizeBytes)
    const bytes = new Uint8Array(sizeBytes)
    for (let filled = 0; filled < sizeBytes; ) {
      const { bytesRead } = await file.read(bytes, filled, sizeBytes - filled, offset + filled)
      if (bytesRead === 0) return bytes.subarray(0, filled)
      filled += bytesRead
    }
    return bytes
  } finally {
    await file.close()
  }
}

/** Writes a file atomically and durably, and creates its parents below the existing directory `base`. */
export async function writeBelow(
  root: string,
  path: string,
  bytes: Uint8Array,
  { temporary, base }: { readonly temporary: string; readonly base: string },
): Promise<void> {
  await checkRoot(root)
  await checkRoot(base)
  noteBuffer(3 * bytes.length)
  const directory = dirname(path)
  const created = await mkdir(directory, { recursive: true, mode: 0o700 })
  try {
    await writeFile(temporary, bytes, { flag: 'wx', mode: 0o600, flush: true })
    await rename(temporary, path)
  } catch (error) {
    await unlink(temporary).catch(() => undefined)
    throw error
  }
  const top = created === undefined ? directory : dirname(created)
  for (let at = directory; at.length >= top.length; at = dirname(at)) await syncDirectory(at)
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
