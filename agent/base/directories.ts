// Folders that the user names by a flag: made with all that is missing above them, or refused at once.
//
// Not mkdir's own `recursive`: where the kernel says ENOENT although the folder above is there, as in
// /proc, Node tries again for ever.

import { accessSync, constants, mkdirSync, statSync } from 'node:fs'
import { dirname } from 'node:path'
import { CodedError, reasonOf } from '../../core/base/error.ts'

/** A folder, and the flag that names it. */
export interface NamedDirectory {
  readonly path: string
  readonly flag: string
  /** Of folders that are made. */
  readonly mode: number
}

/** Makes the folder unless it is there. Throws invalid-argument with the flag to change, also if it is not ours. */
export function makeDirectory(directory: NamedDirectory): void {
  const missing: string[] = []
  for (let path = directory.path; !isDirectory(path, directory); path = dirname(path))
    missing.unshift(path)
  for (const path of missing) makeOne(path, directory)
  try {
    accessSync(directory.path, constants.R_OK | constants.W_OK | constants.X_OK)
  } catch (error) {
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
  throw refused(path, directory, 'it is no folder')
}

function makeOne(path: string, directory: NamedDirectory): void {
  try {
    mkdirSync(path, { mode: directory.mode })
  } catch (error) {
    // Somebody else may have made it since.
    if (!isDirectory(path, directory)) throw refused(path, directory, error)
  }
}

function refused(path: string, { path: wanted, flag }: NamedDirectory, why: unknown): CodedError {
  const reason = reasonOf(why)
  const isDenied = why instanceof Error && 'code' in why && why.code === 'EACCES'
  const remedy = `${isDenied ? 'run the agent as root, or ' : ''}choose another for --${flag} ${wanted}`
  const text = `cannot make or write the folder ${path} (${reason}): ${remedy}`
  return new CodedError('invalid-argument', text, { cause: why })
}
