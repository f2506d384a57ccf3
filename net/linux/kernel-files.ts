// Synchronous access to files that the kernel keeps in memory: those in /proc, /sys, /dev, /run,
// cgroups and tmpfs. These calls never wait for a disk, so the daemon's main thread may make them at
// any time. Use node:fs/promises for all other files.

import { chmodSync, readFileSync, renameSync, writeFileSync } from 'node:fs'

export {
  chmodSync,
  closeSync,
  existsSync,
  fstatSync,
  lstatSync,
  mkdirSync,
  openSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  readSync,
  realpathSync,
  renameSync,
  rmdirSync,
  rmSync,
  statfsSync,
  statSync,
  watch,
  writeFileSync,
} from 'node:fs'

/** Returns the file's text, or '' if the file cannot be read. */
export function readTextIfAny(path: string): string {
  try {
    return readFileSync(path, 'utf8')
  } catch {
    return ''
  }
}

/** Replaces a file on a tmpfs atomically. The umask does not affect its mode. */
export function replaceInMemory(path: string, text: string, mode = 0o600): void {
  writeFileSync(`${path}.new`, text, { mode })
  chmodSync(`${path}.new`, mode)
  renameSync(`${path}.new`, path)
}
