// Examines the files of a Compose project that its services mount.

import { accessSync, constants, readdirSync, realpathSync, statSync } from 'node:fs'
import { basename, join, relative } from 'node:path'
import { limits } from '../../core/base/limits.ts'
import { codeOf, describeErrorCode } from '../../core/base/system-faults.ts'
import type { LocalKind } from '../../core/compose/service/bind-uses.ts'
import {
  kindOfFile,
  type LocalTree,
  placeholders,
  type TreeFile,
  treeLimits,
} from '../../core/compose/service/sent-files.ts'
import { isWithin } from '../../core/object/volume/task-storage.ts'
import { mountEntries } from '../../net/linux/mount-points.ts'

export function kindAt(path: string): LocalKind {
  try {
    const stat = statSync(path)
    if (stat.isFile()) return stat.size === 0 ? 'empty file' : 'file'
    if (!stat.isDirectory()) return 'special'
    return readdirSync(path).every((name) => placeholders.includes(name)) ? 'empty' : 'directory'
  } catch (error) {
    // A path that the user may not read is usually the data directory of a container.
    return ['ENOENT', 'ENOTDIR'].includes(codeOf(error) ?? '') ? 'missing' : 'directory'
  }
}

/** Returns the files at a path, or the reason why they cannot be sent as configs and secrets. */
export function readTree(root: string): LocalTree | string {
  const files: TreeFile[] = []
  const emptyDirectories: string[] = []
  const paths = ['']
  try {
    const realRoot = realpathSync(root)
    for (const path of paths) {
      const whole = `${root}${path}`
      if (!isWithin(realpathSync(whole), realRoot)) return `${whole} is a link that leads out of it`
      const stat = statSync(whole)
      if (stat.isDirectory()) {
        const names = readdirSync(whole).sort()
        if (paths.length + names.length > treeLimits.entriesMax + 1) {
          return `it has more than ${treeLimits.entriesMax} files and directories`
        }
        if (names.length === 0 && path !== '') emptyDirectories.push(path)
        paths.push(...names.map((name) => `${path}/${name}`))
        continue
      }
      if (!stat.isFile()) return `${whole} is not a regular file`
      accessSync(whole, constants.R_OK)
      const { size: sizeBytes, uid, gid } = stat
      const file = { path, sizeBytes, mode: stat.mode & 0o777, uid, gid }
      const most = kindOfFile(file) === 'secrets' ? limits.secretBytesMax : limits.configBytesMax
      if (sizeBytes >= most) return `${whole} is not smaller than ${most / 1024} KiB`
      files.push(file)
    }
  } catch (error) {
    const code = codeOf(error)
    if (code === undefined) throw error
    return `it cannot be read (${describeErrorCode(code)})`
  }
  const totalBytes = files.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0)
  if (totalBytes <= treeLimits.bytesMax) return { files, emptyDirectories }
  return `it is larger than ${treeLimits.bytesMax / 2 ** 20} MiB`
}

/**
 * Reports whether a process has mounted something other than what is now at `source`. The kernel's
 * mount table follows a source that was renamed or deleted, and every user may read it.
 */
export function isReplaced(pid: number, source: string, target: string): boolean {
  try {
    const path = realpathSync(source)
    const current = mountEntries('self')
      .filter(({ point }) => isWithin(path, point))
      .map(({ device, root, point }) => `${device} ${join(root, relative(point, path))}`)
    // The target's directory may be a link in the image, as /var/run is.
    const mounted = mountEntries(pid).filter(({ point }) => basename(point) === basename(target))
    if (current.length === 0 || mounted.length === 0) return false
    return !mounted.some(({ device, root }) => current.includes(`${device} ${root}`))
  } catch (error) {
    // The process may have ended, or may be hidden from this user.
    if (codeOf(error) === '') throw error
    return false
  }
}
