// Stores a repository in a directory of this machine. The target's own directory is never created,
// so a backup fails instead of filling the root file system while a backup disk is not mounted.

import { lstat, mkdir, readdir, stat, unlink } from 'node:fs/promises'
import { CodedError, type ErrorCode, shortReasonOf } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { isAbsent, realDisk } from '../../storage/disk.ts'
import { parentOf } from '../../storage/files.ts'
import type { ByteRange, Store } from '../contracts.ts'
import {
  depthMax,
  fileBytesMax,
  filesMax,
  type ListedFile,
  pathBelow,
  temporaryNameOf,
  tooLargeFile,
  tooManyFiles,
  withoutTemporaryFiles,
} from './store-files.ts'

const errorCodes: Readonly<Record<string, ErrorCode>> = {
  ENOENT: 'not-found',
  ENOSPC: 'disk-full',
  EDQUOT: 'disk-full',
  EACCES: 'permission-denied',
  EPERM: 'permission-denied',
  EROFS: 'permission-denied',
}

export function openDirectoryStore(root: string, repository: string): Store {
  const run = async <T>(verb: string, name: string, work: (path: string) => Promise<T>) => {
    const path = pathBelow(root, repository, name)
    if (!(await stat(root).catch(() => undefined))?.isDirectory()) {
      const text = `the backup directory ${root} does not exist: mount its disk, or create the directory`
      throw new CodedError('failed-precondition', text)
    }
    return await work(path).catch((cause: unknown) => {
      if (cause instanceof CodedError) throw cause
      const code = errorCodes[codeOf(cause)] ?? 'unavailable'
      throw new CodedError(code, `cannot ${verb} ${path}: ${shortReasonOf(cause)}`, { cause })
    })
  }
  const remove: Store['remove'] = (name) => run('remove', name, removeFile)
  return {
    read: (name, range) => run('read', name, (path) => readFile(path, range)),
    write: (name, bytes) => run('write', name, (path) => storeFile(path, bytes)),
    list: async (name) =>
      withoutTemporaryFiles(await run('list', name, (path) => listFiles(path, name, [])), remove),
    remove,
    close: async () => undefined,
  }
}

async function readFile(path: string, range: ByteRange | undefined): Promise<Uint8Array> {
  const file = await realDisk.open(path, 'read')
  try {
    const { offset, sizeBytes } = range ?? { offset: 0, sizeBytes: await file.sizeBytes() }
    if (sizeBytes > fileBytesMax) throw tooLargeFile(path)
    return await file.read(offset, sizeBytes)
  } finally {
    await file.close()
  }
}

async function storeFile(path: string, bytes: Uint8Array): Promise<void> {
  const directory = parentOf(path)
  const created = await mkdir(directory, { recursive: true, mode: 0o700 })
  const temporary = temporaryNameOf(path)
  try {
    const file = await realDisk.open(temporary, 'create')
    await file.write(0, bytes).then(file.sync).finally(file.close)
    await realDisk.rename(temporary, path)
  } catch (error) {
    await realDisk.remove(temporary).catch(() => undefined)
    throw error
  }
  const top = created === undefined ? directory : parentOf(created)
  for (let at = directory; at.length >= top.length; at = parentOf(at)) await syncDirectory(at)
}

async function removeFile(path: string): Promise<void> {
  try {
    await unlink(path)
    // Pruning relies on the order of removals, which must therefore survive a power failure.
    await syncDirectory(parentOf(path))
  } catch (error) {
    if (!isAbsent(error)) throw error
  }
}

/** Some network file systems cannot sync a directory. */
async function syncDirectory(path: string): Promise<void> {
  await realDisk.syncDirectory(path).catch((error: unknown) => {
    if (!['EINVAL', 'ENOTSUP'].includes(codeOf(error))) throw error
  })
}

async function listFiles(path: string, prefix: string, files: ListedFile[]): Promise<ListedFile[]> {
  const ignoreAbsent = (error: unknown): undefined => {
    if (!isAbsent(error)) throw error
  }
  for (const entry of (await readdir(path).catch(ignoreAbsent)) ?? []) {
    const name = pathBelow(prefix, entry)
    const stats = await lstat(`${path}/${entry}`).catch(ignoreAbsent)
    if (stats?.isFile()) files.push({ name, sizeBytes: stats.size, modifiedMs: stats.mtimeMs })
    if (files.length > filesMax) throw tooManyFiles(path)
    if (stats?.isDirectory() && name.split('/').length < depthMax) {
      await listFiles(`${path}/${entry}`, name, files)
    }
  }
  return files
}
