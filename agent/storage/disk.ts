// The disk as storage sees it: a handful of calls, so that tests can put one in their place that
// loses power, fills up, stalls or lies.
//
// Two kinds of writing: `writeNow` goes into the page cache at once (a copy in memory; measured steadier
// than a trip through the thread pool), `write` takes the trip and is for many bytes. Neither is on the disk before `sync` says so, and a new,
// renamed or removed name is not before `syncDirectory`.
//
// `sync` is fdatasync in libuv's pool: a disk that stalls never holds up the event loop. What is read
// while the agent starts is read at once (`readNow`, `listNow`): nobody waits for anything else yet.

import {
  closeSync,
  constants,
  fdatasync,
  fstatSync,
  openSync,
  readdirSync,
  readSync,
  writeSync,
} from 'node:fs'
import { chmod, type FileHandle, mkdir, open, rename, rm } from 'node:fs/promises'
import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'

/** An open file. Positions and sizes in bytes. */
export interface DiskFile {
  readonly path: string
  readonly sizeBytes: () => Promise<number>
  /** At most `count` bytes from `position`; fewer at the end of the file. */
  readonly read: (position: number, count: number) => Promise<Uint8Array>
  /** Everything, or throws; then any part may have been written. Blocks, so keep it small. */
  readonly writeNow: (position: number, bytes: Uint8Array) => void
  /** The same in the thread pool. */
  readonly write: (position: number, bytes: Uint8Array) => Promise<void>
  /** Cuts the file, or extends it with a hole. */
  readonly resize: (sizeBytes: number) => Promise<void>
  /** Everything written so far is on the disk when this resolves. Never retry a failed one. */
  readonly sync: () => Promise<void>
  readonly close: () => Promise<void>
}

/**
 * Files are made with mode 0600, folders with 0700 unless another is given. Errors are those of
 * node:fs, with `code`.
 */
export interface Disk {
  /** `create` makes the file if it is not there, and keeps what is. */
  readonly open: (path: string, mode: 'read' | 'write' | 'create') => Promise<DiskFile>
  /** Names in the folder, sorted; none if there is no such folder. */
  readonly list: (directory: string) => Promise<readonly string[]>
  /** The same, at once. */
  readonly listNow: (directory: string) => readonly string[]
  /** All of a file, at once. Throws too-large beyond `bytesMax`. */
  readonly readNow: (path: string, bytesMax: number) => Uint8Array
  /** With its parents; keeps what is there, but gives it that mode. */
  readonly makeDirectory: (path: string, mode?: number) => Promise<void>
  /** Takes the place of `to`. */
  readonly rename: (from: string, to: string) => Promise<void>
  /** A file, or a folder with all in it; nothing happens if it is not there. */
  readonly remove: (path: string) => Promise<void>
  /** The folder's names are on the disk when this resolves. */
  readonly syncDirectory: (path: string) => Promise<void>
}

const flags = {
  read: constants.O_RDONLY,
  write: constants.O_RDWR,
  create: constants.O_RDWR | constants.O_CREAT,
} as const

/** The real one. */
export const realDisk: Disk = {
  open: async (path, mode) => realFile(path, await open(path, flags[mode], 0o600)),
  list: async (directory) => listNow(directory),
  listNow,
  readNow,
  makeDirectory: async (path, mode = 0o700) => {
    await mkdir(path, { recursive: true, mode: 0o700 })
    await chmod(path, mode)
  },
  rename,
  remove: (path) => rm(path, { recursive: true, force: true }),
  syncDirectory: async (path) => {
    const directory = await open(path, constants.O_RDONLY)
    try {
      await directory.sync()
    } finally {
      await directory.close()
    }
  },
}

function listNow(directory: string): readonly string[] {
  try {
    return readdirSync(directory).sort()
  } catch (error) {
    if (codeOf(error) === 'ENOENT') return []
    throw error
  }
}

function readNow(path: string, bytesMax: number): Uint8Array {
  // Not waiting: a pipe in the place of the file would keep the agent from starting.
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

/** Of a small file that is none. */
export function tooLarge(
  path: string,
  { sizeBytes, bytesMax }: { readonly sizeBytes: number; readonly bytesMax: number },
): CodedError {
  const text = `${path} has ${sizeBytes} bytes, ${bytesMax} are allowed`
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
    writeNow: (position, bytes) => {
      let done = 0
      while (done < bytes.length) {
        const count = writeSync(handle.fd, bytes, done, bytes.length - done, position + done)
        assert(count > 0, 'a write moves on or throws')
        done += count
      }
    },
    write: async (position, bytes) => {
      let done = 0
      while (done < bytes.length) {
        const rest = bytes.length - done
        const { bytesWritten } = await handle.write(bytes, done, rest, position + done)
        assert(bytesWritten > 0, 'a write moves on or throws')
        done += bytesWritten
      }
    },
    resize: (sizeBytes) => handle.truncate(sizeBytes),
    sync: () =>
      new Promise((resolve, reject) => {
        fdatasync(handle.fd, (error) => (error === null ? resolve() : reject(error)))
      }),
    close: () => handle.close(),
  }
}

/** True if there is no such file; every other error says nothing of whether there is. */
export function isAbsent(error: unknown): boolean {
  return ['ENOENT', 'ENOTDIR'].includes(codeOf(error))
}

/** True for errors that go away when somebody makes room or remounts: the disk itself is well. */
export function isNoSpace(error: unknown): boolean {
  return ['ENOSPC', 'EDQUOT', 'EROFS'].includes(codeOf(error))
}
