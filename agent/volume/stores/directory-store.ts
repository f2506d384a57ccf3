// Stores a repository in a directory of this machine. The target's own directory is never created.
// It may be a network mount that hangs, so only child processes access it.

import { CodedError, type ErrorCode, hasCode, shortReasonOf } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { accessPath } from '../../base/path-process.ts'
import { shareFile } from '../../base/shared-file.ts'
import type { ByteRange, DirectStore, Store } from '../contracts.ts'
import { appendInMemory, readThroughFile, withMemoryFile } from './file-contents.ts'
import {
  depthMax,
  fileBytesMax,
  filesMax,
  type ListedFile,
  pathBelow,
  temporaryNameOf,
  tooManyFiles,
  withoutTemporaryFiles,
} from './store-files.ts'

export interface DirectoryStore extends DirectStore {
  /** Like `read`, but fills an empty file, and returns the number of bytes. */
  readonly readInto: (fd: number, name: string, range?: ByteRange) => Promise<number>
}

const errorCodes: Readonly<Record<string, ErrorCode>> = {
  ENOENT: 'not-found',
  ENOSPC: 'disk-full',
  EDQUOT: 'disk-full',
  EACCES: 'permission-denied',
  EPERM: 'permission-denied',
  EROFS: 'permission-denied',
}

/** The errors with which a file system reports a bad sector or a wrong checksum. */
const damageCodes = ['EIO', 'EBADMSG']

export function openDirectoryStore(root: string, repository: string): DirectoryStore {
  /** After a timeout, the job's cleanup must not wait for the same directory again. */
  let timeout: CodedError | undefined
  /** A repository that a job has used is not created again, because its disk may have been unmounted. */
  let base = root
  const run = async <T>(verb: string, name: string, work: (path: string) => Promise<T>) => {
    if (timeout !== undefined) throw timeout
    const path = pathBelow(root, repository, name)
    const result = await work(path).catch((cause: unknown) => {
      if (hasCode(cause, 'timeout')) timeout = cause
      if (hasCode(cause, 'failed-precondition')) {
        const text = `the backup directory ${base} does not exist: mount its disk, or create the directory`
        throw new CodedError('failed-precondition', text)
      }
      if (cause instanceof CodedError) throw cause
      const isDamaged = verb === 'read' && damageCodes.includes(codeOf(cause))
      const code = isDamaged ? 'damaged-data' : (errorCodes[codeOf(cause)] ?? 'unavailable')
      throw new CodedError(code, `cannot ${verb} ${path}: ${shortReasonOf(cause)}`, { cause })
    })
    if (verb === 'read' && repository !== '') base = pathBelow(root, repository)
    return result
  }
  const remove: Store['remove'] = (name) =>
    run('remove', name, (path) => accessPath('removeBelow', [root, path], deadlineFor(0)))
  const list = async (prefix: string, files: ListedFile[]): Promise<ListedFile[]> => {
    const entries = await run('list', prefix, (path) =>
      accessPath('listBelow', [root, path], deadlineFor(0)),
    )
    for (const entry of entries) {
      const name = pathBelow(prefix, entry.name)
      if (!entry.isDirectory) files.push({ ...entry, name })
      else if (name.split('/').length < depthMax) await list(name, files)
      if (files.length > filesMax) throw tooManyFiles(pathBelow(root, repository))
    }
    return files
  }
  const readInto: DirectoryStore['readInto'] = (fd, name, range) =>
    run('read', name, (path) => {
      const part = { ...range, bytesMax: fileBytesMax }
      const deadline = deadlineFor(range?.sizeBytes ?? 0)
      return accessPath('readBelow', [root, path, shareFile(fd), part], deadline)
    })
  const writeFrom = (fd: number, name: string, sizeBytes: number): Promise<void> =>
    run('write', name, (path) => {
      const options = { sizeBytes, temporary: temporaryNameOf(path), base }
      return accessPath('writeBelow', [root, path, shareFile(fd), options], deadlineFor(sizeBytes))
    })
  return {
    readInto,
    read: (name, range) => readThroughFile((fd) => readInto(fd, name, range)),
    write: (name, contents) => {
      if ('fd' in contents) return writeFrom(contents.fd, name, contents.length)
      return withMemoryFile((fd) => {
        appendInMemory(fd, contents)
        return writeFrom(fd, name, contents.length)
      })
    },
    list: async (name) => withoutTemporaryFiles(await list(name, []), remove),
    remove,
    move: (from, to) =>
      run('move', from, (path) =>
        accessPath('moveBelow', [root, path, pathBelow(root, repository, to)], deadlineFor(0)),
      ),
    close: async () => undefined,
  }
}

/** Both deadlines are below `silenceMsMax`, so that a job on another node learns the reason. */
function deadlineFor(sizeBytes: number): { readonly timeoutMs: number } {
  return { timeoutMs: sizeBytes < 1024 * 1024 ? 60_000 : 240_000 }
}
