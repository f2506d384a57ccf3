// Finds out what exists at a path of this machine, without ever waiting for a file server.
//
// A lookup on an unresponsive network file system cannot be cancelled. It would occupy one of the
// few threads that also write the Raft log, and would keep the process from exiting. Paths are
// therefore resolved one component at a time, and the walk ends at the mount point of such a file
// system. In case a local disk hangs, only one lookup runs at a time.

import type { Stats } from 'node:fs'
import { lstat, readdir, readlink } from 'node:fs/promises'
import { posix } from 'node:path'
import type { DeviceIdentity, Sightings } from '../../core/machine/device-checks.ts'
import type { FoundPath, PathKind } from '../../core/object/node.ts'
import { mountEntries } from '../../net/linux/mount-points.ts'
import type { Clock } from '../base/clock.ts'
import { partsOf } from '../base/confined-path.ts'

/**
 * The file systems that depend on a server or another process. `proc` is listed because its links
 * cannot be followed by their text.
 */
const unsafeTypes =
  /^(nfs\d?|cifs|smb3|ceph|9p|afs|coda|lustre|gfs2|ocfs2|orangefs|pvfs2|vboxsf|virtiofs|autofs|proc|fuse.*)$/
/** Linux follows at most this many symbolic links (path_resolution(7)). */
const linksMax = 40
const probeMsMax = 1_500
/** A USB bus has at most 127 devices, and few machines have more than four buses. */
const deviceNamesMax = 512

export interface PathProbeOptions {
  readonly clock: Pick<Clock, 'after'>
  /** By default, the mounts of this process are read. */
  readonly mounts?: () => readonly { readonly point: string; readonly type: string }[]
}

export type PathProbe = (paths: readonly string[]) => Promise<readonly FoundPath[]>

/** Returns a probe that never fails, and that reports a path as unchecked if it runs out of time. */
export function createPathProbe(options: PathProbeOptions): PathProbe {
  const probe = createProbe(options, async (found): Promise<PathKind> => {
    if (typeof found === 'string') return found
    return found.stats.isDirectory() ? 'directory' : isDevice(found.stats) ? 'device' : 'file'
  })
  return async (paths) => {
    const kinds = await probe(paths)
    return paths.map((path) => ({ path, kind: kinds.get(path) ?? 'unchecked' }))
  }
}

/** Returns a probe with the same limits that identifies devices and their directories. */
export function createDeviceProbe(
  options: PathProbeOptions,
): (paths: readonly string[]) => Promise<Sightings> {
  return createProbe<DeviceIdentity | 'missing'>(options, async (found) => {
    if (typeof found === 'string') return found === 'missing' ? found : undefined
    const { path, stats } = found
    if (isDevice(stats)) return { number: stats.rdev, inode: stats.ino }
    // Any other directory may contain the mount point of a file server.
    if (!stats.isDirectory() || !path.startsWith('/dev/')) return undefined
    const entries = await readdir(path, { recursive: true, withFileTypes: true }).catch(() => [])
    const names = entries.filter(isDevice).map((each) => posix.join(each.parentPath, each.name))
    return { number: 0, inode: stats.ino, names: names.sort().slice(0, deviceNamesMax) }
  })
}

type Lookup = { readonly path: string; readonly stats: Stats } | 'missing' | 'unchecked'

function createProbe<Result>(
  options: PathProbeOptions,
  describe: (found: Lookup) => Promise<Result | undefined>,
): (paths: readonly string[]) => Promise<ReadonlyMap<string, Result>> {
  const { clock, mounts = () => mountEntries('self') } = options
  let last: Promise<void> = Promise.resolve()
  let overdueCount = 0
  return async (paths) => {
    const results = new Map<string, Result>()
    let isOverdue = false
    const walk = async (): Promise<void> => {
      const unsafe = mounts().filter(({ type }) => unsafeTypes.test(type))
      const points = new Set(unsafe.map(({ point }) => point))
      for (const path of paths) {
        const result = isOverdue ? undefined : await describe(await resolvePath(path, points))
        if (result !== undefined) results.set(path, result)
      }
    }
    if (overdueCount === 0) {
      const { promise, resolve } = Promise.withResolvers<void>()
      const cancel = clock.after(probeMsMax, () => {
        isOverdue = true
        overdueCount++
        resolve()
      })
      const finish = (): void => {
        if (isOverdue) overdueCount--
        cancel()
        resolve()
      }
      // If the mounts cannot be read, all paths remain unchecked.
      last = last.then(walk).then(finish, finish)
      await promise
    }
    return results
  }
}

function isDevice(file: Pick<Stats, 'isBlockDevice' | 'isCharacterDevice'>): boolean {
  return file.isBlockDevice() || file.isCharacterDevice()
}

async function resolvePath(path: string, unsafePoints: ReadonlySet<string>): Promise<Lookup> {
  const names = partsOf(path)
  let [current, linkCount] = ['/', 0]
  let stats: Stats | undefined
  try {
    for (let name = names.shift(); name !== undefined; name = names.shift()) {
      const next = posix.join(current, name)
      if (next !== '/' && unsafePoints.has(next)) return 'unchecked'
      const found = await lstat(next)
      if (found.isSymbolicLink()) {
        if (++linkCount > linksMax) return 'missing'
        const target = await readlink(next)
        names.unshift(...partsOf(target))
        if (target.startsWith('/')) current = '/'
        continue
      }
      current = next
      stats = found
    }
    return { path: current, stats: stats ?? (await lstat(current)) }
  } catch (error) {
    // After any other error, such as a denied permission, the engine may still be able to mount it.
    const code = error instanceof Error && 'code' in error ? error.code : undefined
    return code === 'ENOENT' || code === 'ENOTDIR' ? 'missing' : 'unchecked'
  }
}
