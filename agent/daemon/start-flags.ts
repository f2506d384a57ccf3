// Remembers the flags of an agent that no boot service runs, so that `agent start` can start the same
// agent again. A boot service has the flags in its own definition.

import { readFileSync, rmSync } from 'node:fs'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import { list, text } from '../../core/base/loose-json.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { isAbsent, realDisk } from '../storage/disk.ts'
import { replaceFile } from '../storage/files.ts'

const pathOf = (stateDirectory: string): string => `${stateDirectory}/start-flags.json`

/**
 * Stores the words that follow "agent daemon", or removes them if `words` is undefined. Returns false
 * if that fails, because a full or read-only disk must not keep an agent from starting or stopping.
 */
export async function saveStartFlags(
  stateDirectory: string,
  words: readonly string[] | undefined,
): Promise<boolean> {
  const path = pathOf(stateDirectory)
  try {
    if (words === undefined) rmSync(path, { force: true })
    else await replaceFile(realDisk, path, Buffer.from(`${JSON.stringify(words)}\n`))
    return true
  } catch {
    return false
  }
}

/** Returns undefined if no flags are stored. */
export function loadStartFlags(stateDirectory: string): readonly string[] | undefined {
  const path = pathOf(stateDirectory)
  try {
    return list(JSON.parse(readFileSync(path, 'utf8'))).map((word) => text(word))
  } catch (error) {
    if (isAbsent(error)) return undefined
    const remedy =
      codeOf(error) === 'EACCES'
        ? 'run the command as root'
        : 'run "agent daemon" with the flags of this node'
    throw new CodedError(
      'failed-precondition',
      `cannot read ${path}: ${reasonOf(error)}; ${remedy}`,
      { cause: error },
    )
  }
}
