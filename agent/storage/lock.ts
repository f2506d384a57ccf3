// One agent per state folder, by a lock that the kernel holds: it ends with the process that took
// it, however that ends, so there is no stale lock to be fooled by, after a crash or a power cut.
// It belongs to the file itself, so other containers and namespaces with the same folder (and
// perhaps the same process id) are kept out too.
//
// Node has no call for such a lock, but the SQLite inside it takes one (fcntl) on an empty file
// opened for exclusive use. Nothing is ever written into it.
//
// One trap: such a lock is lost when this process opens and closes the file in any other way, so
// whoever copies a state folder leaves out `lock`.

import { readFileSync, writeFileSync } from 'node:fs'
import { hostname } from 'node:os'
import { DatabaseSync } from 'node:sqlite'
import { CodedError } from '../../core/base/error.ts'
import { writeVolatile } from '../base/volatile-file.ts'

/** A held lock. */
export interface DirectoryLock {
  readonly release: () => void
}

/** Locks a folder that exists, or throws conflict, naming the holder. Never waits. */
export async function lockDirectory(directory: string): Promise<DirectoryLock> {
  const path = lockPathOf(directory)
  const holderPath = `${directory}/lock-holder`
  let database: DatabaseSync
  try {
    database = lockFile(path)
  } catch (error) {
    if (codeOf(error) === sqlite.busy) {
      const text =
        `state folder ${directory} is in use by another agent${readHolder(holderPath)}: ` +
        'stop that one, or give this one another folder with --state-dir'
      throw new CodedError('conflict', text, { detail: { directory } })
    }
    if (codeOf(error) !== sqlite.notDatabase) throw error
    // Nothing belongs in there, and it is not moved: another agent would lock another file.
    writeFileSync(path, '')
    database = lockFile(path)
  }
  try {
    // Only for the message above; it is not read for anything else, and may be of a dead process.
    writeVolatile(holderPath, `process ${process.pid} on ${hostname()}\n`)
  } catch {
    // A full disk keeps no agent from starting.
  }
  return { release: () => database.close() }
}

/** The file whose lock says that an agent runs with this folder. */
export function lockPathOf(directory: string): string {
  return `${directory}/lock`
}

function lockFile(path: string): DatabaseSync {
  const database = new DatabaseSync(path, { timeout: 0 })
  try {
    database.exec('PRAGMA journal_mode = OFF; BEGIN EXCLUSIVE')
    return database
  } catch (error) {
    database.close()
    throw error
  }
}

/** Its error codes. */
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
