// The program of the child processes of path-process.ts, and the table of their operations.

import type { StatsFs } from 'node:fs'
import { mkdir, realpath, rmdir, stat, statfs } from 'node:fs/promises'
import { CodedError, type ErrorCode, reasonOf } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { terminateAfter } from '../../net/linux/alarm.ts'
import { statIfAny } from './async-files.ts'
import { readConfined } from './confined-path.ts'
import { placeOfPath } from './data-place.ts'
import { isLocalData } from './local-data.ts'
import { containsFile, observeDirectory } from './observe-directory.ts'
import {
  hasMoreEntries,
  isEmptyDirectory,
  listBelow,
  listDirectories,
  moveBelow,
  readBelow,
  removeBelow,
  syncDirectory,
  syncFilesOn,
  writeBelow,
} from './path-files.ts'
import {
  clearIncoming,
  copyLabel,
  copyMetadata,
  createIfAbsent,
  emptyDirectory,
  moveIfAbsent,
  renameAll,
} from './path-moves.ts'
import { withSharedFile } from './shared-file.ts'

/** The socket on which shared files arrive. */
const socketFd = 4

/**
 * The first argument of an operation is the path that the user supplied. The other arguments and
 * the result must survive `structuredClone`. One argument may be a `SharedFile`. An operation may block.
 */
const operations = {
  listBelow,
  moveBelow,
  readBelow,
  removeBelow,
  writeBelow,
  observeDirectory,
  placeOfPath,
  readConfined,
  isEmptyDirectory,
  hasMoreEntries,
  isLocalData,
  containsFile,
  listDirectories,
  syncDirectory,
  syncFilesOn,
  renameAll,
  clearIncoming,
  moveIfAbsent,
  createIfAbsent,
  emptyDirectory,
  copyMetadata,
  copyLabel,
  rmdir: (path: string): Promise<void> => rmdir(path),
  statfs: async (
    path: string,
  ): Promise<Pick<StatsFs, 'bavail' | 'blocks' | 'bsize' | 'files' | 'ffree'>> => {
    const { bavail, blocks, bsize, files, ffree } = await statfs(path)
    return { bavail, blocks, bsize, files, ffree }
  },
  describe: async (
    path: string,
  ): Promise<{ dev: number; isFile: boolean; isDirectory: boolean } | undefined> => {
    const found = await statIfAny(path)
    return found && { dev: found.dev, isFile: found.isFile(), isDirectory: found.isDirectory() }
  },
  realpath: (path: string): Promise<string> => realpath(path),
  isDirectory: async (path: string): Promise<boolean> => (await stat(path)).isDirectory(),
  makeDirectory: async (path: string): Promise<void> =>
    void (await mkdir(path, { recursive: true })),
}

export type PathOperations = typeof operations

export interface PathRequest {
  readonly name: keyof PathOperations
  readonly args: readonly [path: string, ...rest: unknown[]]
  readonly timeoutMs: number
}

export type PathReply =
  | { readonly type: 'result'; readonly value: unknown }
  | { readonly type: 'coded-error'; readonly code: ErrorCode; readonly message: string }
  | { readonly type: 'system-error'; readonly code: string; readonly message: string }

/** Answers the parent's requests until the parent exits or kills this process. */
export function servePathOperations(): Promise<never> {
  // A normal exit would wait for blocked threads.
  process.on('disconnect', () => process.kill(process.pid, 'SIGKILL'))
  process.on('message', async (request: PathRequest) => {
    // The alarm ends a process that is still blocked after its parent has exited.
    terminateAfter(Math.ceil(request.timeoutMs / 1000) + 60)
    process.send?.('started')
    const reply = await answer(request)
    // Zero cancels the alarm, which would end an idle process while its parent is stalled.
    terminateAfter(0)
    process.send?.(reply)
  })
  return new Promise(() => undefined)
}

async function answer({ name, args }: PathRequest): Promise<PathReply> {
  try {
    const value = await withSharedFile(socketFd, args, (opened) =>
      Reflect.apply(operations[name], undefined, opened),
    )
    return { type: 'result', value }
  } catch (error) {
    const message = reasonOf(error)
    if (error instanceof CodedError) return { type: 'coded-error', code: error.code, message }
    return { type: 'system-error', code: codeOf(error), message }
  }
}
