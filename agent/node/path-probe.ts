// Finds out what exists at a path of this machine, without ever waiting for a file server.
//
// A lookup on an unresponsive network file system cannot be cancelled. It would occupy one of the
// few threads that also write the Raft log, and would keep the process from exiting. Paths are
// therefore resolved one component at a time, and the walk ends at the mount point of such a file
// system. In case a local disk hangs, only one lookup runs at a time.

import { lstat, readlink } from 'node:fs/promises'
import { posix } from 'node:path'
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

export interface PathProbeOptions {
  readonly clock: Pick<Clock, 'after'>
  /** By default, the mounts of this process are read. */
  readonly mounts?: () => readonly { readonly point: string; readonly type: string }[]
}

export type PathProbe = (paths: readonly string[]) => Promise<readonly FoundPath[]>

/** Returns a probe that never fails, and that reports a path as unchecked if it runs out of time. */
export function createPathProbe(options: PathProbeOptions): PathProbe {
  const { clock, mounts = () => mountEntries('self') } = options
  let last: Promise<void> = Promise.resolve()
  let overdueCount = 0
  return async (paths) => {
    const kinds = new Map<string, PathKind>()
    let isOverdue = false
    const walk = async (): Promise<void> => {
      const unsafe = mounts().filter(({ type }) => unsafeTypes.test(type))
      const points = new Set(unsafe.map(({ point }) => point))
      for (const path of paths) if (!isOverdue) kinds.set(path, await kindOf(path, points))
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
    return paths.map((path) => ({ path, kind: kinds.get(path) ?? 'unchecked' }))
  }
}

async function kindOf(path: string, unsafePoints: ReadonlySet<string>): Promise<PathKind> {
  const names = partsOf(path)
  let [current, linkCount] = ['/', 0]
  let kind: PathKind = 'directory'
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
      const isDevice = found.isBlockDevice() || found.isCharacterDevice()
      kind = found.isDirectory() ? 'directory' : isDevice ? 'device' : 'file'
    }
    return kind
  } catch (error) {
    // After any other error, such as a denied permission, the engine may still be able to mount it.
    const code = error instanceof Error && 'code' in error ? error.code : undefined
    return code === 'ENOENT' || code === 'ENOTDIR' ? 'missing' : 'unchecked'
  }
}
