// Examines the files of a Compose project that its services mount. It works on every system.

import { accessSync, constants, lstatSync, readdirSync, realpathSync, statSync } from 'node:fs'
import { sep } from 'node:path'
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
import type { FoundFile } from '../cli/cli-io.ts'

export function findFile(path: string, isFollowed: boolean): FoundFile | undefined {
  const stat = (isFollowed ? statSync : lstatSync)(path, { throwIfNoEntry: false })
  return stat === undefined
    ? undefined
    : { isDirectory: stat.isDirectory(), modifiedAtMs: stat.mtimeMs }
}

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
  const directories: TreeFile[] = []
  const paths = ['']
  const realOf = (path: string): string => realpathSync(path).replaceAll(sep, '/')
  try {
    const realRoot = realOf(root)
    for (const path of paths) {
      const whole = `${root}${path}`
      if (!isWithin(realOf(whole), realRoot)) return `${whole} is a link that leads out of it`
      const stat = statSync(whole)
      const { size: sizeBytes, uid, gid } = stat
      const file = { path, sizeBytes, mode: stat.mode & 0o777, uid, gid }
      if (stat.isDirectory()) {
        directories.push(file)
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
  if (totalBytes <= treeLimits.bytesMax) return { files, directories, emptyDirectories }
  return `it is larger than ${treeLimits.bytesMax / 2 ** 20} MiB`
}
