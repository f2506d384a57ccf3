// Reads a file in an untrusted directory tree, such as a layer, a volume or a container's root. No
// path can escape from the tree, even if another process modifies the tree concurrently.
//
// Each component is opened relative to the previous one, and the kernel never follows a symbolic
// link. This file resolves links itself, with the tree's top directory as the root.

import { constants, type Stats } from 'node:fs'
import { type FileHandle, open, readlink } from 'node:fs/promises'
import { CodedError } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { O_PATH } from '../../net/linux/constants.ts'

export interface ConfinedRead {
  /** By default, the whole file is read. */
  readonly part?: { readonly offset: number; readonly sizeBytes: number }
  /** Absolute paths in the tree that must not be touched. Reaching one throws `unavailable`. */
  readonly avoided?: readonly string[]
}

/** Reads a regular file by its path in a container. Returns undefined if it does not exist. */
export type ReadFile = (path: string, options?: ConfinedRead) => Promise<Uint8Array | undefined>

/** The size limit for files that are read into memory, such as /etc/passwd. */
const fileBytesMax = 4 * 1024 * 1024
/** As in the kernel, more symbolic links in one path are treated as a loop. */
const linksMax = 40
/** Each level keeps a descriptor open. Real trees are about twenty levels deep. */
const depthMax = 200

/** Returns the attributes of a path below `root`, or undefined if the path does not exist. */
export function statConfined(root: string, path: string): Promise<Stats | undefined> {
  return withFile({ root, path }, async (_, stats) => stats)
}

/**
 * Reads a regular file below `root`. Returns undefined for a missing file and for any other type,
 * because merely opening a device can have side effects. Throws `too-large`.
 */
export function readConfined(
  root: string,
  path: string,
  { part, avoided = [] }: ConfinedRead = {},
): Promise<Uint8Array | undefined> {
  return withFile({ root, path, avoided }, async (found, stats) => {
    if (!stats.isFile()) return undefined
    const { offset, sizeBytes } = part ?? { offset: 0, sizeBytes: stats.size }
    if (sizeBytes > fileBytesMax) {
      const text = `${path} has ${sizeBytes} bytes, but the limit is ${fileBytesMax}`
      throw new CodedError('too-large', text)
    }
    const file = await open(`/proc/self/fd/${found.fd}`, constants.O_RDONLY | constants.O_NONBLOCK)
    try {
      const bytes = new Uint8Array(sizeBytes)
      return bytes.subarray(0, (await file.read(bytes, 0, sizeBytes, offset)).bytesRead)
    } finally {
      await file.close()
    }
  })
}

/** Resolves a path, and calls `use` with an O_PATH handle if the path exists. */
async function withFile<T>(
  { root, path, avoided = [] }: { readonly root: string; readonly path: string } & ConfinedRead,
  use: (file: FileHandle, stats: Stats) => Promise<T>,
): Promise<T | undefined> {
  const steps: { readonly path: string; readonly file: FileHandle }[] = []
  const backTo = (depth: number): Promise<unknown> =>
    Promise.all(steps.splice(Math.max(depth, 1)).map(({ file }) => file.close()))
  const ahead = partsOf(Buffer.from(path).toString('latin1'))
  try {
    const top = { path: '', file: await open(root, O_PATH | constants.O_DIRECTORY) }
    steps.push(top)
    for (let links = 0; links <= linksMax && steps.length < depthMax; ) {
      const [name, here] = [ahead.shift(), steps.at(-1) ?? top]
      if (name === undefined) return await use(here.file, await here.file.stat())
      if (name === '..') {
        await backTo(steps.length - 1)
        continue
      }
      const next = `${here.path}/${name}`
      if (avoided.includes(next)) throw new CodedError('unavailable', `${next} is a mount point`)
      const place = Buffer.from(`/proc/self/fd/${here.file.fd}/${name}`, 'latin1')
      const file = await open(place, O_PATH | constants.O_NOFOLLOW)
      steps.push({ path: next, file })
      if (!(await file.stat()).isSymbolicLink()) continue
      links++
      const target = await readlink(place, 'latin1')
      await backTo(target.startsWith('/') ? 0 : steps.length - 1)
      ahead.unshift(...partsOf(target))
    }
    return undefined
  } catch (error) {
    // A path whose type changed during the lookup also counts as missing.
    if (['ENOENT', 'ENOTDIR', 'EINVAL'].includes(codeOf(error))) return undefined
    throw error
  } finally {
    await Promise.all(steps.map(({ file }) => file.close()))
  }
}

/** Splits a path into components, dropping empty components and `.` but keeping `..`. */
export function partsOf(path: string): string[] {
  return path.split('/').filter((part) => part !== '' && part !== '.')
}
