// Distinguishes the agent's state from the user's files in a directory that --state-dir names, so
// that `agent uninstall` keeps the files that were there before the agent.

import { join } from 'node:path'
import { defaultStateDirectory } from '../base/daemon-flags.ts'
import { makeDirectory } from '../base/directories.ts'
import { existsSync, readdirSync, readFileSync, writeFileSync } from '../base/startup-files.ts'
import { lockPathOf } from './lock.ts'

/** Lists the names that the directory had before its first agent, each followed by a NUL. */
export const foreignListName = 'foreign-files'
/** Any of these paths identifies a state directory. */
const statePaths = ['lock-holder', 'node.state', 'deferred-join.json', 'runtime/volumes']
/** An agent whose first start fails leaves these, but other programs use the same names. */
const commonNames = ['agent.pid', 'agent.log', 'node.key', 'lock', 'version', 'lost+found']

/** Creates the directory, or lists the files that it already has. Throws like `makeDirectory`. */
export function makeStateDirectory(path: string, mayBeReadOnly = false): void {
  makeDirectory({ path, flag: 'state-dir', mode: 0o700, mayBeReadOnly })
  const listPath = join(path, foreignListName)
  // On a full disk, an earlier agent may have created the lock but none of the identifying paths.
  if (existsSync(listPath) || existsSync(lockPathOf(path)) || !isForeignDirectory(path)) return
  const text = readdirSync(path).map((name) => `${name}\0`)
  writeFileSync(listPath, text.join(''), { mode: 0o600, flush: true })
}

/** Reports whether the directory has files, but has never been used by an agent. */
export function isForeignDirectory(path: string): boolean {
  if (path === defaultStateDirectory || !existsSync(path)) return false
  if (statePaths.some((each) => existsSync(join(path, each)))) return false
  return readdirSync(path).some((name) => !commonNames.includes(name))
}

/** Returns the names that the directory had before its first agent. */
export function foreignNames(path: string): readonly string[] {
  const listPath = join(path, foreignListName)
  return existsSync(listPath) ? readFileSync(listPath, 'utf8').split('\0').slice(0, -1) : []
}
