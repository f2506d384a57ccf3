// Synchronous access to files that the kernel keeps in memory: those in /proc, /sys, /dev, /run,
// cgroups and tmpfs. These calls never wait for a disk, so the daemon's main thread may make them at
// any time. Use node:fs/promises for all other files.

import { readFileSync, renameSync, writeFileSync } from 'node:fs'

export {
  existsSync,
  fstatSync,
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

/** Replaces a file on a tmpfs atomically. */
export function replaceInMemory(path: string, text: string): void {
  writeFileSync(`${path}.new`, text, { mode: 0o600 })
  renameSync(`${path}.new`, path)
}
