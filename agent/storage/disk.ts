// The file system interface that the storage code uses. Tests replace it with disks that lose
// power, fill up, stall or falsely report success.
//
// Written data is durable only after `sync`, and a created, renamed or removed name only after
// `syncDirectory`.
//
// Every write runs in libuv's thread pool, because even a buffered write can wait for the journal.
// `readNow` and `listNow` are synchronous and are meant for startup, when no other work is waiting.

import { closeSync, constants, fdatasync } from 'node:fs'
import { chmod, type FileHandle, mkdir, open, readdir, rename, stat } from 'node:fs/promises'
import { promisify } from 'node:util'
import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { removeAll } from '../base/large-directories.ts'
import { timeWrite } from '../base/stalls.ts'
import { fstatSync, openSync, readdirSync, readSync } from '../base/startup-files.ts'

/** An open file. Positions and sizes are in bytes. */
export interface DiskFile {
  readonly path: string
  readonly sizeBytes: () => Promise<number>
  /** Reads `count` bytes from `position`, or fewer at the end of the file. */
  readonly read: (position: number, count: number) => Promise<Uint8Array>
  /** Writes all bytes. After an error, an unknown part of the data may have been written. */
  readonly write: (position: number, bytes: Uint8Array) => Promise<void>
  /** Truncates or extends the file. The extended part is sparse and reads as zeros. */
  readonly resize: (sizeBytes: number) => Promise<void>
  /** Resolves when everything written so far is durable. Never retry a failed sync. */
  readonly sync: () => Promise<void>
  readonly close: () => Promise<void>
}

/**
 * A file system. Files are created with mode 0600. The default mode for directories is 0700. Errors
 * are node:fs errors with a `code`.
 */
export interface Disk {
  /**
   * Opens a file. The mode `create` creates a missing file and keeps the contents of an existing
   * one.
   */
  readonly open: (path: string, mode: 'read' | 'write' | 'create') => Promise<DiskFile>
  /** Returns the sorted names in a directory, or an empty list if the directory does not exist. */
  readonly list: (directory: string) => Promise<readonly string[]>
  /** Like `list`, but synchronous. */
  readonly listNow: (directory: string) => readonly string[]
  /** Reads a whole file synchronously. Throws `too-large` if the file is larger than `bytesMax`. */
  readonly readNow: (path: string, bytesMax: number) => Uint8Array
  /**
   * Creates a directory and its parents. An existing directory is kept, and its mode is updated.
   */
  readonly makeDirectory: (path: string, mode?: number) => Promise<void>
  /** Renames a file, replacing `to` if it exists. */
  readonly rename: (from: string, to: string) => Promise<void>
  /**
   * Removes a file, or a directory with all its contents. Does nothing if the path does not exist.
   */
  readonly remove: (path: string) => Promise<void>
  /** Resolves when the directory's entries are durable. */
  readonly syncDirectory: (path: string) => Promise<void>
}

const datasync = promisify(fdatasync)

const flags = {
  read: constants.O_RDONLY,
  write: constants.O_RDWR,
  create: constants.O_RDWR | constants.O_CREAT,
} as const

/** The real file system. */
export const realDisk: Disk = {
  open: async (path, mode) => realFile(path, await timeWrite(open(path, flags[mode], 0o600))),
  list: async (directory) => (await readdir(directory).catch(noneIfMissing)).sort(),
  listNow,
  readNow,
  makeDirectory: async (path, mode = 0o700) => {
    await timeWrite(mkdir(path, { recursive: true, mode: 0o700 }))
    // A read-only disk refuses even a change to the same mode.
    if (((await stat(path)).mode & 0o7777) !== mode) await chmod(path, mode)
  },
  rename: (from, to) => timeWrite(rename(from, to)),
  remove: removeAll,
  syncDirectory: async (path) => {
    const directory = await open(path, constants.O_RDONLY)
    try {
      await timeWrite(directory.sync())
    } finally {
      await directory.close()
    }
  },
}

function listNow(directory: string): readonly string[] {
  try {
    return readdirSync(directory).sort()
  } catch (error) {
    return noneIfMissing(error)
  }
}

function noneIfMissing(error: unknown): string[] {
  if (codeOf(error) === 'ENOENT') return []
  throw error
}

function readNow(path: string, bytesMax: number): Uint8Array {
  // Open without blocking. If the path is a FIFO, a blocking open would hang and keep the agent
  // from starting.
  const fd = openSync(path, constants.O_RDONLY | constants.O_NONBLOCK)
  try {
    const { size } = fstatSync(fd)
    if (size > bytesMax) throw tooLarge(path, { sizeBytes: size, bytesMax })
    const bytes = new Uint8Array(size)
    let filled = 0
    while (filled < size) {
      const count = readSync(fd, bytes, filled, size - filled, filled)
      if (count === 0) break
      filled += count
    }
    return bytes.subarray(0, filled)
  } finally {
    closeSync(fd)
  }
}

/** Returns the error for a file that exceeds its size limit. */
export function tooLarge(
  path: string,
  { sizeBytes, bytesMax }: { readonly sizeBytes: number; readonly bytesMax: number },
): CodedError {
  const text = `${path} has ${sizeBytes} bytes, but the limit is ${bytesMax}`
  return new CodedError('too-large', text, { detail: { path } })
}

function realFile(path: string, handle: FileHandle): DiskFile {
  return {
    path,
    sizeBytes: async () => (await handle.stat()).size,
    read: async (position, count) => {
      const bytes = new Uint8Array(count)
      let filled = 0
      while (filled < count) {
        const { bytesRead } = await handle.read(bytes, filled, count - filled, position + filled)
        if (bytesRead === 0) break
        filled += bytesRead
      }
      return bytes.subarray(0, filled)
    },
    write: async (position, bytes) => {
      let done = 0
      while (done < bytes.length) {
        const rest = bytes.length - done
        const { bytesWritten } = await timeWrite(handle.write(bytes, done, rest, position + done))
        assert(bytesWritten > 0, 'a write makes progress or throws')
        done += bytesWritten
      }
    },
    resize: (sizeBytes) => handle.truncate(sizeBytes),
    sync: () => timeWrite(datasync(handle.fd)),
    close: () => handle.close(),
  }
}

/**
 * Reports whether an error means that the file does not exist. After any other error, the file may
 * exist.
 */
export function isAbsent(error: unknown): boolean {
  return ['ENOENT', 'ENOTDIR'].includes(codeOf(error))
}

/**
 * Reports whether an error can be fixed by freeing space or remounting. Such an error does not mean
 * that the disk is faulty.
 */
export function isNoSpace(error: unknown): boolean {
  return ['ENOSPC', 'EDQUOT', 'EROFS'].includes(codeOf(error))
}

/** Rethrows an error of housekeeping, unless the disk is read-only. The agent must start on such a disk. */
export function unlessReadOnly(error: unknown): void {
  if (codeOf(error) !== 'EROFS') throw error
}

/** Returns the remedy for an error that `isNoSpace` accepts. */
export function spaceRemedy(error: unknown): string {
  return codeOf(error) === 'EROFS'
    ? 'repair or replace the disk'
    : 'free some space on its file system'
}
