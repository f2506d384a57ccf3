// Creates the directories that are given in the daemon's command-line flags, and any missing parent
// directories. The daemon fails early if a directory is unusable.
//
// mkdir's `recursive` option is not used. With that option, Node retries forever if the kernel
// returns ENOENT although the parent exists. The kernel behaves that way in /proc.

import { constants } from 'node:fs'
import { dirname } from 'node:path'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { accessSync, mkdirSync, statSync } from './startup-files.ts'

/** A directory and the flag that names it. */
export interface NamedDirectory {
  readonly path: string
  readonly flag: string
  /** The mode of newly created directories. */
  readonly mode: number
  /** True if the directory is useful even on a read-only file system. */
  readonly mayBeReadOnly?: boolean
}

/**
 * Creates the directory if it is missing. If the directory cannot be created or written, throws
 * `invalid-argument` with the name of the flag.
 */
export function makeDirectory(directory: NamedDirectory): void {
  const missing: string[] = []
  for (let path = directory.path; !isDirectory(path, directory); path = dirname(path))
    missing.unshift(path)
  for (const path of missing) makeOne(path, directory)
  try {
    accessSync(directory.path, constants.R_OK | constants.W_OK | constants.X_OK)
  } catch (error) {
    // A disk that has turned read-only still has the state of the running containers.
    if (codeOf(error) === 'EROFS' && directory.mayBeReadOnly === true) return
    throw refused(directory.path, directory, error)
  }
}

function isDirectory(path: string, directory: NamedDirectory): boolean {
  try {
    const stat = statSync(path, { throwIfNoEntry: false })
    if (stat === undefined) return false
    if (stat.isDirectory()) return true
  } catch (error) {
    throw refused(path, directory, error)
  }
  throw refused(path, directory, 'not a directory')
}

function makeOne(path: string, directory: NamedDirectory): void {
  try {
    mkdirSync(path, { mode: directory.mode })
  } catch (error) {
    // Another process may have created the directory in the meantime.
    if (!isDirectory(path, directory)) throw refused(path, directory, error)
  }
}

function refused(path: string, { path: wanted, flag }: NamedDirectory, why: unknown): CodedError {
  const reason = reasonOf(why)
  const isDenied = why instanceof Error && 'code' in why && why.code === 'EACCES'
  const remedy = `${isDenied ? 'run the agent as root, or ' : ''}choose another directory for --${flag} ${wanted}`
  const text = `cannot create or write to the directory ${path} (${reason}): ${remedy}`
  return new CodedError('invalid-argument', text, { cause: why })
}
