// Ensures that only one agent uses a state directory. The kernel holds the lock and releases it
// when the process exits for any reason, so a crash or power failure leaves no stale lock. The lock
// belongs to the file and not to a process ID. It therefore also excludes agents that share the
// directory from other containers or namespaces, even if they have the same process ID.
//
// Node has no file locking API, but Node's built-in SQLite takes an fcntl lock when it opens a
// database exclusively. The database file stays empty.
//
// An fcntl lock is lost if this process opens and closes the same file in any other way, so code
// that copies a state directory must skip the file `lock`.

import { hostname } from 'node:os'
import { DatabaseSync } from 'node:sqlite'
import { CodedError } from '../../core/base/error.ts'
import { readFileSync, writeFileSync } from '../base/startup-files.ts'
import { writeVolatile } from '../base/volatile-file.ts'

/** A held lock. */
export interface DirectoryLock {
  readonly release: () => void
}

/**
 * Locks an existing directory without waiting. Throws `conflict`, naming the holder, if it is
 * already locked.
 */
export async function lockDirectory(directory: string): Promise<DirectoryLock> {
  const path = lockPathOf(directory)
  const holderPath = `${directory}/lock-holder`
  let database: DatabaseSync
  try {
    database = lockFile(path)
  } catch (error) {
    if (codeOf(error) === sqlite.busy) {
      const text =
        `state directory ${directory} is in use by another agent${readHolder(holderPath)}; ` +
        'stop that agent, or choose a different directory with --state-dir'
      throw new CodedError('conflict', text, { detail: { directory } })
    }
    if (codeOf(error) !== sqlite.notDatabase) throw error
    // The lock file should be empty. Truncate it instead of renaming it. After a rename, one agent
    // could lock the old file while another agent locks the new file.
    writeFileSync(path, '')
    database = lockFile(path)
  }
  try {
    // Record which process holds the lock. The file may name a process that has exited. That is
    // harmless, because the file is used only for the error message of another agent.
    await writeVolatile(holderPath, `process ${process.pid} on ${hostname()}\n`)
  } catch {
    // A full disk must not keep the agent from starting.
  }
  return { release: () => database.close() }
}

/** Returns the path of the file that a running agent keeps locked. */
export function lockPathOf(directory: string): string {
  return `${directory}/lock`
}

function lockFile(path: string): DatabaseSync {
  const database = new DatabaseSync(path, { timeout: 0 })
  try {
    // A journal file cannot be written on a full disk. Node's SQLite ignores the mode OFF.
    database.exec('PRAGMA journal_mode = MEMORY; BEGIN EXCLUSIVE')
    return database
  } catch (error) {
    database.close()
    throw error
  }
}

/** SQLite's error codes. */
const sqlite = { busy: 5, notDatabase: 26 } as const

function codeOf(error: unknown): unknown {
  return error instanceof Error && 'errcode' in error ? error.errcode : undefined
}

function readHolder(path: string): string {
  try {
    return ` (${readFileSync(path, 'utf8').slice(0, 200).trim()})`
  } catch {
    return ''
  }
}
